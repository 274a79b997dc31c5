package runbooks

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

const (
	swapMember     = "restore --data-dir new; mv data/member $(mktemp -d old-XXXX); mv new/member data; rm -r new"
	restoreInPlace = "mv data/member $(mktemp -d old-XXXX); restore --data-dir data"
)

// restore saves a backup, brings it back with the commands, and wants its data from every member.
func (s *site) restore(around timing, commands string) {
	saved := s.save()
	around(s, func() { s.shell(commands, s.members...) }, s.members...)
	s.start(s.members...)
	s.serves(saved)
	s.written = saved
}

func TestRestore(t *testing.T) {
	t.Parallel()
	for name, commands := range map[string]string{
		"swap member":               swapMember,
		"swap the data directory":   "restore --data-dir new; mv data old; mv new data",
		"delete member and copy":    "restore --data-dir new; rm -r data/member; cp -a new/member data",
		"move member away":          restoreInPlace,
		"delete the data directory": "rm -r data; restore --data-dir data",
	} {
		usualTimings.compare(t, name, func(s *site, around timing) {
			s.bootstrap(1)
			s.restore(around, commands)
		})
	}

	compare(t, "swap member/a defrag, then SIGKILL", achieved, func(s *site) {
		s.bootstrap(1)
		s.restore(lateDefrag, swapMember)
	})
	usualTimings.compare(t, "with a WAL directory", func(s *site, around timing) {
		s.hasWALDir = true
		s.bootstrap(1)
		s.restore(around, "mv data old; mv wal old-wal; restore --data-dir data --wal-dir wal")
	})
	usualTimings.compare(t, "three members", func(s *site, around timing) {
		s.bootstrap(3)
		s.restore(around, swapMember)
	})

	// The machine keeps etcd's own etcdutl when only the server's image is changed.
	fewTimings.compare(t, "with etcd's etcdutl", func(s *site, around timing) {
		s.utility = Programs(s.t).PeerUtility
		s.bootstrapWithEtcd()
		s.restore(around, swapMember)
	})
	fewTimings.compare(t, "after a start on etcd's directory", func(s *site, around timing) {
		m := s.bootstrapWithEtcd()
		kept, err := filepath.Glob(filepath.Join(m.DataDir, "etcd-*/member/snap/db"))
		Must(s.t, err)
		if IsQuorate(s.t, s.server) && len(kept) == 0 {
			s.t.Fatal("the start has not kept etcd's files")
		}

		s.restore(around, restoreInPlace)
		for _, file := range kept {
			if _, err := os.Stat(file); err != nil {
				s.ends(harmful, "as %s is gone", file)
			}
		}
	})
}

func TestRestoreWithAStepRepeated(t *testing.T) {
	t.Parallel()
	for name, commands := range map[string]string{
		"restore": restoreInPlace + "; restore --data-dir data || true",
		"swap":    swapMember + "; " + swapMember,
	} {
		usualTimings.compare(t, name, func(s *site, around timing) {
			s.bootstrap(1)
			s.restore(around, commands)
		})
	}

	compare(t, "restore into the restored member", achieved, func(s *site) {
		m := s.bootstrap(1)
		s.restore(stopFirst, restoreInPlace)
		s.write()
		s.shell("restore --data-dir data || true", m)
		s.stop(syscall.SIGTERM, m)
		s.start(m)
		s.serves(s.written)
	})
	compare(t, "the whole runbook", achieved, func(s *site) {
		s.bootstrap(3)
		s.restore(stopFirst, swapMember)
		s.restore(stopFirst, swapMember)
	})
}

func TestRestoreWithAMistake(t *testing.T) {
	t.Parallel()
	compare(t, "the old data is not moved away", stuck, func(s *site) {
		s.bootstrap(1)
		s.restore(stopFirst, "restore --data-dir data")
	})
	compare(t, "the new files are copied over the old ones", stuck, func(s *site) {
		s.bootstrap(1)
		s.restore(stopFirst, "restore --data-dir new; cp -a new/member data")
	})
	compare(t, "the old WAL directory stays", stuck, func(s *site) {
		s.hasWALDir = true
		s.bootstrap(1)
		s.restore(stopFirst, "mv data old; restore --data-dir data")
	})
}
