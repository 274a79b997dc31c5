package migration

import (
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// editMemberList changes the member list in the data file of a stopped etcd, and leaves its Raft state as it is.
func editMemberList(t *testing.T, s *Server, edit func(members *bbolt.Bucket) error) {
	t.Helper()
	db, err := bbolt.Open(dataFile(s), 0o600, nil)
	Must(t, err)
	defer db.Close()
	Must(t, db.Update(func(tx *bbolt.Tx) error { return edit(tx.Bucket([]byte("members"))) }))
}

func TestZombiesGetNoVote(t *testing.T) {
	t.Parallel()
	// The next snapshot of etcd 3.6 copies the zombies into its own list.
	for name, snapshotCount := range map[string]string{"in the data file": "10000", "in the snapshot too": "2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := StartCluster(t, Of36(t, "etcd"), 3, "--snapshot-count="+snapshotCount)
			first := c.Members[0]
			for _, s := range c.Members {
				awaitClusterVersion(t, s)
			}
			want := ids(t, first)

			zombies := map[int]string{1: Address(t), 2: Address(t), 3: Address(t)}
			for _, s := range append(c.Followers(), c.Leader()) {
				Stop(s)
				for id, address := range zombies {
					editMemberList(t, s, func(members *bbolt.Bucket) error {
						return members.Put(fmt.Append(nil, id), fmt.Appendf(nil, `{"id":%d,"peerURLs":["http://%s"],"name":"zombie"}`, id, address))
					})
				}
			}
			c.StartAll()
			c.AwaitReady()
			if got := ids(t, first); strings.Count(got, "zombie") != 3 {
				t.Fatalf("etcd has %s", got)
			}

			for _, s := range c.Members {
				s.Kill()
			}
			nameAsLost(c, c.Members[2])
			change(t, c, c.Members[:2]...)
			first.AwaitReady()
			PutKey(t, first, "key", "written by two of three")
			SameText(t, "the members", ids(t, first), want)
			if !first.Logs("(a zombie)") {
				t.Error("the first start does not warn")
			}
		})
	}
}

func TestAMemberThatOnlyRaftKnowsCanBeRemoved(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Of36(t, "etcd"), "--snapshot-count=1")
	awaitClusterVersion(t, s)
	id := addLearner(t, s)
	Stop(s)
	editMemberList(t, s, func(members *bbolt.Bucket) error { return members.Delete(fmt.Appendf(nil, "%x", id)) })
	PutKey(t, Begun(s), "key", "value")
	Stop(s)

	c, ctx := Connect(t, become(s, Programs(t).Server))
	if !s.Logs("without a known URL") {
		t.Error("the first start does not warn")
	}
	_, err := c.MemberRemove(ctx, id)
	Must(t, err)
}

func TestASecondLearnerThatEtcd34RefusedIsNoMember(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, oldEtcd(t), "--strict-reconfig-check=false")
	awaitClusterVersion(t, s)
	addLearner(t, s)
	c, ctx := Connect(t, s)
	if _, err := c.MemberAddAsLearner(ctx, []string{"http://" + Address(t)}); err == nil {
		t.Fatal("etcd accepts a second learner")
	}
	want := ids(t, s)
	Stop(s)
	SameText(t, "the members", ids(t, become(s, Programs(t).Server)), want)
}
