package migration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

const undecidableMessage = "only etcd can decide the outcome"

// awaitClusterVersion waits until a new etcd has agreed on its version, which selects the rules of the replay.
func awaitClusterVersion(t *testing.T, s *Server) {
	t.Helper()
	Eventually(t, ReadyLimit, "the cluster's version", func() error {
		if _, page := Page(t, s.ClientURL+"/version"); strings.Contains(page, "not_decided") || strings.Contains(page, `"3.0.0"`) {
			return Wanted("%s", page)
		}
		return nil
	})
}

// replayedState describes all that a random history changes.
func replayedState(t *testing.T, s *Server) string {
	t.Helper()
	c, ctx := asRoot(t, s)
	defer c.Close()
	var lines []string
	note := func(values ...any) { lines = append(lines, fmt.Sprintln(values...)) }

	keys, err := c.Get(ctx, "", clientv3.WithPrefix())
	Must(t, err)
	for revision := keys.Header.Revision; revision > 0; revision-- {
		past, err := c.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err != nil {
			note("revision", revision, err)
			break
		}
		note("revision", revision, past.Kvs)
	}

	leases, err := c.Leases(ctx)
	Must(t, err)
	for _, lease := range leases.Leases {
		left, err := c.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
		Must(t, err)
		note("lease", lease.ID, left.GrantedTTL, len(left.Keys))
	}

	for _, name := range tenants {
		user, err := c.UserGet(ctx, name)
		note("user", name, (*pb.AuthUserGetResponse)(user).GetRoles(), err)
		role, err := c.RoleGet(ctx, name)
		note("role", name, (*pb.AuthRoleGetResponse)(role).GetPerm(), err)
	}

	members, err := c.MemberList(ctx)
	Must(t, err)
	for _, member := range members.Members {
		note("member", member.ID, member.PeerURLs, member.IsLearner)
	}
	alarms, err := c.AlarmList(ctx)
	Must(t, err)
	note("alarms", alarms.Alarms)

	slices.Sort(lines)
	return strings.Join(lines, "")
}

// migratesLikeARestart migrates a copy of a stopped etcd's directory, restarts etcd, and compares the two. It returns false if
// Quorate leaves an entry to etcd.
func migratesLikeARestart(t *testing.T, s *Server, etcd string) bool {
	t.Helper()
	original, logged := s.DataDir, len(s.LogText())
	s.DataDir = filepath.Join(t.TempDir(), "copy")
	Must(t, exec.Command("cp", "-a", "--sparse=always", original, s.DataDir).Run())

	var ours string
	if serves(t, s, Programs(t).Server) {
		ours = replayedState(t, s)
	} else if log := s.LogText()[logged:]; !strings.Contains(log, "was left as it is") || !strings.Contains(log, "with SIGTERM") {
		t.Fatal("Quorate exits without the remedy")
	}
	s.Kill()
	Must(t, os.RemoveAll(s.DataDir))

	s.DataDir = original
	become(s, etcd)
	if ours != "" {
		SameText(t, "the migrated state", ours, replayedState(t, s))
	}
	return ours != ""
}

func TestARandomHistoryMigratesAsEtcdReplaysIt(t *testing.T) {
	t.Parallel()
	first, count := Setting(t, "RANDOM_SEED", 1), Setting(t, "REPLAY_SEEDS", ByTier[int64](1, 4))
	onReleases(t, Releases(t)[:4], func(t *testing.T, etcd string) {
		for seed := first; seed < first+count; seed++ {
			t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { replayRandomHistory(t, etcd, uint64(seed)) })
		}
	})
}

func replayRandomHistory(t *testing.T, etcd string, seed uint64) {
	// Only a JWT keeps the auth revision of its login.
	tokens, secret := "simple", filepath.Join(t.TempDir(), "secret")
	if seed%4 != 0 {
		Must(t, os.WriteFile(secret, []byte(strings.Repeat("k", 32)), 0o600))
		tokens = "jwt,sign-method=HS256,ttl=1h,priv-key=" + secret
	}
	s := etcdAlone(t, etcd, "--auth-token="+tokens, "--strict-reconfig-check=false")
	awaitClusterVersion(t, s)

	h := &randomHistory{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, s: s, logins: map[string]context.Context{}}
	addRoot(t, s)
	for _, tenant := range tenants {
		h.admit(h.login("root"), tenant)
	}
	enableAuth(t, s)

	// etcd 3.4 records its position in the data file with a write.
	writeKey := func() {
		_, err := pb.NewKVClient(s.Conn()).Put(h.login("root"), &pb.PutRequest{Key: []byte("position")})
		Must(t, err)
	}
	migratesAfter := func(steps int) bool {
		writeKey()
		withOlderDataFile(t, s, func() {
			s.CloseConn()
			for range steps {
				h.step()
			}
		})
		return migratesLikeARestart(t, s, etcd)
	}

	if !migratesAfter(200) {
		t.Fatal("an ordinary history is refused")
	}
	if h.revision < 10 {
		t.Fatalf("the history has only reached revision %d", h.revision)
	}

	h.isOdd = true
	for range ByTier(1, 3) {
		if migratesAfter(40) {
			continue
		}
		t.Log("an odd history is refused")
		writeKey()
		Stop(s)
		if !migratesLikeARestart(t, s, etcd) {
			t.Fatal("the remedy does not work")
		}
	}
}

// The client of this transaction gets an error, and a restarted etcd 3.6 carries it out.
func TestAnImportLeavesADisputedEntryToEtcd(t *testing.T) {
	t.Parallel()
	s, ours := etcdAlone(t, Of36(t, "etcd")), NewServer(t, Programs(t).Server, "restored")
	withOlderDataFile(t, s, func() {
		c, ctx := Connect(t, s)
		if _, err := c.Txn(ctx).Then(clientv3.OpPut("key", "value"), clientv3.OpGet("key", clientv3.WithRev(99))).Commit(); err == nil {
			t.Fatal("etcd reads a future revision")
		}
	})

	words := append([]string{"import", s.DataDir}, RestoreFlags(ours)...)
	if out := RunTool(t, t.TempDir(), Programs(t).Utility, words...); out.Code == 0 || !strings.Contains(out.Stderr, undecidableMessage) {
		t.Fatalf("the import guesses: %+v", out)
	}

	want := state(t, Begun(s))
	Stop(s)
	if out := RunTool(t, t.TempDir(), Programs(t).Utility, words...); out.Code != 0 {
		t.Fatalf("the remedy does not work: %+v", out)
	}
	SameText(t, "the data", state(t, Begun(ours)), want)
}

func TestACorruptAlarmThatIsOnlyInTheLogIsRefused(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Of35(t, "etcd"))
	addLearner(t, s)
	withOlderDataFile(t, s, func() {
		c, ctx := Connect(t, s)
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT}
		_, err := pb.NewMaintenanceClient(c.ActiveConnection()).Alarm(ctx, alarm)
		Must(t, err)
	})
	refuses(t, ClusterOf(t, s), s, Programs(t).Server, "CORRUPT alarm")
}
