package cluster

// These tests cover drills of a disaster recovery.

import (
	"io/fs"
	"maps"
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

func filesIn(t *testing.T, place string) map[string]int64 {
	files := map[string]int64{}
	Must(t, filepath.WalkDir(place, func(path string, entry fs.DirEntry, err error) error {
		if err == nil {
			info, _ := entry.Info()
			files[path] = info.ModTime().UnixNano()
		}
		return err
	}))
	return files
}

func TestADrillHasAnotherIDAndWritesNothingToTheSource(t *testing.T) {
	a, place, flags := backedUp(t)
	original := a.Members[0]
	id, _, _ := header(t, original)
	original.Kill()
	before := filesIn(t, place)

	drill := elsewhere(t, flags...)
	copied := drill.Members[0]
	drill.recovers("The copy serves", "--drill", "--yes", "--lost=x")
	drill.put(copied, "junk/1")
	if own, _, _ := header(t, copied); own == id || drill.count(copied, "key/") != 1 {
		t.Errorf("the copy has the id %s, and the original %s", own, id)
	}
	if said, _ := control(t, copied, "backup", "status"); strings.Contains(said, place) {
		t.Errorf("the copy backs up: %s", said)
	}
	if after := filesIn(t, place); !maps.Equal(before, after) {
		t.Errorf("the destination has changed from %v to %v", before, after)
	}

	a.start(original)
	original.AwaitReady()
	a.put(original, "key/2")
}

func TestADrillAtTheAddressOfAReplicaDoesNotStopTheCluster(t *testing.T) {
	place := t.TempDir()
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery", "--quorate-backup-to="+place)
	a.found()
	serving, copied := a.Members[0], a.addReplicas([]string{"r0"}, "--initial-cluster-token=recovery")[0]
	a.put(serving, "key/1")
	awaitBackup(t, serving)

	// The pause stands for a cut line.
	serving.Pause()
	a.wipe(copied)
	copied.AddFlags("--quorate-backup-to=" + t.TempDir())
	drill := &automatic{ClusterOf(t, copied), t, initial(copied) + ",x=" + nowhere}
	drill.start(copied)
	drill.recovers("The cluster serves again", "--yes", "--lost=x", "--from="+place)
	awaitBackup(t, copied)
	serving.Signal(syscall.SIGCONT)
	if !serving.Logs("a cluster that was recovered from this member's backup") {
		t.Fatal("the member has not met the drill")
	}
	a.put(serving, "key/2")
}
