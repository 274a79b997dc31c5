package cluster

import (
	"context"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	. "quorate/tests/harness"
)

// A caller that asks again with the same lease relies on the key that it finds. So a call that ends before its write is
// committed removes no key: neither its own, nor that of an earlier call.
func TestALockCallThatEndsInAnOutageRemovesNoKey(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--election-timeout=10000")
	leader, followers := c.Leader(), c.Followers()
	client, locks := Client(t, leader), lockpb.NewLockClient(leader.Conn())
	const holder, waiter, newcomer = 1, 2, 3
	for _, lease := range []int64{holder, waiter, newcomer} {
		_, err := pb.NewLeaseClient(leader.Conn()).LeaseGrant(within(t), &pb.LeaseGrantRequest{ID: lease, TTL: 1000})
		Must(t, err)
	}
	_, err := locks.Lock(within(t), &lockpb.LockRequest{Name: []byte("l"), Lease: holder})
	Must(t, err)
	_, err = client.Put(within(t), "l/2", "", clientv3.WithLease(waiter))
	Must(t, err)
	pending := func(wanted string) {
		Eventually(t, ReadyLimit, wanted+" pending writes", func() error {
			_, page := Page(t, leader.ClientURL+"/metrics")
			if found := Samples(page)["etcd_server_proposals_pending"]; found != wanted {
				return Wanted("%s", found)
			}
			return nil
		})
	}

	// The cluster's own first writes must not count among the pending ones.
	leader.AwaitVersions()
	pending("0")
	for _, s := range followers {
		s.Pause()
	}
	for _, lease := range []int64{holder, waiter, newcomer} {
		ctx, leave := context.WithCancel(t.Context())
		left := make(chan error)
		go func() {
			_, err := locks.Lock(ctx, &lockpb.LockRequest{Name: []byte("l"), Lease: lease})
			left <- err
		}()
		pending("1")
		leave()
		if <-left == nil {
			t.Fatal("a lock is granted without a quorum")
		}
		pending("0")
	}
	for _, s := range followers {
		s.Signal(syscall.SIGCONT)
	}

	// This write follows whatever the leader has proposed for the calls.
	_, err = client.Put(within(t), "later", "")
	Must(t, err)
	reply, err := client.Get(within(t), "l/", clientv3.WithPrefix())
	Must(t, err)

	// A new leader may drop the newcomer's write. Each key and the last put have made one revision, so none is left for a deletion.
	if reply.Count < 2 || reply.Header.Revision != 1+reply.Count+1 {
		t.Errorf("the keys of the lock at revision %d: %v", reply.Header.Revision, reply.Kvs)
	}
}

// queued starts a call that waits for the lock "l", and returns when its key is in the queue.
func queued(t *testing.T, ctx context.Context, s *Server, lease int64, length int64) chan error {
	ended := make(chan error, 1)
	locks, client := lockpb.NewLockClient(s.Conn()), Client(t, s)
	go func() {
		_, err := locks.Lock(ctx, &lockpb.LockRequest{Name: []byte("l"), Lease: lease})
		ended <- err
	}()
	Eventually(t, ReadyLimit, "the key", func() error {
		if reply, err := client.Get(within(t), "l/", clientv3.WithPrefix()); err != nil || reply.Count != length {
			return Wanted("%v, %v", reply, err)
		}
		return nil
	})
	return ended
}

// A member that stops removes the keys of its waiters, except for one that has become the holder through another member.
func TestAMemberThatStopsRemovesOnlyKeysThatWait(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--election-timeout=3000")
	leader, late := c.Leader(), c.Followers()[0]
	client, locks := Client(t, leader), lockpb.NewLockClient(leader.Conn())
	const first, second, last = 1, 2, 9
	var calls []chan error
	for lease := int64(first); lease <= last; lease++ {
		_, err := pb.NewLeaseClient(leader.Conn()).LeaseGrant(within(t), &pb.LeaseGrantRequest{ID: lease, TTL: 1000})
		Must(t, err)
		calls = append(calls, queued(t, t.Context(), late, lease, lease))
	}
	Must(t, <-calls[0])

	late.Pause()
	_, err := locks.Unlock(within(t), &lockpb.UnlockRequest{Key: []byte("l/1")})
	Must(t, err)
	_, err = locks.Lock(within(t), &lockpb.LockRequest{Name: []byte("l"), Lease: second})
	Must(t, err)
	late.Signal(syscall.SIGTERM)
	late.Signal(syscall.SIGCONT)
	late.AwaitExit(ReadyLimit)

	Eventually(t, ReadyLimit, "the holder alone", func() error {
		reply, err := client.Get(within(t), "l/", clientv3.WithPrefix())
		if err != nil || reply.Count != 1 || string(reply.Kvs[0].Key) != "l/2" {
			return Wanted("%v, %v", reply, err)
		}
		return nil
	})
}
