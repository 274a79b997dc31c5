package runbooks

import (
	"maps"
	"path/filepath"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// startOn starts a member on another data directory in its home.
func (s *site) startOn(m *Server, directory string) {
	m.DataDir = filepath.Join(home(m), directory)
	s.start(m)
}

// copyAtOnce copies the data directory to `new` as a snapshot of the disk would. A copy of files that change meanwhile has no defined
// outcome, so a member that runs is paused for it.
func (s *site) copyAtOnce(m *Server) {
	m.Pause()
	defer m.Signal(syscall.SIGCONT)
	s.shell("mkdir -p new; cp -a data/. new", m)
}

// The writes that a member acknowledges after the move must be in the moved directory.
func TestMoveTheDataDirectory(t *testing.T) {
	t.Parallel()
	move := func(s *site, around timing, size int) {
		m := s.bootstrap(size)
		around(s, func() { s.shell("mv data new", m) }, m)
		s.lacks(m, "data")
		s.startOn(m, "new")
		s.serves(s.written)
	}
	usualTimings.compare(t, "a single node", func(s *site, around timing) { move(s, around, 1) })
	usualTimings.compare(t, "one of three members", func(s *site, around timing) { move(s, around, 3) })
	compare(t, "a single node/a defrag, then SIGKILL", achieved, func(s *site) { move(s, lateDefrag, 1) })

	for name, commands := range map[string]string{
		"and leave a link": "mv data new; ln -s new data",
		"and back, twice":  "mv data new; mv new data; mv data new; mv new data",
	} {
		usualTimings.compare(t, name, func(s *site, around timing) {
			m := s.bootstrap(1)
			around(s, func() { s.shell(commands, m) }, m)
			s.start(m)
			s.serves(s.written)
		})
	}

	usualTimings.compare(t, "only the WAL directory", func(s *site, around timing) {
		s.hasWALDir = true
		m := s.bootstrap(1)
		around(s, func() { s.shell("mv wal new", m) }, m)
		s.lacks(m, "wal")
		m.AddFlags("--wal-dir", filepath.Join(home(m), "new"))
		s.start(m)
		s.serves(s.written)
	})
}

func TestCopyTheDataDirectory(t *testing.T) {
	t.Parallel()
	usualTimings.compare(t, "and delete the original", func(s *site, around timing) {
		m := s.bootstrap(1)
		copied := maps.Clone(s.written)
		around(s, func() {
			s.copyAtOnce(m)
			s.shell("rm -rf data", m)
		}, m)
		s.lacks(m, "data")
		s.startOn(m, "new")
		s.serves(copied)
	})

	// The second copy goes over the first one, and deletes nothing there.
	usualTimings.compare(t, "and again after the stop", func(s *site, around timing) {
		m := s.bootstrap(1)
		around(s, func() { s.copyAtOnce(m) }, m)
		s.copyAtOnce(m)
		s.startOn(m, "new")
		s.serves(s.written)
	})

	compare(t, "for a clone beside the cluster", achieved, func(s *site) {
		m := s.bootstrap(3)
		s.serves(s.written)
		// A stop makes the member store how far its log is committed.
		stopFirst(s, func() { s.copyAtOnce(m) }, m)
		copied := maps.Clone(s.written)
		s.start(m)
		m.AwaitReady()

		clone := s.machine(m.Name)
		clone.DataDir = filepath.Join(home(m), "new")
		clone.AddFlags("--force-new-cluster")
		clone.Start("", "new")
		s.holds(copied, clone)

		s.write()
		s.serves(s.written)
		s.holds(copied, clone)
	})
}
