package cluster

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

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

func TestTheRefusalsLeadFromAnAccidentalBootstrapToTheBackup(t *testing.T) {
	a, place := newAutomatic(t, 1, "--initial-cluster-token=recovery"), t.TempDir()
	own := a.Members[0]
	a.found()
	a.put(own, "real/1")
	_, err := quorate(t, "ctl", "--endpoints", own.ClientURL, "backup", "start", place)
	Must(t, err)
	awaitBackup(t, own)
	a.recovers("Its revision is shown before the confirmation", "--dry-run", "--to=0s ago")

	a.wipe(own)
	a.found()
	a.recovers("its cluster is still at revision 1. If the members have lost their data and bootstrapped a new cluster, add --from", "--yes")
	a.put(own, "new/1")
	a.recovers("needs no recovery. If the members have lost their data and bootstrapped a new cluster, add --from", "--yes")

	fence := "--fence=" + a.timeline()
	a.recovers(fence, "--yes", "--from="+place)
	a.recoverOnce("--yes", "--from="+place, fence)
	if real, other := a.count(own, "real/"), a.count(own, "new/"); real != 1 || other != 0 {
		t.Errorf("%d real keys, and %d of the new cluster", real, other)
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

// One survivor of three goes on alone, with everything that was acknowledged, and takes new members. It keeps the entries
// behind its commit index: they may be acknowledged.
func TestForcedNewCluster(t *testing.T) {
	t.Parallel()
	c := start(t)
	writing := startLoad(t, Client(t, c.Members...), 4)
	writing.goesOn(t, "the start", 200)
	writing.end()
	equal(t, c)
	survivor := c.Members[1]
	for _, s := range c.Members {
		s.Kill()
	}
	alone := NewServer(t, Programs(t).Server, survivor.Name, "--force-new-cluster")
	alone.DataDir, alone.PeerURL = survivor.DataDir, survivor.PeerURL
	alone.Start("", "new")
	alone.AwaitReady()
	holdsAll(t, alone, writing.writes)
	alone.CloseConn()
	alone.Kill()
	survivor.CloseConn()
	survivor.Start("", "existing")
	survivor.AwaitReady()
	list, err := Client(t, survivor).MemberList(within(t))
	if err != nil || len(list.Members) != 1 || list.Members[0].IsLearner {
		t.Fatalf("members %v, %v", list, err)
	}
	again := &Cluster{Members: []*Server{survivor}}
	holdsAll(t, join(t, again, survivor, "new"), writing.writes)
}

func TestAnUnreadableBackupIsNotTakenForNone(t *testing.T) {
	a, place, _ := backedUp(t)
	own := a.Members[0]
	a.wipe(own)
	series, _ := filepath.Glob(filepath.Join(place, "2*"))
	Must(t, os.Chmod(series[0], 0))
	t.Cleanup(func() { _ = os.Chmod(series[0], 0o700) })
	if os.Geteuid() == 0 {
		own.Wrapper = []string{"setpriv", "--bounding-set=-dac_override,-dac_read_search"}
	}

	for _, state := range []string{"auto", "new"} {
		own.Kill()
		own.Start(a.first, state)
		waitsFor(t, own, "cannot be listed", series[0])
		a.recovers("Permission denied", "--yes")
	}

	Must(t, os.Chmod(series[0], 0o700))
	a.recovers("The cluster serves again", "--yes")
	if found := a.count(own, "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

// Opening a pipe without a writer blocks, as every call on a dead mount does.
func TestARecoveryFromAMemberGoesOnWithoutABackupThatHangs(t *testing.T) {
	t.Parallel()
	for name, hang := range map[string]func(t *testing.T, a *automatic, place string){
		"before the member starts": hangOwnSeries,
		"while the member runs":    hangEarlierSeries,
	} {
		t.Run(name, func(t *testing.T) {
			place := t.TempDir()
			a := newAutomatic(t, 2, "--initial-cluster-token=recovery", "--quorate-backup-to="+place)
			a.found()
			survivor := a.Members[0]
			a.put(survivor, "key/1")
			awaitBackup(t, survivor)
			a.Members[1].Kill()
			a.recovers("Taken: the data of m0", "--dry-run", "--from=m0", "--lost=m1")

			hang(t, a, place)

			said := a.recoverOnce("--yes", "--from=m0", "--lost=m1")
			if !strings.Contains(said, "Waiting for m0 to read "+place) || !strings.Contains(said, "has not responded") {
				t.Errorf("the command does not name what it has waited for:\n%s", said)
			}
			survivor.CloseConn()
			if found := a.count(survivor, "key/"); found != 1 {
				t.Errorf("%d keys", found)
			}
		})
	}
}

// hangOwnSeries makes the manifest a pipe. It restarts the first member, because an upload in flight would replace the pipe.
func hangOwnSeries(t *testing.T, a *automatic, place string) {
	survivor := a.Members[0]
	survivor.Kill()
	manifests, _ := filepath.Glob(filepath.Join(place, "*", "manifest"))
	Must(t, os.Remove(manifests[0]))
	Must(t, syscall.Mkfifo(manifests[0], 0o600))

	a.start(survivor)
	Eventually(t, ReadyLimit, "the survivor's peer port", func() error {
		connection, err := net.Dial("tcp", strings.TrimPrefix(survivor.PeerURL, "http://"))
		if err != nil {
			return err
		}
		return connection.Close()
	})
}

// hangEarlierSeries adds a series whose manifest is a pipe. No uploader writes there, but a recovery reads every manifest.
func hangEarlierSeries(t *testing.T, _ *automatic, place string) {
	series := filepath.Join(place, "2020-01-01T00-00-00.000-0123456789abcdef")
	Must(t, os.MkdirAll(filepath.Join(series, "base"), 0o700))
	Must(t, syscall.Mkfifo(filepath.Join(series, "manifest"), 0o600))

	// A directory counts as a series once it has a base.
	bases, _ := filepath.Glob(filepath.Join(place, "*", "base", "[0-9]*"))
	Must(t, os.Link(bases[0], filepath.Join(series, "base", filepath.Base(bases[0]))))
}

func TestARecoveryPausesLocksButNoRegistrations(t *testing.T) {
	a, _, _ := backedUp(t)
	own := a.Members[0]
	register := exec.Command(Programs(t).Control, "ctl", "--endpoints", own.ClientURL, "register", "web", "one", "127.0.0.1:80", "--ttl=2")
	register.Args[0] = "quorate"
	Must(t, register.Start())
	t.Cleanup(func() { _ = register.Process.Kill(); _ = register.Wait() })
	registered := func(after int64) (revision int64) {
		Eventually(t, ReadyLimit, "the registration", func() error {
			reply, err := etcdserverpb.NewKVClient(own.Conn()).Range(t.Context(), &etcdserverpb.RangeRequest{Key: []byte("web/one")})
			if err != nil || len(reply.Kvs) == 0 || reply.Kvs[0].ModRevision <= after {
				return Wanted("%v, %v", reply, err)
			}
			revision = reply.Kvs[0].ModRevision
			return nil
		})
		return revision
	}
	first := registered(0)
	awaitBackup(t, own)

	id := a.timeline()
	if said := a.recoverOnce("--to=end", "--dry-run"); !strings.Contains(said, "Taken: the data of the backup") || !strings.Contains(said, "--fence="+id) {
		t.Errorf("the dry run shows no plan, or no ID:\n%s", said)
	}
	a.recoverOnce("--yes", "--to=end", "--fence="+id, "--lock-pause=1h")
	own.CloseConn()
	registered(first)

	if said, code := control(t, own, "lock", "--wait=1s", "job", "true"); code == 0 || !strings.Contains(said, "pauses new locks") {
		t.Errorf("a lock is granted during the pause, or refused without the reason: %s", said)
	}
}
