package backup

import (
	"os"
	"testing"

	. "quorate/tests/harness"
)

func TestPruningByHandKeepsTheOnlyCopy(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	revision := p.write(s, "kept")
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	first := p.objects("base")
	nextSecond(t, 2)
	p.start(s)
	s.Kill()
	for _, name := range p.objects("base")[len(first):] {
		Must(t, os.Remove(name))
	}

	p.expect(p.backup("prune", "--keep=0s", "--keep-hourly=0s", "--keep-daily=0s"), 0, "Removed")
	p.expect(p.value("--at", revision), 0, "kept")
}
