package dashboard

import (
	"os"
	"path/filepath"
	"testing"

	. "quorate/tests/harness"
)

func TestAMemberThatRefusesWritesIsNotHealthy(t *testing.T) {
	directory := filepath.Join(t.TempDir(), "logs")
	Must(t, os.Mkdir(directory, 0o700))
	s := Single(t, Programs(t).Server, "--quorate-audit-log="+directory+"/audit.log", "--quorate-audit-on-full=refuse")
	p := open(t, s, "")
	p.await("#state", "healthy")

	Must(t, os.Rename(directory, directory+".away"))
	// The line of this write is the first that fails, unless that of the start was.
	Client(t, s).Put(within(t), "k", "v")
	p.await("#state", "1 of 1 cannot write")
	p.await("#warnings", "m0 cannot write", "audit log")
	p.photograph("cannot-write")

	Must(t, os.Rename(directory+".away", directory))
	p.await("#state", "healthy")
}
