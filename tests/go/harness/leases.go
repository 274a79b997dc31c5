package harness

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// patientSeconds is the shortest TTL that no test calls short. A session with it survives a stall of ten seconds, and a member fails
// any write after seven.
const patientSeconds = 18

// SessionSeconds is the TTL of a session whose renewals are under test. CI watches the renewals, and only the release check needs them
// to be punctual.
var SessionSeconds = ByTier[int64](patientSeconds, 6)

// SessionRenewals is how many renewals of such a session a test awaits. In the release check they span more than its TTL.
var SessionRenewals = ByTier(1, 4)

// AwaitRenewals waits until the time that each lease has left has risen so often. It fails if one of them ends.
func AwaitRenewals(t testing.TB, client *clientv3.Client, times int, leases ...clientv3.LeaseID) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
	defer cancel()

	last, rises := map[clientv3.LeaseID]int64{}, map[clientv3.LeaseID]int{}
	Eventually(t, ReadyLimit, "renewals", func() (missing error) {
		for _, id := range leases {
			left, err := client.TimeToLive(ctx, id)
			if err != nil {
				return err
			}
			if left.TTL < 0 {
				t.Fatalf("lease %x has ended after %d renewals", id, rises[id])
			}
			if before, known := last[id]; known && left.TTL > before {
				rises[id]++
			}
			last[id] = left.TTL
			if rises[id] < times {
				missing = Wanted("%d of lease %x, got %d", times, id, rises[id])
			}
		}
		return missing
	})
}

// ShortLease is the time that the steps of OnShortLease have.
type ShortLease struct {
	// Seconds is the TTL to ask for.
	Seconds int64
	// Since is the earliest moment from which the TTL may count.
	Since time.Time
}

// TTL is Seconds as a duration.
func (l *ShortLease) TTL() time.Duration { return time.Duration(l.Seconds) * time.Second }

// Renew renews the lease once. Its TTL then counts from the request.
func (l *ShortLease) Renew(ctx context.Context, client *clientv3.Client, id clientv3.LeaseID) error {
	asked := time.Now()
	reply, err := client.KeepAliveOnce(ctx, id)
	if err != nil {
		return err
	}
	if reply.TTL != l.Seconds {
		return Wanted("a renewal for %d s, got %d", l.Seconds, reply.TTL)
	}
	l.Since = asked
	return nil
}

// OnShortLease runs steps that need a lease which is short enough to wait for its end. They return rpctypes.ErrLeaseNotFound if it has
// ended under them.
//
// That fails the test if the TTL had not passed. If it had, the product was right and the machine too slow, so CI gives the steps twice
// the TTL. Steps must therefore not rely on renewals that the product makes, whose absence would look the same: AwaitRenewals tests those.
func OnShortLease(t testing.TB, seconds int64, steps func(*ShortLease) error) {
	t.Helper()
	for ; ; seconds *= 2 {
		lease := &ShortLease{seconds, time.Now()}
		err := steps(lease)
		if err == nil {
			return
		}

		// A session gives its lease up a tenth of the TTL early.
		passed := time.Since(lease.Since)
		wasDue := errors.Is(rpctypes.Error(err), rpctypes.ErrLeaseNotFound) && passed >= lease.TTL()*9/10
		if !wasDue || ByTier(seconds >= patientSeconds, true) {
			t.Fatalf("after %s on a lease of %d s: %v", passed, seconds, err)
		}
		t.Logf("a step took %s, which is too long for a lease of %d s", passed, seconds)
	}
}

// PutExpiring writes keys in one revision, on a new lease that nobody renews. It returns the lease and the earliest moment of its end.
func PutExpiring(t testing.TB, client *clientv3.Client, seconds int64, value string, keys ...string) (id clientv3.LeaseID, due time.Time) {
	t.Helper()
	OnShortLease(t, seconds, func(lease *ShortLease) error {
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		granted, err := client.Grant(ctx, lease.Seconds)
		if err != nil {
			return err
		}
		id, due = granted.ID, lease.Since.Add(lease.TTL())

		var puts []clientv3.Op
		for _, key := range keys {
			puts = append(puts, clientv3.OpPut(key, value, clientv3.WithLease(id)))
		}
		_, err = client.Txn(ctx).Then(puts...).Commit()
		return err
	})
	return id, due
}
