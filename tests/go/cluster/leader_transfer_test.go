package cluster

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// A leader that is asked to end hands over first: no election timeout is waited for. The relays take connections when it is
// gone, so that nothing else tells the others to elect.
func TestHandOver(t *testing.T) {
	t.Parallel()
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		behindRelay(t, s)
		s.AddFlags(fmt.Sprint("--election-timeout=", longestElection.Milliseconds()))
	})
	client := Client(t, c.Members...)
	if _, err := client.Put(within(t), "load/before", "v"); err != nil {
		t.Fatal(err)
	}
	leader := c.Leader()
	follower := c.Followers()[0]
	before, err := follower.Status()
	if err != nil {
		t.Fatal(err)
	}
	asked := time.Now()
	leader.Signal(syscall.SIGTERM)
	var after *pb.StatusResponse
	Eventually(t, longestElection*4/5, "another leader", func() error {
		if after, err = follower.Status(); err != nil {
			return err
		}
		if after.Leader == before.Leader || after.Leader == 0 {
			return Wanted("leader %x", after.Leader)
		}
		return nil
	})
	handed := time.Since(asked)
	if after.RaftTerm != before.RaftTerm+1 {
		t.Errorf("term %d came after %d", after.RaftTerm, before.RaftTerm)
	}
	leader.AwaitExit(longestElection*4/5 - time.Since(asked))
	t.Logf("another leader after %s, gone after %s", handed, time.Since(asked))
	if _, err := Client(t, c.Followers()...).Put(within(t), "load/after", "v"); err != nil {
		t.Error(err)
	}
	leader.CloseConn()
	c.Start(leader)
	c.AwaitReady()
	equal(t, c)
}

// The leader goes where it is sent.
func TestMoveLeader(t *testing.T) {
	t.Parallel()
	// It goes nowhere else meanwhile.
	c := start(t, "--election-timeout=10000")
	leader, target := c.Leader(), c.Followers()[1]
	status, err := target.Status()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Client(t, leader).MoveLeader(within(t), status.Header.MemberId); err != nil {
		t.Fatal(err)
	}
	Eventually(t, ReadyLimit, "the move", func() error {
		if got := c.Leader(); got != target {
			return Wanted("%s leads", got.Name)
		}
		return nil
	})
	if _, err := Client(t, leader).Put(within(t), "k", "v"); err != nil {
		t.Error(err)
	}
}

func TestTheLeadSettlesOnTheHighestPriorityUntilAnOperatorMovesIt(t *testing.T) {
	a := newAutomatic(t, 3, "--election-timeout=500")
	preferred, second := a.Members[2], a.Members[1]
	preferred.AddFlags("--quorate-leader-priority=2")
	a.Members[0].AddFlags("--quorate-leader-priority=-1")
	a.found()
	awaitLeader := func(wanted *Server) {
		t.Helper()
		Eventually(t, 2*ReadyLimit, wanted.Name+" to lead", func() error {
			if status, err := wanted.Status(); err != nil || status.Leader != status.Header.MemberId {
				return Wanted("%v, %v", status, err)
			}
			return nil
		})
	}

	awaitLeader(preferred)
	preferred.Kill()
	awaitLeader(second)
	a.start(preferred)
	awaitLeader(preferred)

	if said, code := control(t, preferred, "move-leader", hex(t, second)); code != 0 {
		t.Fatal(said)
	}
	awaitLeader(second)
}
