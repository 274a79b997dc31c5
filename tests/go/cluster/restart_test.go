package cluster

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// lead makes a member the leader.
func lead(t *testing.T, c *Cluster, s *Server) {
	t.Helper()
	Eventually(t, ReadyLimit, "the leadership of "+s.Name, func() error {
		status, err := s.Status()
		if err == nil {
			_, err = Client(t, c.Leader()).MoveLeader(within(t), status.Header.MemberId)
		}
		return err
	})
}

func stopInOrder(s *Server) {
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	s.CloseConn()
}

// In the middle of a rolling change of --max-request-bytes, one member accepts what the others would refuse from a client.
func TestMembersTakeWhatAnyMemberAccepts(t *testing.T) {
	t.Parallel()
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		if s.Name == "m0" {
			s.AddFlags("--max-request-bytes=10485760")
		}
	})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{c.Members[0].ClientURL}, MaxCallSendMsgSize: 10 << 20})
	Must(t, err)
	defer client.Close()

	for _, leader := range c.Members[:2] {
		lead(t, c, leader)
		_, err = client.Put(within(t), "large", strings.Repeat("v", 9_000_000))
		Must(t, err)
	}
	c.Equal()
}

// The leader has heard from later processes of the member than the copy knows of.
func TestAMemberServesFromAnOlderCopyOfItsFolder(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	first, second, copied := c.Members[0], c.Members[1], c.Members[2]
	writes := func() {
		t.Helper()
		c.Start(copied)
		copied.AwaitReady()
		_, err := Client(t, copied).Put(within(t), "k", "v")
		Must(t, err)
		stopInOrder(copied)
	}

	lead(t, c, first)
	stopInOrder(copied)
	Must(t, os.CopyFS(copied.DataDir+".copy", os.DirFS(copied.DataDir)))
	writes()
	writes()

	// A new term makes the leader forget how much of the log the member had.
	lead(t, c, second)
	lead(t, c, first)
	Must(t, os.RemoveAll(copied.DataDir))
	Must(t, os.Rename(copied.DataDir+".copy", copied.DataDir))
	writes()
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

// Its vote is of no use once the others have applied the removal, however long an election timeout is.
func TestARemovedMemberEndsSoon(t *testing.T) {
	t.Parallel()
	c := start(t, fmt.Sprint("--election-timeout=", longestElection.Milliseconds()), "--strict-reconfig-check=false")
	removed := c.Followers()[0]
	status, err := removed.Status()
	Must(t, err)
	_, err = Client(t, c.Leader()).MemberRemove(within(t), status.Header.MemberId)
	Must(t, err)
	removed.AwaitExit(longestElection * 4 / 5)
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
