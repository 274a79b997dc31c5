package cluster

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// The member that stays may drop the other before that has heard of the commit. It is a race, so several clusters try it.
func TestOneOfTwoMembersRemovesItself(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd may stop before it answers")
	}
	t.Parallel()
	for round := range 10 {
		c := StartCluster(t, Programs(t).Server, 2, "--strict-reconfig-check=false")
		leaves := c.Members[round%2]
		status, err := leaves.Status()
		Must(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		reply, err := pb.NewClusterClient(leaves.Conn()).MemberRemove(ctx, &pb.MemberRemoveRequest{ID: status.Header.MemberId})
		cancel()
		if err != nil || len(reply.Members) != 1 || reply.Members[0].ID == status.Header.MemberId {
			t.Fatalf("round %d: %v, %v", round, reply, err)
		}
		for _, s := range c.Members {
			s.Kill()
		}
	}
}

// A leader that is removed hands over; once out, it does not come back.
func TestRemovedLeaderStaysOut(t *testing.T) {
	t.Parallel()
	c := start(t)
	leader := c.Leader()
	other := c.Followers()[0]
	leave(t, c, other, leader)
	leader.Start(initial(append(c.Members, leader)...), "existing")
	if code := leader.AwaitExit(ReadyLimit); code != 0 {
		t.Errorf("the removed leader ended with %d when it was started again", code)
	}
	if _, err := Client(t, other).Put(within(t), "k", "v"); err != nil {
		t.Error(err)
	}
}

// A removed member runs on while the others may need its vote. Its clients do not wait for its end.
func TestClientsLeaveARemovedMemberThatStillVotes(t *testing.T) {
	t.Parallel()
	t.Run("Follower", func(t *testing.T) { clientsLeaveARemovedMember(t, false) })
	t.Run("Leader", func(t *testing.T) { clientsLeaveARemovedMember(t, true) })
}

func clientsLeaveARemovedMember(t *testing.T, isLeader bool) {
	// The paused voter cannot confirm the removal, so the removed member stays for three election timeouts: nine seconds.
	c := start(t, "--election-timeout=3000", "--strict-reconfig-check=false")
	staying, followers := c.Leader(), c.Followers()
	removed, paused := followers[0], followers[1]
	if isLeader {
		removed, staying = staying, removed
	}
	status, err := removed.Status()
	if err != nil {
		t.Fatal(err)
	}
	id, client := status.Header.MemberId, Client(t, removed, staying)

	paused.Pause()
	defer paused.Kill()
	// A leader hands over to the voter that has applied the most, which must not be the paused one. The first read waits
	// until the other voter has applied the write, and the second makes a leader ask for its report.
	_, err = Client(t, staying).Put(within(t), "k", "v")
	Must(t, err)
	for _, s := range []*Server{staying, removed} {
		_, err = Client(t, s).Get(within(t), "k")
		Must(t, err)
	}
	if _, err := Client(t, staying).MemberRemove(within(t), id); err != nil {
		t.Fatal(err)
	}

	// The client asks its endpoints in turn, so a single answer could come from the right one by chance.
	Eventually(t, ReadyLimit, "ten answers in a row from the member that stays", func() error {
		for range 10 {
			reply, err := client.Get(within(t), "k", clientv3.WithSerializable())
			if err != nil {
				return err
			}
			if reply.Header.MemberId == id {
				return Wanted("the removed member %x answers", id)
			}
		}
		return nil
	})
	if removed.Ended() {
		t.Error("the removed member's clients waited for its end")
	}
}

// A member that was removed stays out and says why, whatever it is started with; wrong settings are named.
func TestARemovedMemberCannotComeBack(t *testing.T) {
	t.Parallel()
	const removed = "the member has been permanently removed from the cluster"
	// No load makes the members elect; whoever comes back has the usual timeout.
	c := start(t, "--election-timeout=4000")
	everybody := initial(c.Members...)
	out := c.Followers()[0]
	leave(t, c, c.Leader(), out)
	out.CloseConn()
	survivors := initial(c.Members...)
	writing := startLoad(t, Client(t, c.Members...), 2)
	term, err := c.Members[0].Status()
	if err != nil {
		t.Fatal(err)
	}
	for _, try := range []struct {
		what, cluster, state, token, said string
		wiped                             bool
		code                              int
	}{
		{"with its folder", everybody, "existing", "tests", removed, false, 0},
		{"with its folder, as at first", everybody, "new", "tests", removed, false, 0},
		{"wiped, as at first", everybody, "new", "tests", removed, true, 1},
		{"wiped, to join", everybody, "existing", "tests", "member count is unequal", true, 1},
		{"wiped, to join without itself", survivors, "existing", "tests", "couldn't find local name", true, 1},
		{"wiped, with another token", everybody, "new", "other", "cluster ID mismatch", true, 1},
	} {
		if try.wiped {
			if err := os.RemoveAll(out.DataDir); err != nil {
				t.Fatal(err)
			}
		}
		again := NewServer(t, Programs(t).Server, out.Name, "--initial-cluster-token", try.token)
		again.DataDir, again.PeerURL = out.DataDir, out.PeerURL
		again.Start(try.cluster, try.state)
		if code := again.AwaitExit(ReadyLimit); code != try.code || !strings.Contains(again.LogText(), try.said) {
			t.Errorf("%s: ended with %d instead of %d, or says nothing of %q:\n%s", try.what, code, try.code, try.said, again.LogText())
		}
		if _, err := os.Stat(out.DataDir + "/member/begun"); try.wiped && err == nil {
			t.Errorf("%s: has begun a log, with which it could vote under its old ID", try.what)
		}
		again.Kill()
	}
	writing.goesOn(t, "all of it", 50)
	writing.end()
	if after, err := c.Members[0].Status(); err != nil || after.RaftTerm != term.RaftTerm {
		t.Errorf("the removed member disturbed the others: %v, %v after %v", err, after, term)
	}
	// Of two members one keeps its data: the other's token is told where the URLs are equal.
	lost := c.Followers()[0]
	lost.Kill()
	if err := os.RemoveAll(lost.DataDir); err != nil {
		t.Fatal(err)
	}
	again := NewServer(t, Programs(t).Server, lost.Name, "--initial-cluster-token", "other")
	again.DataDir, again.PeerURL = lost.DataDir, lost.PeerURL
	again.Start(survivors, "new")
	Eventually(t, ReadyLimit, "word of the other token", func() error {
		if !strings.Contains(again.LogText(), "another cluster runs at these addresses") {
			return Wanted("%s", again.LogText())
		}
		return nil
	})
	if again.Healthy() == nil {
		t.Error("a member with another token serves")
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

func TestKeepRemovesOnlyTheMembersThatItMay(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	first := a.Members[0]
	removes := func(names string, voters ...string) {
		t.Helper()
		if text, code := control(t, first, "member", "keep", "m0", "--remove-only="+names); code != 0 {
			t.Fatalf("%q: %d %s", names, code, text)
		}
		a.awaitVoters(first, voters...)
	}
	removes("", "m0", "m1", "m2")
	removes("m0,m2,m7", "m0", "m1")
	removes("m2", "m0", "m1")
}

func TestKeepingAMemberThatHangsIsRefused(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	leader, hung := a.Leader(), a.Followers()[0]
	hung.Pause()
	if text, code := control(t, leader, "member", "keep", leader.Name, hung.Name); code == 0 || !strings.Contains(text, "no quorum") {
		t.Errorf("%d %s", code, text)
	}
	if text, code := control(t, leader, "member", "keep", leader.Name); code != 0 {
		t.Errorf("%d %s", code, text)
	}
	a.awaitVoters(leader, leader.Name)
}
