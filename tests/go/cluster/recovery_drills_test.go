package cluster

// These tests cover drills, and recoveries with a backup destination that cannot be read.

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

func (a *automatic) tryRecover(flags ...string) (string, error) {
	own := a.Members[0]
	return quorate(a.t, append([]string{"recover", "--name", own.Name, "--initial-advertise-peer-urls", own.PeerURL,
		"--initial-cluster", a.first, "--initial-cluster-token", "recovery"}, flags...)...)
}

// recoverOnce runs `quorate recover` a single time, as cron does, and requires it to succeed.
func (a *automatic) recoverOnce(flags ...string) string {
	a.t.Helper()
	said, err := a.tryRecover(flags...)
	if err != nil {
		a.t.Fatalf("recover %v: %v\n%s", flags, err, said)
	}
	return said
}

// staging returns three members that have not been started.
func staging(t *testing.T, flags ...string) *automatic {
	var members []*Server
	for _, name := range []string{"s0", "s1", "s2"} {
		members = append(members, NewServer(t, Programs(t).Server, name, flags...))
	}
	return &automatic{ClusterOf(t, members...), t, initial(members...)}
}

func TestOneDrillCommandCanBeRepeatedEveryNight(t *testing.T) {
	a, place, flags := backedUp(t)
	copied := staging(t, flags...)
	command := []string{"--drill", "--yes", "--lost=s1,s2", "--quorate-backup-to=" + place}
	copied.start(copied.Members[0])
	copied.recovers("The copy serves", command...)
	copied.start(copied.Members[1:]...)

	for night, key := range []string{"key/2", "key/3"} {
		copied.awaitVoters(copied.Members[0], "s0", "s1", "s2")
		copied.put(copied.Members[2], "junk/1")
		a.put(a.Members[0], key)
		awaitBackup(t, a.Members[0])

		copied.recoverOnce(command...)
		for _, s := range copied.Members {
			s.CloseConn()
			s.AwaitReady()
			if keys, junk := copied.count(s, "key/"), copied.count(s, "junk/"); keys != night+2 || junk != 0 {
				t.Errorf("%s has %d keys, and %d of the last drill", s.Name, keys, junk)
			}
			if kept, _ := filepath.Glob(filepath.Join(s.DataDir, "before-recovery-*")); len(kept) != 1 {
				t.Errorf("%s keeps %v", s.Name, kept)
			}
		}
	}
}

func TestADrillReplacesNoRealClusterAndLeavesNoneHalfServing(t *testing.T) {
	_, place, _ := backedUp(t)
	others := staging(t, "--initial-cluster-token=recovery")
	others.found()
	others.put(others.Members[0], "real/1")
	drill := []string{"--drill", "--yes", "--lost=s1,s2", "--from=" + place}

	others.recovers("a drill belongs on other machines", drill...)
	others.recovers("would keep serving beside the copy", append(drill, "--fence="+others.timeline())...)

	others.Members[1].Kill()
	others.Members[2].Kill()
	others.recovers("has data that no drill has made", drill...)

	others.start(others.Members[1])
	others.put(others.Members[0], "real/2")
	if found := others.count(others.Members[0], "real/"); found != 2 {
		t.Errorf("%d keys", found)
	}
}

func TestALoginAtADrillIsNotValidAtTheOriginal(t *testing.T) {
	a, _, flags := backedUp(t)
	original := a.Members[0]
	for _, line := range []string{"user add root:secret", "user grant-role root root", "auth enable", "--user=root:secret put key/2 v"} {
		if said, code := control(t, original, strings.Fields(line)...); code != 0 {
			t.Fatal(said)
		}
	}
	Eventually(t, 2*ReadyLimit, "the backup", func() error {
		if said, _ := control(t, original, "--user=root:secret", "backup", "status"); !strings.Contains(said, "Everything is uploaded") {
			return Wanted("%s", said)
		}
		return nil
	})

	drill := elsewhere(t, flags...)
	drill.recovers("The copy serves", "--drill", "--yes", "--lost=x")
	copied := drill.Members[0]
	copied.AwaitReady()
	login, err := etcdserverpb.NewAuthClient(copied.Conn()).Authenticate(t.Context(), &etcdserverpb.AuthenticateRequest{Name: "root", Password: "secret"})
	Must(t, err)

	read := func(s *Server) error {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "token", login.Token)
		_, err := etcdserverpb.NewKVClient(s.Conn()).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte("key/1")})
		return err
	}
	Must(t, read(copied))
	if err := read(original); err == nil || !strings.Contains(err.Error(), "invalid auth token") {
		t.Errorf("the original answers the copy's token with %v", err)
	}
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

func TestARecoveryFromAMemberGoesOnWithoutABackupThatHangs(t *testing.T) {
	place := t.TempDir()
	a := newAutomatic(t, 2, "--initial-cluster-token=recovery", "--quorate-backup-to="+place)
	a.found()
	survivor := a.Members[0]
	a.put(survivor, "key/1")
	awaitBackup(t, survivor)
	a.Members[1].Kill()
	a.recovers("Taken: the data of m0", "--dry-run", "--from=m0", "--lost=m1")

	// Opening a pipe without a writer blocks, as every call on a dead mount does.
	manifests, _ := filepath.Glob(filepath.Join(place, "*", "manifest"))
	Must(t, os.Remove(manifests[0]))
	Must(t, syscall.Mkfifo(manifests[0], 0o600))

	said := a.recoverOnce("--yes", "--from=m0", "--lost=m1")
	if !strings.Contains(said, "Waiting for m0 to read "+place) || !strings.Contains(said, "has not responded") {
		t.Errorf("the command does not name what it has waited for:\n%s", said)
	}
	survivor.CloseConn()
	if found := a.count(survivor, "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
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

	if said, code := control(t, own, "lock", "--wait=1s", "job", "true"); code == 0 {
		t.Errorf("a lock is granted during the pause: %s", said)
	}
}
