package etcdctl

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"quorate/tests/harness"
)

// A pipe from the wrong program must end in a refusal, and not at the end of the machine's memory.
func TestEndlessInputIsRefusedWithinAMemoryCap(t *testing.T) {
	t.Parallel()
	programs := harness.Programs(t)
	member := harness.Single(t, programs.Server)
	for _, line := range []string{
		`"$@" put key < /dev/zero`,
		`"$@" txn < /dev/zero`,
		`yes 'mod("key") > "0"' | "$@" txn`,
		`"$@" watch -i < /dev/zero`,
		`"$@" user add name --interactive=false < /dev/zero`,
		`ETCDCTL_API=2 "$@" set key < /dev/zero`,
	} {
		command := exec.Command("sh", "-c", "ulimit -d 1000000 && "+line, "sh", programs.Control, "--endpoints", member.ClientURL)
		command.Env = []string{"PATH=" + os.Getenv("PATH")}
		if said, err := command.CombinedOutput(); err == nil || !strings.Contains(string(said), "more than 64 MiB") {
			t.Errorf("%s: %v: %.300s", line, err, said)
		}
	}
}
