package cluster

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// initial is what the members name as --initial-cluster.
func initial(members ...*Server) string {
	var parts []string
	for _, s := range members {
		parts = append(parts, s.Name+"="+s.PeerURL)
	}
	return strings.Join(parts, ",")
}

// join adds a member through one that runs, and starts it.
func join(t *testing.T, c *Cluster, through *Server, name string) *Server {
	t.Helper()
	s := NewServer(t, Programs(t).Server, name)
	client := Client(t, through)
	Eventually(t, ReadyLimit, "the addition of "+name, func() error {
		_, err := client.MemberAdd(within(t), []string{s.PeerURL})
		return err
	})
	c.Members = append(c.Members, s)
	s.Start(initial(c.Members...), "existing")
	s.AwaitReady()
	return s
}

// leave removes a member through another one and waits for its end. Its clients must turn to those who stay.
func leave(t *testing.T, c *Cluster, through, s *Server) {
	t.Helper()
	status, err := s.Status()
	if err != nil {
		t.Fatal(err)
	}
	client := Client(t, through)
	Eventually(t, ReadyLimit, "the removal of "+s.Name, func() error {
		_, err := client.MemberRemove(within(t), status.Header.MemberId)
		if err == rpctypes.ErrMemberNotFound {
			return nil // an earlier try was not heard of
		}
		return err
	})
	Eventually(t, ReadyLimit, "a put of somebody who names the removed member first", func() error {
		_, err := Client(t, s, through).Put(within(t), "left", s.Name)
		return err
	})
	if code := s.AwaitExit(ReadyLimit); code != 0 {
		t.Errorf("%s ended with %d", s.Name, code)
	}
	if !s.Logs("the member has been permanently removed from the cluster") {
		t.Errorf("%s does not say why it ended", s.Name)
	}
	var rest []*Server
	for _, member := range c.Members {
		if member != s {
			rest = append(rest, member)
		}
	}
	c.Members = rest
}

// A cluster grows from one member to five and shrinks to one again, under load, and keeps everything. A removed member ends the
// connections of its clients first, so that they do not wait for errors.
func TestGrowAndShrink(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	first := c.Members[0]
	writing := startLoad(t, Client(t, first), 4)
	writing.goesOn(t, "the start", 50)
	for n := 1; n < 5; n++ {
		join(t, c, c.Members[n/2], fmt.Sprint("m", n))
		writing.goesOn(t, fmt.Sprint("member ", n), 50)
	}
	equal(t, c)
	for len(c.Members) > 1 {
		leave(t, c, first, c.Members[len(c.Members)-1])
		writing.goesOn(t, fmt.Sprint("shrinking to ", len(c.Members)), 50)
	}
	writing.end()
	holdsAll(t, first, writing.writes)
}

// The peer that a new member asks first has missed the addition. It cannot catch up, because a quorum needs the new member.
func TestJoiningBesideAMemberThatMissedTheAddition(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--strict-reconfig-check=false")
	slices.SortFunc(c.Members, func(one, other *Server) int { return strings.Compare(one.PeerURL, other.PeerURL) })
	lagging, rest := c.Members[0], ClusterOf(t, c.Members[1:]...)
	lagging.Kill()
	rest.AwaitReady()

	current, dead := rest.Leader(), rest.Followers()[0]
	added := NewServer(t, Programs(t).Server, "m9")
	_, err := Client(t, current).MemberAdd(within(t), []string{added.PeerURL})
	Must(t, err)
	dead.Kill()
	Eventually(t, ReadyLimit, "the loss of the leader", func() error {
		if status, err := current.Status(); err != nil || status.Leader != 0 {
			return Wanted("%v, %v", status, err)
		}
		return nil
	})

	c.Start(lagging)
	Eventually(t, ReadyLimit, "the outdated member list", func() error {
		list, err := Client(t, lagging).MemberList(within(t), clientv3.WithSerializable())
		if err != nil || len(list.Members) != 3 {
			return Wanted("%v, %v", list, err)
		}
		return nil
	})

	added.Start(initial(append(c.Members, added)...), "existing")
	added.AwaitReady()
}

// A member that joins with wrong settings names them and ends. A voter that lost its data is refused with
// --initial-cluster-state=existing, too: with an empty log it could help to elect a leader that lacks an acknowledged write.
func TestJoiningWithWrongSettings(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	first := c.Members[0]
	for _, wrong := range []struct {
		what, said string
		cluster    func(s *Server) string
	}{
		{"not added", "member count is unequal", func(s *Server) string { return initial(first, s) }},
		{"only itself", "cannot fetch cluster info from peer urls", func(s *Server) string { return initial(s) }},
		{"without itself", `couldn't find local name \"stray\" in the initial cluster configuration`, func(*Server) string { return initial(first) }},
	} {
		s := NewServer(t, Programs(t).Server, "stray")
		s.Start(wrong.cluster(s), "existing")
		if code := s.AwaitExit(ReadyLimit); code != 1 {
			t.Errorf("%s: ended with %d", wrong.what, code)
		}
		if !s.Logs(wrong.said) {
			t.Errorf("%s: says nothing of %q:\n%s", wrong.what, wrong.said, s.LogText())
		}
	}
	// A member that lost its data must not begin anew.
	three := start(t)
	lost := three.Followers()[0]
	lost.Kill()
	if err := os.RemoveAll(lost.DataDir); err != nil {
		t.Fatal(err)
	}
	for _, state := range []string{"new", "existing"} {
		lost.Start(initial(three.Members...), state)
		if code := lost.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(lost.LogText(), "has already been bootstrapped") {
			t.Errorf("a member that lost its data ended with %d, started with the state %s:\n%s", code, state, lost.LogText())
		}
	}
}

// A voter that was added, and is started as if it made a new cluster, says what to change and leaves no folder.
func TestAnAddedMemberStartedAsNew(t *testing.T) {
	t.Parallel()
	first := Single(t, Programs(t).Server)
	added := NewServer(t, Programs(t).Server, "m9")
	if _, err := Client(t, first).MemberAdd(within(t), []string{added.PeerURL}); err != nil {
		t.Fatal(err)
	}
	added.Start(initial(first, added), "new")
	if code := added.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(added.LogText(), "waits for this member") {
		t.Errorf("ended with %d: %s", code, added.LogText())
	}
	added.Start(initial(first, added), "existing")
	added.AwaitReady()
}

// A learner joins all the same, under its new id: a pod keeps the flags of its first start.
func TestAMemberAddedAgainStartedAsNew(t *testing.T) {
	t.Parallel()
	c := start(t)
	everybody := initial(c.Members...)
	out := c.Followers()[0]
	leave(t, c, c.Leader(), out)
	out.CloseConn()
	Must(t, os.RemoveAll(out.DataDir))
	if _, err := Client(t, c.Members...).MemberAddAsLearner(within(t), []string{out.PeerURL}); err != nil {
		t.Fatal(err)
	}
	again := NewServer(t, Programs(t).Server, out.Name)
	again.DataDir, again.PeerURL = out.DataDir, out.PeerURL
	again.Start(everybody, "new")
	again.AwaitReady()
}
