package cluster

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Without a quorum nothing is acknowledged, and serializable reads are served, also by a member that starts then: it does not
// wait for a leader to take clients. With a quorum everything goes on.
func TestLossOfQuorum(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	if _, err := client.Put(within(t), "load/before", "v"); err != nil {
		t.Fatal(err)
	}
	alone := c.Leader()
	lost := c.Followers()
	for _, s := range lost {
		s.Kill()
		s.CloseConn()
	}
	kv := pb.NewKVClient(alone.Conn())
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	if reply, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("load/never"), Value: []byte("v")}); err == nil {
		t.Errorf("a write without a quorum was acknowledged: %v", reply)
	}
	Eventually(t, ReadyLimit, "own copy", func() error {
		_, err := kv.Range(within(t), &pb.RangeRequest{Key: []byte("load/before"), Serializable: true})
		return err
	})
	Eventually(t, ReadyLimit, "a bad health", func() error {
		if alone.Healthy() == nil {
			return errors.New("a member without a quorum says that it is healthy")
		}
		return nil
	})
	// Also after a restart, when no leader is found.
	alone.Kill()
	alone.CloseConn()
	c.Start(alone)
	Eventually(t, ReadyLimit, "own copy of a member that begins alone", func() error {
		_, err := pb.NewKVClient(alone.Conn()).Range(within(t), &pb.RangeRequest{Key: []byte("load/before"), Serializable: true})
		return err
	})
	for _, s := range lost {
		c.Start(s)
	}
	c.AwaitReady()
	if _, err := client.Put(within(t), "load/again", "v"); err != nil {
		t.Error(err)
	}
	equal(t, c)
}

// Followers learn one message late what is committed, and a crash of all members may take that from the leader, too. So members
// write the commit index down within two heartbeats. A member that starts alone and cannot tell whether a change of rights is
// committed serves no client: it might show what a quorum has forbidden.
func TestAMemberAloneGuardsRights(t *testing.T) {
	t.Parallel()
	c := start(t)
	if _, err := Client(t, c.Members...).Put(within(t), "a/secret", "v"); err != nil {
		t.Fatal(err)
	}
	users(t, c.Members[0])
	for _, s := range c.Members {
		s.Kill()
	}
	for _, s := range c.Members {
		s.CloseConn()
		c.Start(s)
		Eventually(t, ReadyLimit, "a decision about clients", func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			reply, err := pb.NewKVClient(s.Conn()).Range(ctx, &pb.RangeRequest{Key: []byte("a/secret"), Serializable: true})
			if err == nil {
				t.Fatalf("without a user's name: %v", reply)
			}
			isRefused := strings.Contains(err.Error(), "user name is empty")
			if isRefused || strings.Contains(s.LogText(), "no client is served before most members run") {
				return nil
			}
			return err
		})
		s.Kill()
	}
	for _, s := range c.Members {
		s.CloseConn()
		c.Start(s)
	}
	c.AwaitReady()
	if reply, err := as(t, "a", password, c.Members...).Get(within(t), "a/secret"); err != nil || reply.Count != 1 {
		t.Errorf("who may read: %v, %v", reply, err)
	}
}

// A write that failed because there was no leader must not happen when there is one again, as at etcd. The call and its command
// end together.
func TestWritesGivenUpWithoutALeader(t *testing.T) {
	t.Parallel()
	c := start(t)
	alone := c.Followers()[0]
	for _, s := range c.Members {
		if s != alone {
			s.Kill()
			s.CloseConn()
		}
	}
	Eventually(t, ReadyLimit, "no leader", func() error {
		if status, err := alone.Status(); err != nil || status.Leader != 0 {
			return Wanted("no leader, not %v, %v", status, err)
		}
		return nil
	})
	for number := range 5 {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		_, err := pb.NewKVClient(alone.Conn()).Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "given-up/%d", number)})
		cancel()
		if err == nil {
			t.Error("a write without a quorum was acknowledged")
		}
	}
	for _, s := range c.Members {
		if s != alone {
			c.Start(s)
		}
	}
	c.AwaitReady()
	client := Client(t, alone)
	if _, err := client.Put(within(t), "after", "v"); err != nil {
		t.Fatal(err)
	}
	if reply, err := client.Get(within(t), "given-up/", clientv3.WithPrefix()); err != nil || reply.Count != 0 {
		t.Errorf("what was given up: %v, %v", reply, err)
	}
}

// A leader that reaches no quorum stops leading, and says so to those who require a leader.
func TestALeaderWithoutAQuorumStepsDown(t *testing.T) {
	t.Parallel()
	c := start(t)
	leader, followers := c.Leader(), c.Followers()
	for _, s := range followers {
		s.Pause()
		t.Cleanup(func() { s.Signal(syscall.SIGCONT) })
	}
	Eventually(t, ReadyLimit, "the end of its lead", func() error {
		status, err := leader.Status()
		if err == nil && status.Leader != 0 {
			err = Wanted("leader %x", status.Leader)
		}
		return err
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if reply, err := pb.NewKVClient(leader.Conn()).Range(ctx, &pb.RangeRequest{Key: []byte("k")}); err == nil {
		t.Errorf("it reads %v without a quorum", reply)
	}
	if _, err := pb.NewKVClient(leader.Conn()).Range(within(t), &pb.RangeRequest{Key: []byte("k"), Serializable: true}); err != nil {
		t.Errorf("a serializable read: %v", err)
	}
	for _, s := range followers {
		s.Signal(syscall.SIGCONT)
	}
	Eventually(t, ReadyLimit, "a leader again", func() error {
		_, err := Client(t, c.Members...).Put(within(t), "k", "v")
		return err
	})
	equal(t, c)
}

func TestAWriteThatItsClientGivesUpCountsAsFailed(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--election-timeout=10000")
	leader := c.Leader()
	failed := func() string {
		_, page := Page(t, leader.ClientURL+"/metrics")
		return regexp.MustCompile(`(?m)^etcd_server_proposals_failed_total .*$`).FindString(page)
	}
	client := Client(t, leader)
	_, err := client.Put(within(t), "k", "v")
	Must(t, err)
	before := failed()
	for _, s := range c.Followers() {
		s.Pause()
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := client.Put(ctx, "k", "v"); err == nil {
		t.Fatal("a write succeeds without a quorum")
	}
	Eventually(t, ReadyLimit, "the count", func() error {
		if now := failed(); now == before {
			return Wanted("%s", now)
		}
		return nil
	})
}
