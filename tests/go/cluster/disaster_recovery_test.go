package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// quorate runs the program, and gives what it prints.
func quorate(t *testing.T, words ...string) (string, error) {
	command := exec.Command(Programs(t).Control, words...)
	command.Args[0] = "quorate"
	said, err := command.CombinedOutput()
	return string(said), err
}

// recovers repeats `quorate recover` until it prints a text: members may still be starting.
func (a *automatic) recovers(wanted string, flags ...string) {
	a.t.Helper()
	own := a.Members[0]
	settings := []string{"recover", "--name", own.Name, "--initial-advertise-peer-urls", own.PeerURL, "--initial-cluster", a.first,
		"--initial-cluster-token", "recovery"}
	Eventually(a.t, 2*ReadyLimit, wanted, func() error {
		if said, _ := quorate(a.t, append(settings, flags...)...); !strings.Contains(said, wanted) {
			return Wanted("%s", said)
		}
		return nil
	})
}

func (a *automatic) count(through *Server, prefix string) int {
	a.t.Helper()
	said, err := quorate(a.t, "ctl", "--endpoints", through.ClientURL, "get", "--prefix", "--keys-only", "--consistency=s", prefix)
	Must(a.t, err)
	return strings.Count(said, prefix)
}

func (a *automatic) put(through *Server, keys ...string) {
	a.t.Helper()
	for _, key := range keys {
		if said, err := quorate(a.t, "ctl", "--endpoints", through.ClientURL, "put", key, "x"); err != nil {
			a.t.Fatal(said)
		}
	}
}

func TestAVolumeThatReturnsToAnEmptyClusterKeepsItsData(t *testing.T) {
	a := newAutomatic(t, 3, "--initial-cluster-token=recovery")
	a.found()
	back := a.Members[0]
	a.put(back, "real/1", "real/2")
	back.Kill()
	Must(t, os.Rename(back.DataDir, back.DataDir+".real"))
	a.wipe(a.Members...)
	a.found()
	a.put(back, "new/1", "new/2", "new/3", "new/4")

	a.wipe(back)
	Must(t, os.Rename(back.DataDir+".real", back.DataDir))
	a.start(back)
	back.AwaitLog("refused a member with the data of another timeline")
	a.recovers("the data of m0 is of another timeline", "--yes")

	a.wipe(a.Members[1:]...)
	a.start(a.Members[1:]...)
	a.recovers("m1: no data\nm2: no data", "--dry-run")
	a.recovers("The cluster serves again", "--yes")
	a.awaitVoters(back, "m0", "m1", "m2")
	if real, other := a.count(back, "real/"), a.count(back, "new/"); real != 2 || other != 0 {
		t.Errorf("%d real keys, and %d of the empty cluster", real, other)
	}
}

func TestARecoveryTakesTheNewestSurvivorAndTheOthersGiveWay(t *testing.T) {
	a := newAutomatic(t, 5, "--initial-cluster-token=recovery")
	older, newer := a.Members[0], a.Members[1]
	newer.AddFlags("--wal-dir", t.TempDir())
	a.found()
	a.put(older, "key/1")
	older.Kill()
	Eventually(t, ReadyLimit, "a write without m0", func() error {
		_, err := quorate(t, "ctl", "--endpoints", newer.ClientURL, "put", "key/2", "x")
		return err
	})
	a.wipe(a.Members[2:]...)
	newer.Kill()
	a.start(a.Members...)

	a.recovers("m2: no data\nm3: no data\nm4: no data", "--dry-run")
	a.recovers("Lost: the later changes that m1 has", "--dry-run", "--from=m0")
	a.recovers("cannot ask for confirmation")
	a.recovers("m1 keeps its old data", "--yes")
	a.awaitVoters(newer, "m0", "m1", "m2", "m3", "m4")
	kept, _ := filepath.Glob(filepath.Join(older.DataDir, "before-recovery-*"))
	if found := a.count(older, "key/"); found != 2 || len(kept) != 1 {
		t.Fatalf("%d keys, and the old data in %v", found, kept)
	}
	if said, err := quorate(t, "utl", "check", kept[0]); err != nil {
		t.Errorf("the old data: %s", said)
	}
}

func TestARecoveryNeedsTheTokenAndTakesASnapshotFile(t *testing.T) {
	a := newAutomatic(t, 3, "--initial-cluster-token=recovery")
	a.found()
	first, file := a.Members[0], filepath.Join(t.TempDir(), "backup.db")
	a.put(first, "key/1")
	_, err := quorate(t, "ctl", "--endpoints", first.ClientURL, "snapshot", "save", file)
	Must(t, err)
	a.wipe(a.Members...)
	a.start(first)

	a.recovers("neither its --initial-cluster-token", "--initial-cluster-token=other", "--yes", "--lost=m1,m2", "--from", file)
	a.recovers("The cluster serves again", "--yes", "--lost=m1,m2", "--from", file)
	a.start(a.Members[1:]...)
	a.awaitVoters(first, "m0", "m1", "m2")
	if found := a.count(a.Members[2], "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

// The source gives only the data. The place, the retention and the lowest new revision are those of the backup in the settings.
func TestARecoveryFromAnOldMomentGoesOnWithTheNewestBackup(t *testing.T) {
	place, copied := t.TempDir(), t.TempDir()
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery", "--quorate-backup-to="+place)
	a.found()
	first := a.Members[0]
	status := func(wanted ...string) {
		t.Helper()
		Eventually(t, 2*ReadyLimit, "the backup", func() error {
			said, _ := quorate(t, "ctl", "--endpoints", first.ClientURL, "backup", "status")
			for _, text := range append(wanted, "Everything is uploaded", place) {
				if !strings.Contains(said, text) {
					return Wanted("no %q in %s", text, said)
				}
			}
			return nil
		})
	}
	recovers := func(flag string) {
		t.Helper()
		a.wipe(first)
		a.start(first)
		a.recovers("The cluster serves again", "--yes", "--quorate-backup-to="+place, flag)
	}

	a.put(first, "key/1")
	status()
	Must(t, os.CopyFS(copied, os.DirFS(place)))
	recovers("--from=" + copied)
	status()

	_, err := quorate(t, "ctl", "--endpoints", first.ClientURL, "backup", "start", "--keep=99h")
	Must(t, err)
	Eventually(t, ReadyLimit, "the retention in the place", func() error {
		if said, _ := quorate(t, "backup", "list", place); !strings.Contains(said, "99h") {
			return Wanted("%s", said)
		}
		return nil
	})
	recovers("--to=2")
	status("everything for 99h")
}

func TestOldMembersThatReturnTogetherFormNoSecondCluster(t *testing.T) {
	a := newAutomatic(t, 3, "--initial-cluster-token=recovery")
	a.found()
	first, old := a.Members[0], a.Members[1:]
	for _, s := range old {
		s.Kill()
	}
	a.recovers("The cluster serves again", "--yes", "--lost=m1,m2")
	a.put(first, "key/1")

	a.start(old...)
	for _, s := range old {
		s.AwaitLog("a recovery has replaced this member's cluster; it keeps its data, and serves nobody")
		if said, err := quorate(t, "ctl", "--endpoints", s.ClientURL, "--command-timeout=1s", "get", "--consistency=s", "key/1"); err == nil {
			t.Errorf("%s still answers: %s", s.Name, said)
		}
	}
	a.recovers("The cluster serves again", "--yes")
	a.awaitVoters(first, "m0", "m1", "m2")
}

func TestAFailedJoinLeavesNoDataFolder(t *testing.T) {
	a := newAutomatic(t, 2)
	s := a.Members[0]
	s.Start(a.first, "existing")
	code := s.AwaitExit(ReadyLimit)
	if left, _ := os.ReadDir(s.DataDir); code == 0 || len(left) > 0 {
		t.Errorf("it ends with %d, and leaves %v", code, left)
	}
}
