package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// backedUp is a single node whose backup has the key "key/1".
func backedUp(t *testing.T) (a *automatic, place string, flags []string) {
	place = t.TempDir()
	flags = []string{"--initial-cluster-token=recovery", "--quorate-backup-to=" + place}
	a = newAutomatic(t, 1, flags...)
	a.found()
	a.put(a.Members[0], "key/1")
	awaitBackup(t, a.Members[0])
	return a, place, flags
}

// elsewhere starts a member without data that reaches no other, and so waits.
func elsewhere(t *testing.T, flags ...string) *automatic {
	copied := NewServer(t, Programs(t).Server, "copy", flags...)
	other := &automatic{ClusterOf(t, copied), t, initial(copied) + ",x=" + nowhere}
	other.start(copied)
	return other
}

// header returns a member's cluster id, its term and its revision.
func header(t *testing.T, s *Server) (id string, term uint64, revision int64) {
	t.Helper()
	status, err := s.Status()
	Must(t, err)
	return fmt.Sprintf("%x", status.Header.ClusterId), status.RaftTerm, status.Header.Revision
}

// timeline returns the id by which --fence names the first member's cluster.
func (a *automatic) timeline() string {
	a.t.Helper()
	own := a.Members[0]
	said, _ := quorate(a.t, "recover", "--dry-run", "--name="+own.Name, "--initial-advertise-peer-urls="+own.PeerURL,
		"--initial-cluster="+a.first, "--initial-cluster-token=recovery")
	_, rest, found := strings.Cut(said, "(timeline ")
	if !found {
		a.t.Fatal(said)
	}
	return rest[:16]
}

func TestOnlyItsIDLetsACopyStopAnIdleClusterAndThatCanBeUndone(t *testing.T) {
	a, _, flags := backedUp(t)
	serving, other := a.Members[0], elsewhere(t, flags...)
	id := a.timeline()

	other.recovers("add --fence="+id, "--yes", "--lost=x")
	a.put(serving, "key/2")

	other.recovers("The cluster serves again", "--yes", "--lost=x", "--fence="+id)
	serving.AwaitLog(fenced)
	other.put(other.Members[0], "junk/1")
	awaitBackup(t, other.Members[0])

	// The copy is a cluster that serves now, so the undo must not stop it unasked either.
	id = other.timeline()
	a.recovers("add --fence="+id, "--yes", "--undo")
	a.recovers("The cluster serves again", "--yes", "--undo", "--fence="+id)
	other.Members[0].AwaitLog(fenced)
	if keys, junk := a.count(serving, "key/"), a.count(serving, "junk/"); keys != 2 || junk != 0 {
		t.Errorf("%d keys, and %d of the copy", keys, junk)
	}
	a.recovers("has replaced that cluster already", "--yes", "--undo", "--fence="+id)
}

func TestACopyDoesNotStopAClusterOfTheLastRelease(t *testing.T) {
	flags := []string{"--initial-cluster-token=recovery", "--quorate-backup-to=" + t.TempDir()}
	a := newAutomatic(t, 1, flags...)
	a.Members[0].Install(LastRelease(t))
	a.found()
	a.put(a.Members[0], "key/1")
	awaitBackup(t, a.Members[0])

	elsewhere(t, flags...).recovers("still serves", "--yes", "--lost=x")
	a.put(a.Members[0], "key/2")
}

func TestANoticeFromTheTimeOfAStoppedBackupStopsNobody(t *testing.T) {
	a, place, _ := backedUp(t)
	serving := a.Members[0]
	timeline := a.timeline()
	if said, code := control(t, serving, "backup", "stop"); code != 0 {
		t.Fatal(said)
	}

	elsewhere(t, "--initial-cluster-token=recovery").recovers("Backup: none runs", "--yes", "--lost=x", "--from="+place)
	if written, _ := filepath.Glob(filepath.Join(place, "replaced", "*")); len(written) > 0 {
		t.Errorf("a recovery from a stopped backup has written %v", written)
	}

	// Release 0.4.0 wrote this notice for a copy.
	notice := filepath.Join(place, "replaced", timeline)
	Must(t, os.MkdirAll(filepath.Dir(notice), 0o700))
	Must(t, os.WriteFile(notice, []byte("replaced\n"), 0o600))
	if said, code := control(t, serving, "backup", "start"); code != 0 {
		t.Fatal(said)
	}
	a.put(serving, "key/2")
	awaitBackup(t, serving)

	// An unconfirmed notice holds a starting member back only until it is withdrawn.
	serving.Kill()
	Must(t, os.WriteFile(notice, []byte("replaced, unless it serves\n"), 0o600))
	a.start(serving)
	serving.AwaitLog(fenced)
	Must(t, os.WriteFile(notice, []byte("withdrawn\n"), 0o600))
	serving.AwaitLog("the notice of the recovery has changed; starting again")
	serving.AwaitReady()
}

// The rolled-back members have the higher term, and in the end also the longer log.
func TestMembersThatWereRolledBackDoNotBeatTheBackup(t *testing.T) {
	a := newAutomatic(t, 3, "--initial-cluster-token=recovery", "--quorate-backup-to="+t.TempDir())
	a.found()
	first := a.Members[0]
	awaitBackup(t, first)
	for _, s := range a.Members {
		s.Kill()
	}
	for _, s := range a.Members {
		Must(t, exec.Command("cp", "-a", s.DataDir, s.DataDir+".snapshot").Run())
	}
	a.found()
	a.put(first, "day/1", "day/2")
	awaitBackup(t, first)

	a.wipe(a.Members...)
	for _, s := range a.Members {
		Must(t, os.Rename(s.DataDir+".snapshot", s.DataDir))
	}
	a.found()
	for number := range 40 {
		a.put(first, fmt.Sprint("other/", number))
	}
	a.wipe(a.Members[1:]...)
	a.start(a.Members[1:]...)

	a.recovers("m0 and backup have diverged", "--yes")
	a.recovers("Lost: the data of backup", "--dry-run", "--from=m0")
	a.recovers("Lost: the data of m0", "--yes", "--from=backup")
	if found := a.count(first, "day/"); found != 2 {
		t.Errorf("%d keys of the backup", found)
	}
}

func TestTermsAndRevisionsRiseThroughRecoveriesWithTheLogInsideMember(t *testing.T) {
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery")
	own, file := a.Members[0], filepath.Join(t.TempDir(), "backup.db")
	Must(t, os.MkdirAll(filepath.Join(own.DataDir, "member"), 0o700))
	Must(t, os.Symlink(t.TempDir(), filepath.Join(own.DataDir, "member", "wal")))
	own.AddFlags("--wal-dir", filepath.Join(own.DataDir, "member", "wal"))
	a.found()
	a.put(own, "key/1")
	if said, code := control(t, own, "snapshot", "save", file); code != 0 {
		t.Fatal(said)
	}

	for step, flag := range []string{"--from=" + file, "--from=" + file, "--undo"} {
		a.put(own, fmt.Sprint("later/", step))
		id := a.timeline()
		_, term, revision := header(t, own)
		a.recovers("add --fence="+id, "--yes", flag)
		a.recovers("The cluster serves again", "--yes", flag, "--fence="+id)
		a.recovers("has replaced that cluster already", "--yes", flag, "--fence="+id)
		own.CloseConn()
		if _, newTerm, newRevision := header(t, own); newTerm <= term || newRevision <= revision {
			t.Errorf("%s: term %d follows %d, and revision %d follows %d", flag, newTerm, term, newRevision, revision)
		}
	}
	if undone, back := a.count(own, "later/2"), a.count(own, "later/1"); undone != 0 || back != 1 {
		t.Errorf("after the undo there are %d keys of the undone cluster, and %d of the one before", undone, back)
	}
}

func TestASingleNodeThatCallsItselfNewWaitsIfItsBackupHoldsIt(t *testing.T) {
	a, _, _ := backedUp(t)
	own := a.Members[0]
	a.wipe(own)
	own.Start(a.first, "new")
	waitsFor(t, own, "holds this cluster's data", "--drill")

	a.recovers("The cluster serves again", "--yes")
	if found := a.count(own, "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

func TestEmptyVotersWaitForTheReplicasAndTheProxyFollowsTheFailover(t *testing.T) {
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery")
	voter, replica := a.Members[0], NewServer(t, Programs(t).Server, "r0", "--initial-cluster-token=recovery", "--quorate-replica")
	voter.AddFlags("--quorate-initial-replicas=" + initial(replica))
	a.start(voter)
	waitsFor(t, voter, "r0="+replica.PeerURL)
	a.start(replica)
	replica.AwaitReady()
	a.put(replica, "key/1")

	proxy, log := grpcProxy(t, Programs(t).Server, []*Server{replica}, "--endpoints-auto-sync-interval", "200ms")
	Eventually(t, ReadyLimit, "the sync", func() error {
		if !strings.Contains(log.Text(), voter.Endpoint()) {
			return Wanted("%s in the log", voter.Endpoint())
		}
		return nil
	})

	a.wipe(voter)
	a.recovers("The cluster serves again", "--yes", "--lost=m0", "--name=r0", "--initial-advertise-peer-urls="+replica.PeerURL)
	client := Client(t, proxy)
	Eventually(t, ReadyLimit, "a write through the proxy", func() error {
		_, err := client.Put(within(t), "key/2", "x")
		return err
	})
}

func TestANoticeStaysOwedOverARestartAndHealthWarns(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("a read-only mount needs root")
	}
	a, place, flags := backedUp(t)
	old, replica := a.Members[0], NewServer(t, Programs(t).Server, "r0", append(slices.Clone(flags), "--quorate-replica")...)
	replica.Wrapper = []string{"unshare", "--mount", "sh", "-c", `mount --bind -o ro "$0" "$0" && exec "$@"`, place}
	a.start(replica)
	replica.AwaitReady()
	warns := func(text string) {
		t.Helper()
		Eventually(t, 2*ReadyLimit, text, func() error {
			if said, _ := control(t, replica, "health"); !strings.Contains(said, text) {
				return Wanted("%s", said)
			}
			return nil
		})
	}
	warns("member r0 could not take over: it cannot write to the backup")

	notice := filepath.Join(place, "replaced", a.timeline())
	old.Kill()
	a.recovers("Risk: r0 cannot write to "+place, "--yes", "--lost=m0", "--name=r0", "--initial-advertise-peer-urls="+replica.PeerURL)
	warns("is not fenced through the backup")

	replica.Kill()
	replica.Wrapper = nil
	a.start(replica)
	Eventually(t, 2*ReadyLimit, "a certain notice", func() error {
		if text, _ := os.ReadFile(notice); string(text) != "replaced\n" {
			return Wanted("%q", text)
		}
		return nil
	})
	replica.Kill()
	a.start(old)
	old.AwaitLog("the backup destination says that a recovery has replaced this cluster")
}
