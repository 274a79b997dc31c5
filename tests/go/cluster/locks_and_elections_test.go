package cluster

import (
	"context"
	"sync"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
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

	// The cluster's own writes must not count among the pending ones.
	leader.AwaitVersions()
	leader.AwaitTimeMark()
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

// persist asks until it is done: the client reports what the loss of a leader does to a call, asking again is its
// user's part.
func persist(t *testing.T, what string, ask func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	err := Within(ReadyLimit, func() error { return ask(ctx) })
	if err != nil {
		t.Errorf("no %s: %v", what, err)
	}
	return err == nil
}

// A lock is held by one at a time, through the loss of the leader too.
func TestMutex(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	var group sync.WaitGroup
	var lock sync.Mutex
	holders, total, most := 0, 0, 0
	const workers, rounds = 4, 5
	for range workers {
		group.Go(func() {
			session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
			if err != nil {
				t.Error(err)
				return
			}
			defer session.Close()
			mutex := concurrency.NewMutex(session, "mutex")
			for range rounds {
				if !persist(t, "lock", mutex.Lock) {
					return
				}
				lock.Lock()
				holders++
				total++
				most = max(most, holders)
				kill := total == workers*rounds/2
				lock.Unlock()
				if kill {
					leader := c.Leader()
					leader.Kill()
					leader.CloseConn()
					c.Start(leader)
				}
				lock.Lock()
				holders--
				lock.Unlock()
				if !persist(t, "unlock", mutex.Unlock) {
					return
				}
			}
		})
	}
	group.Wait()
	if total != workers*rounds || most != 1 {
		t.Errorf("%d of %d times locked, up to %d at once", total, workers*rounds, most)
	}
}

// When the elected one's lease ends, the next is elected, and observers see both.
func TestElection(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	first, err := concurrency.NewSession(client, concurrency.WithTTL(600))
	if err != nil {
		t.Fatal(err)
	}
	second, err := concurrency.NewSession(client, concurrency.WithTTL(600))
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	one, other := concurrency.NewElection(first, "election"), concurrency.NewElection(second, "election")
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	if err := one.Campaign(ctx, "one"); err != nil {
		t.Fatal(err)
	}
	observed := other.Observe(ctx)
	see := func(value string) {
		t.Helper()
		select {
		case reply := <-observed:
			if len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != value {
				t.Fatalf("wanted %q, observed %v", value, reply.Kvs)
			}
		case <-ctx.Done():
			t.Fatalf("%q was never observed", value)
		}
	}
	see("one")
	if err := one.Proclaim(ctx, "one again"); err != nil {
		t.Fatal(err)
	}
	see("one again")
	elected := make(chan error, 1)
	go func() { elected <- other.Campaign(ctx, "other") }()
	// The leader's key moves to a lease that runs out by itself.
	PutExpiring(t, client, 4, "one at last", one.Key())
	see("one at last")
	if err := <-elected; err != nil {
		t.Fatal(err)
	}
	see("other")
	if err := other.Resign(ctx); err != nil {
		t.Error(err)
	}
	if _, err := other.Leader(ctx); err != concurrency.ErrElectionNoLeader {
		t.Errorf("after the resignation: %v", err)
	}
}
