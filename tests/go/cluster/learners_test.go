package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"

	. "quorate/tests/harness"
)

// A learner serves what it holds, counts for nothing, and is promoted by the leader when it asked for that.
func TestLearnersLife(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	first := c.Members[0]
	client := Client(t, first)
	if _, err := client.Put(within(t), "k", "v"); err != nil {
		t.Fatal(err)
	}
	s := NewServer(t, Programs(t).Server, "learner")
	added, err := client.MemberAddAsLearner(within(t), []string{s.PeerURL})
	if err != nil {
		t.Fatal(err)
	}
	// Down, it costs nothing.
	if _, err := client.Put(within(t), "k", "w"); err != nil {
		t.Fatal(err)
	}
	s.Start(initial(first, s), "existing")
	learner := Client(t, s)
	Eventually(t, ReadyLimit, "the learner's copy", func() error {
		reply, err := learner.Get(within(t), "k", clientv3.WithSerializable())
		if err == nil && (len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != "w") {
			err = Wanted("%v", reply.Kvs)
		}
		return err
	})
	watch := learner.Watch(t.Context(), "k")
	Eventually(t, ReadyLimit, "an event through the learner", func() error {
		if _, err := client.Put(within(t), "k", "x"); err != nil {
			return err
		}
		select {
		case response := <-watch:
			return response.Err()
		case <-time.After(100 * time.Millisecond):
			return Wanted("no event")
		}
	})
	refused := func(what string, err error) {
		if err == nil || err.Error() != rpctypes.ErrGRPCNotSupportedForLearner.Error() && !strings.Contains(err.Error(), "rpc not supported for learner") {
			t.Errorf("%s through a learner: %v", what, err)
		}
	}
	raw := pb.NewKVClient(s.Conn())
	_, err = raw.Put(within(t), &pb.PutRequest{Key: []byte("k")})
	refused("put", err)
	_, err = raw.Range(within(t), &pb.RangeRequest{Key: []byte("k")})
	refused("a linearizable range", err)
	_, err = pb.NewClusterClient(s.Conn()).MemberList(within(t), &pb.MemberListRequest{})
	refused("member list", err)
	if status, err := s.Status(); err != nil || !status.IsLearner {
		t.Errorf("status %v, %v", status, err)
	}
	if _, err := client.MoveLeader(within(t), added.Member.ID); err != rpctypes.ErrBadLeaderTransferee {
		t.Errorf("move the lead to a learner: %v", err)
	}
	if _, err := client.MemberPromote(within(t), added.Member.ID); err != nil {
		t.Error(err)
	}
	s.AwaitReady()
}

// A learner that asks for it is promoted by the leader, and not before it runs.
func TestAutoPromotion(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	first := c.Members[0]
	s := NewServer(t, Programs(t).Server, "m1")
	request := &pb.MemberAddRequest{PeerURLs: []string{s.PeerURL}, IsLearner: true}
	request.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1))
	if _, err := pb.NewClusterClient(first.Conn()).MemberAdd(within(t), request); err != nil {
		t.Fatal(err)
	}
	for n := range 20 {
		if _, err := Client(t, first).Put(within(t), "k", fmt.Sprint(n)); err != nil {
			t.Fatalf("a write while the added member is down: %v", err)
		}
	}
	s.Start(initial(first, s), "existing")
	Eventually(t, ReadyLimit, "the promotion", func() error {
		list, err := Client(t, first).MemberList(within(t))
		if err != nil {
			return err
		}
		for _, member := range list.Members {
			if member.IsLearner {
				return Wanted("%v learns", member)
			}
		}
		return nil
	})
	s.AwaitReady()
}

// What a learner answers is what etcd's learner answers, to every kind of request; watches it serves beyond.
func TestALearnersAnswersAreEtcds(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	answers := func(binary string) []string {
		first := Single(t, binary)
		client := Client(t, first)
		if _, err := client.Put(within(t), "k", "v"); err != nil {
			t.Fatal(err)
		}
		s := NewServer(t, binary, "learner")
		added, err := client.MemberAddAsLearner(within(t), []string{s.PeerURL})
		if err != nil {
			t.Fatal(err)
		}
		s.Start(initial(first, s), "existing")
		kv, lease, cluster := pb.NewKVClient(s.Conn()), pb.NewLeaseClient(s.Conn()), pb.NewClusterClient(s.Conn())
		upkeep, auth := pb.NewMaintenanceClient(s.Conn()), pb.NewAuthClient(s.Conn())
		Eventually(t, ReadyLimit, "the learner's copy", func() error {
			reply, err := kv.Range(within(t), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
			if err == nil && len(reply.Kvs) != 1 {
				err = Wanted("%v", reply)
			}
			return err
		})
		var told []string
		note := func(what string, err error) { told = append(told, fmt.Sprint(what, ": ", RenderError(err))) }
		key := []byte("k")
		_, err = kv.Range(within(t), &pb.RangeRequest{Key: key})
		note("range", err)
		_, err = kv.Range(within(t), &pb.RangeRequest{Key: key, Serializable: true})
		note("serializable range", err)
		_, err = kv.Put(within(t), &pb.PutRequest{Key: key})
		note("put", err)
		_, err = kv.DeleteRange(within(t), &pb.DeleteRangeRequest{Key: key})
		note("delete", err)
		_, err = kv.Txn(within(t), &pb.TxnRequest{})
		note("txn", err)
		read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, Serializable: true}}}
		_, err = kv.Txn(within(t), &pb.TxnRequest{Success: []*pb.RequestOp{read}})
		note("reading txn", err)
		_, err = kv.Compact(within(t), &pb.CompactionRequest{Revision: 1})
		note("compact", err)
		_, err = lease.LeaseGrant(within(t), &pb.LeaseGrantRequest{TTL: 9})
		note("grant", err)
		_, err = lease.LeaseRevoke(within(t), &pb.LeaseRevokeRequest{ID: 9})
		note("revoke", err)
		_, err = lease.LeaseTimeToLive(within(t), &pb.LeaseTimeToLiveRequest{ID: 9})
		note("time to live", err)
		_, err = lease.LeaseLeases(within(t), &pb.LeaseLeasesRequest{})
		note("leases", err)
		renewals, err := lease.LeaseKeepAlive(within(t))
		if err == nil {
			renewals.Send(&pb.LeaseKeepAliveRequest{ID: 9})
			_, err = renewals.Recv()
		}
		note("keep alive", err)
		_, err = cluster.MemberList(within(t), &pb.MemberListRequest{})
		note("members", err)
		_, err = cluster.MemberAdd(within(t), &pb.MemberAddRequest{PeerURLs: []string{"http://127.0.0.1:1"}})
		note("add", err)
		_, err = cluster.MemberPromote(within(t), &pb.MemberPromoteRequest{ID: added.Member.ID})
		note("promote", err)
		_, err = upkeep.Status(within(t), &pb.StatusRequest{})
		note("status", err)
		_, err = upkeep.Alarm(within(t), &pb.AlarmRequest{})
		note("alarms", err)
		_, err = upkeep.Defragment(within(t), &pb.DefragmentRequest{})
		note("defragment", err)
		_, err = upkeep.Hash(within(t), &pb.HashRequest{})
		note("hash", err)
		_, err = upkeep.HashKV(within(t), &pb.HashKVRequest{})
		note("hash of keys", err)
		_, err = upkeep.MoveLeader(within(t), &pb.MoveLeaderRequest{TargetID: added.Member.ID})
		note("move the leader", err)
		_, err = upkeep.Downgrade(within(t), &pb.DowngradeRequest{Version: "3.6"})
		note("downgrade", err)
		snapshot, err := upkeep.Snapshot(within(t), &pb.SnapshotRequest{})
		if err == nil {
			_, err = snapshot.Recv()
		}
		note("snapshot", err)
		_, err = auth.AuthStatus(within(t), &pb.AuthStatusRequest{})
		note("auth status", err)
		_, err = auth.UserList(within(t), &pb.AuthUserListRequest{})
		note("users", err)
		_, err = auth.Authenticate(within(t), &pb.AuthenticateRequest{Name: "a", Password: "b"})
		note("log in", err)
		return told
	}
	expected, got := answers(programs.Peer), answers(programs.Server)
	if !slices.Equal(expected, got) {
		t.Errorf("--- expected:\n%s\n--- got:\n%s", strings.Join(expected, "\n"), strings.Join(got, "\n"))
	}
}
