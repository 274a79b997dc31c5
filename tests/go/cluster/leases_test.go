package cluster

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A lease that is kept survives the leader; one that is not kept ends under the next leader too.
func TestLeaseThroughLossOfLeader(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	kept, err := client.Grant(within(t), SessionSeconds)
	Must(t, err)
	_, err = client.Put(within(t), "kept", "v", clientv3.WithLease(kept.ID))
	Must(t, err)
	alive, err := client.KeepAlive(t.Context(), kept.ID)
	if err != nil {
		t.Fatal(err)
	}
	_, due := PutExpiring(t, client, 5, "v", "left")
	<-alive

	leader := c.Leader()
	leader.Kill()
	leader.CloseConn()
	for range len(alive) {
		<-alive
	}
	survivors := Client(t, c.Followers()...)
	Eventually(t, ReadyLimit, "the end of the lease that nobody keeps", func() error {
		reply, err := survivors.Get(within(t), "left")
		if err == nil && len(reply.Kvs) > 0 {
			err = Wanted("%v is there %s after its time", reply.Kvs, time.Since(due))
		}
		return err
	})
	if early := time.Until(due); early > 0 {
		t.Errorf("the lease ended %s early", early)
	}

	// The client closes the channel when a TTL passes without a renewal.
	for range SessionRenewals {
		if <-alive == nil {
			t.Fatal("the next leader does not renew the lease")
		}
	}
	reply, err := survivors.Get(within(t), "kept")
	if err != nil || len(reply.Kvs) != 1 {
		t.Errorf("the kept lease's key: %v, %v", reply, err)
	}
}

// No client can renew a lease while there is no quorum, so that time does not count. Otherwise all locks and registrations
// would end at once after a long outage.
func TestLeasesOutliveAnOutage(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	OnShortLease(t, 6, func(lease *ShortLease) error {
		followers := c.Followers()
		lease.Since = time.Now()
		granted, err := client.Grant(within(t), lease.Seconds)
		Must(t, err)
		if _, err := client.Put(within(t), "service", "up", clientv3.WithLease(granted.ID)); err != nil {
			return err
		}

		for _, s := range followers {
			s.Pause()
			t.Cleanup(func() { s.Signal(syscall.SIGCONT) })
		}
		// The outage itself is the fault, and must be longer than the lease.
		outage := lease.TTL() + 2*time.Second
		<-time.After(outage)
		lease.Since = lease.Since.Add(outage)
		for _, s := range followers {
			s.Signal(syscall.SIGCONT)
		}

		var found *clientv3.GetResponse
		Eventually(t, ReadyLimit, "a quorum", func() error {
			found, err = client.Get(within(t), "service")
			return err
		})
		if len(found.Kvs) != 1 {
			return fmt.Errorf("the key is gone with the outage: %w", rpctypes.ErrLeaseNotFound)
		}
		return lease.Renew(within(t), client, granted.ID)
	})
	Eventually(t, ReadyLimit, "the end of a lease that nobody renews", func() error {
		found, err := client.Get(within(t), "service")
		if err == nil && len(found.Kvs) != 0 {
			err = Wanted("%v", found.Kvs)
		}
		return err
	})
}

// A follower that starts again has no memory of deadlines. Neither its answer nor its later leadership prolongs a lease.
func TestARestartedMemberKnowsTheTimeOfLeases(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd gives every lease its whole TTL at an election")
	}
	c := StartCluster(t, Programs(t).Server, 3)
	client := Client(t, c.Leader())
	granted, err := client.Grant(within(t), 100)
	Must(t, err)
	left := func(s *Server) int64 {
		t.Helper()
		reply, err := Client(t, s).TimeToLive(within(t), granted.ID)
		Must(t, err)
		return reply.TTL
	}
	Eventually(t, ReadyLimit, "some of the lease's time", func() error {
		if reply, err := client.TimeToLive(within(t), granted.ID); err != nil || reply.TTL > 95 {
			return Wanted("%v, %v", reply, err)
		}
		return nil
	})

	follower := c.Followers()[0]
	stopInOrder(follower)
	c.Start(follower)
	follower.AwaitReady()
	// The other follower is down, so the leader's reply proves that this one has the deadlines.
	for _, s := range c.Followers() {
		if s != follower {
			stopInOrder(s)
		}
	}
	asFollower := left(follower)
	lead(t, c, follower)
	if asLeader := left(follower); asFollower > 96 || asLeader > 97 {
		t.Errorf("95 s were left; the member says %d s as a follower, and %d s as the leader", asFollower, asLeader)
	}
}
