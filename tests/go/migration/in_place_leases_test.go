package migration

import (
	"context"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// renewUntilRefused renews a lease at one member, and returns the time at which it sent the last renewal that was confirmed.
func renewUntilRefused(ctx context.Context, client *clientv3.Client, lease clientv3.LeaseID) (renewed time.Time) {
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(clientv3.WithRequireLeader(ctx))
	if err != nil {
		return renewed
	}

	for pace := time.Tick(20 * time.Millisecond); ; <-pace {
		sent := time.Now()
		if stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease)}) != nil {
			return renewed
		}
		if reply, err := stream.Recv(); err != nil || reply.TTL <= 0 {
			return renewed
		}
		renewed = sent
	}
}

// checkLeaseInTakeover leaves etcd's leader running, which confirms renewals until it notices that its quorum is gone. A long election
// timeout lets the takeover finish first.
func checkLeaseInTakeover(t *testing.T, etcd string, afterwards func(c *Cluster, changed []*Server)) {
	c := StartCluster(t, etcd, 3, "--election-timeout=3000")
	old, followers := Client(t, c.Leader()), c.Followers()
	waits(t, c, followers[0])

	ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
	defer cancel()
	lease, err := old.Grant(ctx, 5)
	Must(t, err)
	renewed := make(chan time.Time, 1)
	go func() { renewed <- renewUntilRefused(ctx, old, lease.ID) }()
	put, err := old.Put(ctx, "holder", "", clientv3.WithLease(lease.ID))
	Must(t, err)

	c.Change(followers[1], syscall.SIGKILL, Programs(t).Server)
	afterwards(c, followers)
	followers[1].AwaitReady()
	expiry := <-Client(t, followers[1]).Watch(ctx, "holder", clientv3.WithRev(put.Header.Revision+1))
	gone := time.Now()
	cancel()

	last := <-renewed
	if len(expiry.Events) == 0 || last.IsZero() {
		t.Fatalf("the lease was renewed at %v, and its watch ended with %v", last, expiry)
	}
	if lived, ttl := gone.Sub(last), time.Duration(lease.TTL)*time.Second; lived < ttl {
		t.Errorf("a lease of %s expired %s after its last renewal", ttl, lived)
	}
}

func TestATakeoverKeepsALeaseThatEtcdStillRenews(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, etcd string) { checkLeaseInTakeover(t, etcd, func(*Cluster, []*Server) {}) })
}

func TestARestartAfterATakeoverKeepsALeaseThatEtcdStillRenews(t *testing.T) {
	t.Parallel()
	checkLeaseInTakeover(t, Programs(t).Peer, func(c *Cluster, changed []*Server) {
		ClusterOf(t, changed...).AwaitReady()
		change(t, c, changed...)
	})
}

// etcd's leader may have confirmed a renewal that no log has, so a lease's checkpoint proves nothing in a cluster of several voters.
func TestACheckpointedLeaseOfSeveralVotersGetsItsFullTTL(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Peer, 3, quickElections...)
	grant(t, c.Members[0], 7, 5_000)
	c.Equal()
	for _, s := range append(c.Followers(), c.Leader()) {
		Stop(s)
		checkpointLease(t, dataFile(s), 7, 1_000)
	}

	imported := NewServer(t, Programs(t).Server, "imported")
	Succeed(t, "", Programs(t).Utility, append([]string{"import", c.Members[0].DataDir}, RestoreFlags(imported)...)...)
	change(t, c, c.Members...)
	c.AwaitReady()
	for _, s := range []*Server{c.Members[0], Begun(imported)} {
		client, ctx := Connect(t, s)
		lease, err := client.TimeToLive(ctx, 7)
		Must(t, err)
		if lease.TTL < 4_000 {
			t.Errorf("%s: the lease has %d of %d s left", s.Name, lease.TTL, lease.GrantedTTL)
		}
	}
}
