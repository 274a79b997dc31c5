package budgets

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	. "quorate/tests/harness"
)

// The waiters share the holder's connection, as behind a proxy, and are added until the smallest budget refuses them.
func TestWaitersLeaveRoomForTheUnlock(t *testing.T) {
	t.Parallel()
	s := OursAlone(t, budgetFlag(1), "--unsafe-no-fsync")
	locks, name := v3lockpb.NewLockClient(s.Server.Conn()), []byte("lock")
	other := Client(t, s.Server)
	lease := func() int64 {
		granted, err := pb.NewLeaseClient(other.ActiveConnection()).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
		Must(t, err)
		return granted.ID
	}
	held, err := locks.Lock(t.Context(), &v3lockpb.LockRequest{Name: name, Lease: lease()})
	Must(t, err)

	waiting, ended := &v3lockpb.LockRequest{Name: name, Lease: lease()}, make(chan error, 10_000)
	for started := 0; len(ended) < 100; started++ {
		if started == cap(ended) {
			t.Fatal("no waiter is refused")
		}
		go func() {
			_, err := locks.Lock(t.Context(), waiting)
			ended <- err
		}()
		// A write keeps this loop from running far ahead of the server.
		if started%10 == 0 {
			lease()
		}
	}
	if err := <-ended; !strings.Contains(err.Error(), "too many requests") {
		t.Fatalf("a waiter ends with %v", err)
	}

	_, err = locks.Unlock(t.Context(), &v3lockpb.UnlockRequest{Key: held.Key})
	Must(t, err)
}
