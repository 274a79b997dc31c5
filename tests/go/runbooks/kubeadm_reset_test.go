package runbooks

import (
	"path/filepath"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// emptyDirectory is what `kubeadm reset` does. The next `kubeadm init` refuses a data directory that is not empty.
const emptyDirectory = "find data -mindepth 1 -delete"

// reset deletes the data with the commands. Then nothing in a member's home may match the pattern `gone`, so that no secret is left on
// disk, and the next start must bootstrap an empty cluster.
func (s *site) reset(around timing, commands, gone string) {
	around(s, func() { s.shell(commands, s.members...) }, s.members...)
	for _, m := range s.members {
		s.lacks(m, gone)
	}

	s.start(s.members...)
	s.serves(data{})
}

// lacks ends the runbook if something in a member's home matches the pattern.
func (s *site) lacks(m *Server, pattern string) {
	found, err := filepath.Glob(filepath.Join(home(m), pattern))
	Must(s.t, err)
	if len(found) > 0 {
		s.ends(harmful, "as %s is back", found)
	}
}

func TestReset(t *testing.T) {
	t.Parallel()
	usualTimings.compare(t, "empty the data directory", func(s *site, around timing) {
		s.bootstrap(1)
		s.reset(around, emptyDirectory, "data/*")
	})
	usualTimings.compare(t, "delete the data directory", func(s *site, around timing) {
		s.bootstrap(1)
		s.reset(around, "rm -rf data", "*")
	})
	usualTimings.compare(t, "with a WAL directory", func(s *site, around timing) {
		s.hasWALDir = true
		s.bootstrap(1)
		s.reset(around, "rm -rf data/* wal/*", "*/*")
	})
	usualTimings.compare(t, "three members", func(s *site, around timing) {
		s.bootstrap(3)
		s.reset(around, emptyDirectory, "data/*")
	})

	compare(t, "empty the data directory/a defrag, then SIGKILL", achieved, func(s *site) {
		s.bootstrap(1)
		s.reset(lateDefrag, emptyDirectory, "data/*")
	})
	compare(t, "after a start on etcd's directory", achieved, func(s *site) {
		s.bootstrapWithEtcd()
		s.reset(stopFirst, emptyDirectory, "data/*")
	})
	compare(t, "repeated", achieved, func(s *site) {
		s.bootstrap(1)
		s.reset(stopLate(syscall.SIGTERM), emptyDirectory, "data/*")
		s.write()
		s.reset(stopLate(syscall.SIGTERM), emptyDirectory, "data/*")
	})
}
