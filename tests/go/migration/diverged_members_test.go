package migration

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

var quickElections = []string{"--heartbeat-interval=50", "--election-timeout=500"}

// editDataFile changes a member's data behind etcd's back, and starts it again.
func editDataFile(t *testing.T, c *Cluster, s *Server, edit func(*bbolt.Tx) error) {
	t.Helper()
	Stop(s)
	db, err := bbolt.Open(dataFile(s), 0o600, nil)
	Must(t, err)
	Must(t, db.Update(edit))
	Must(t, db.Close())
	c.Start(s)
	c.AwaitReady()
}

func dropLast(bucket string) func(*bbolt.Tx) error {
	return func(tx *bbolt.Tx) error {
		key, _ := tx.Bucket([]byte(bucket)).Cursor().Last()
		return tx.Bucket([]byte(bucket)).Delete(key)
	}
}

func changeLastValue(tx *bbolt.Tx) error {
	key, record := tx.Bucket([]byte("key")).Cursor().Last()
	return tx.Bucket([]byte("key")).Put(key, bytes.Replace(record, []byte("right"), []byte("wrong"), 1))
}

func raiseAuthRevision(tx *bbolt.Tx) error {
	return tx.Bucket([]byte("auth")).Put([]byte("authRevision"), binary.BigEndian.AppendUint64(nil, 99))
}

// divergedCluster returns three members, of which the last has the highest id and other data.
func divergedCluster(t *testing.T, etcd string, edit func(*bbolt.Tx) error) *Cluster {
	c := StartCluster(t, etcd, 3, quickElections...)
	id := func(s *Server) uint64 {
		status, err := s.Status()
		Must(t, err)
		return status.Header.MemberId
	}
	slices.SortFunc(c.Members, func(one, other *Server) int { return cmp.Compare(id(one), id(other)) })

	grant(t, c.Members[0], 7, 3600)
	addRoot(t, c.Members[0])
	PutKey(t, c.Members[0], "key", "right")
	c.Equal()
	editDataFile(t, c, c.Members[2], edit)
	return c
}

func changeTogether(t *testing.T, c *Cluster, members ...*Server) {
	for _, s := range members {
		s.Signal(syscall.SIGKILL)
	}
	change(t, c, members...)
}

// nameAsLost lets the next start of each member take over without these voters. etcd ignores the variable.
func nameAsLost(c *Cluster, lost ...*Server) {
	var names []string
	for _, s := range lost {
		names = append(names, s.Name)
	}
	for _, s := range c.Members {
		s.Environment = append(s.Environment, "ETCD_QUORATE_LOST_MEMBERS="+strings.Join(names, ","))
	}
}

func TestADivergedMemberIsNamedAndPassedOver(t *testing.T) {
	t.Parallel()
	for number, fault := range []struct {
		name, part string
		edit       func(*bbolt.Tx) error
	}{
		{"a value", "keys", changeLastValue},
		{"a lost write", "keys", dropLast("key")},
		{"a user", "users or roles", dropLast("authUsers")},
		{"the auth revision", "passwords or auth revisions", raiseAuthRevision},
		{"a lease", "leases", dropLast("lease")},
	} {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			onReleases(t, Releases(t)[number:number+1], func(t *testing.T, etcd string) {
				c := divergedCluster(t, etcd, fault.edit)
				sound, diverged := c.Members[0], c.Members[2]
				want := state(t, sound)
				for _, s := range []*Server{sound, diverged} {
					checkSays(t, s.ClientURL, 1, "Do this first:\n- Replace "+diverged.Name+". Its "+fault.part+" differ")
				}

				changeTogether(t, c, c.Members...)
				c.AwaitReady()
				SameText(t, "the data", state(t, diverged), want)
				if strings.Contains(diverged.LogText(), "taking over the cluster") {
					t.Error("the diverged member is the source")
				}
			})
		})
	}
}

func TestADivergedMemberWithTheNewestLogClosesNothing(t *testing.T) {
	t.Parallel()
	faults := map[string]func(*bbolt.Tx) error{"keys": changeLastValue, "users or roles": raiseAuthRevision, "leases": dropLast("lease")}
	for name, edit := range faults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := divergedCluster(t, Programs(t).Peer, edit)
			first, last, diverged := c.Members[0], c.Members[1], c.Members[2]
			waits(t, c, first)
			last.AwaitReady()
			grant(t, last, 8, 3600)
			PutKey(t, last, "later", "not in the first member's log")
			want := state(t, last)

			changeTogether(t, c, diverged)
			for _, s := range []*Server{first, diverged} {
				if !s.Logs("its "+name+" differ") || !s.Logs("the members' data differs") || strings.Contains(s.LogText(), closedMessage) {
					t.Fatalf("%s does not wait with an open directory", s.Name)
				}
			}

			changeTogether(t, c, last)
			c.AwaitReady()
			SameText(t, "the data", state(t, diverged), want)
			if !last.Logs("taking over the cluster") {
				t.Error("the sound member with the newest log is not the source")
			}
		})
	}
}

// withoutThirdVoter changes a member, writes a key that this member lacks, and then changes a second member while the third is down.
// The second member's data file gets an edit before that. The third one has the key in its data file, or only in its log.
func withoutThirdVoter(t *testing.T, isInDataFile bool, edit func(*bbolt.Tx) error) (c *Cluster, third *Server, want string) {
	c = StartCluster(t, Programs(t).Peer, 3, slices.Concat(quickElections, []string{"--backend-batch-interval=1h"})...)
	first, second, third := c.Followers()[0], c.Followers()[1], c.Leader()
	waits(t, c, first)
	PutKey(t, second, "key", "right")
	want = state(t, second)
	if isInDataFile {
		// The read awaits the write, and etcd commits its data file before it hashes it.
		SameText(t, "the data", state(t, third), want)
		_, err := pb.NewMaintenanceClient(third.Conn()).Hash(t.Context(), &pb.HashRequest{})
		Must(t, err)
	}

	Stop(second)
	third.Kill()
	db, err := bbolt.Open(dataFile(second), 0o600, nil)
	Must(t, err)
	Must(t, cmp.Or(db.Update(edit), db.Close()))

	change(t, c, second)
	for _, s := range []*Server{first, second} {
		if !s.Logs("--quorate-lost-members="+third.Name+",") || strings.Contains(s.LogText(), closedMessage) {
			t.Fatalf("%s does not wait for %s with an open directory", s.Name, third.Name)
		}
	}
	return c, third, want
}

func TestADivergedMemberDoesNotWinWhileTheSoundOneIsDown(t *testing.T) {
	t.Parallel()
	c, sound, want := withoutThirdVoter(t, true, changeLastValue)

	// Two data files have the write, with different values, so no majority can tell which one is right.
	change(t, c, sound)
	for _, s := range c.Members {
		if !s.Logs("the members' data differs") || strings.Contains(s.LogText(), closedMessage) {
			t.Fatalf("%s does not wait with an open directory", s.Name)
		}
	}
	for _, s := range c.Members {
		c.Change(s, syscall.SIGTERM, Programs(t).Peer)
	}
	sound.AwaitReady()
	SameText(t, "the data", state(t, sound), want)
}

func TestASoundMemberWinsIfTheDisputedWriteIsOnlyInItsLog(t *testing.T) {
	t.Parallel()
	c, sound, want := withoutThirdVoter(t, false, changeLastValue)

	// The first member confirms the sound one's whole data file, and the write follows from the log.
	change(t, c, sound)
	c.AwaitReady()
	for _, s := range c.Members {
		SameText(t, "the data", state(t, s), want)
	}
}

func TestATakeoverGoesOnWithoutAVoterThatIsNamedAsLost(t *testing.T) {
	t.Parallel()
	c, lost, want := withoutThirdVoter(t, true, func(*bbolt.Tx) error { return nil })

	remaining := slices.DeleteFunc(slices.Clone(c.Members), func(s *Server) bool { return s == lost })
	for _, s := range remaining {
		s.AddFlags("--quorate-lost-members=" + lost.Name)
		change(t, c, s)
	}
	for _, s := range remaining {
		s.AwaitReady()
		SameText(t, "the data", state(t, s), want)
	}

	// The member that was given up can still join.
	change(t, c, lost)
	lost.AwaitReady()
}

func TestMembersThatCannotCompareWaitAndTheRemedyWorks(t *testing.T) {
	t.Parallel()
	etcd := Programs(t).Peer
	c := StartCluster(t, etcd, 3, quickElections...)
	stale, lost, newest := c.Followers()[0], c.Followers()[1], c.Leader()
	waits(t, c, stale)
	client, ctx := Connect(t, newest)
	_, err := client.Compact(ctx, PutKey(t, newest, "key", "value"), clientv3.WithCompactPhysical())
	Must(t, err)
	want := state(t, newest)

	lost.Kill()
	changeTogether(t, c, newest)
	if !newest.Logs("a compaction has left no revision") || !newest.Logs("start etcd again on all members") {
		t.Fatal("the member does not say why it waits")
	}

	c.Change(stale, syscall.SIGTERM, etcd)
	c.Change(newest, syscall.SIGTERM, etcd)
	stale.AwaitReady()
	nameAsLost(c, lost)
	changeTogether(t, c, stale, newest)
	stale.AwaitReady()
	SameText(t, "the data", state(t, stale), want)
}

func TestATakeoverBesideAWaitingMemberOfTheLastRelease(t *testing.T) {
	t.Parallel()
	earlier := LastRelease(t)
	c := StartCluster(t, Programs(t).Peer, 3, quickElections...)
	first, second := c.Followers()[0], c.Followers()[1]
	c.Change(first, syscall.SIGKILL, earlier)
	PutKey(t, second, "key", "value")
	want := state(t, second)

	changeTogether(t, c, second)
	first.AwaitReady()
	SameText(t, "the data", state(t, first), want)
}

// Both takeovers begin with the same data, so only the timeline's id tells their members apart.
func TestAMemberOfAnAbandonedTakeoverCannotJoinTheNext(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Peer, 3, quickElections...)
	abandoned, twice, third := c.Members[0], c.Members[1], c.Members[2]
	PutKey(t, twice, "key", "of etcd")
	c.Equal()
	for _, s := range c.Members {
		s.Kill()
	}
	saved := filepath.Join(filepath.Dir(twice.DataDir), "saved")
	Must(t, exec.Command("cp", "-a", twice.DataDir, saved).Run())

	nameAsLost(c, third)
	changeTogether(t, c, abandoned, twice)
	abandoned.AwaitReady()
	PutKey(t, abandoned, "key", "abandoned")
	abandoned.Kill()
	twice.Kill()

	twice.DataDir = saved
	nameAsLost(c, abandoned)
	changeTogether(t, c, twice, third)
	third.AwaitReady()
	PutKey(t, third, "key", "second")
	c.Start(abandoned)
	if !abandoned.Logs("history mismatch") || abandoned.Healthy() == nil {
		t.Error("the member of the abandoned takeover has joined")
	}
}

// Restarts of early releases of etcd 3.4 leave each member with another auth revision, and with other dead leases.
func TestHarmlessDifferencesOfEtcd34StopNoTakeover(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, oldEtcd(t), 2, quickElections...)
	for _, s := range c.Members {
		awaitClusterVersion(t, s)
	}
	grant(t, c.Members[0], -7, 3600)
	PutKey(t, c.Members[0], "key", "value")
	c.Equal()
	editDataFile(t, c, c.Members[1], func(tx *bbolt.Tx) error { return cmp.Or(raiseAuthRevision(tx), dropLast("lease")(tx)) })

	changeTogether(t, c, c.Members...)
	c.AwaitReady()
}
