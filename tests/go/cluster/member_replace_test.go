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

// changed repeats a change of members until the members are connected for long enough.
func changed(t *testing.T, through *Server, args ...string) (text string, code int) {
	t.Helper()
	Eventually(t, ReadyLimit, strings.Join(args, " "), func() error {
		text, code = control(t, through, args...)
		if strings.Contains(text, "unhealthy cluster") {
			return Wanted("%s", text)
		}
		return nil
	})
	return text, code
}

func hex(t *testing.T, s *Server) string {
	t.Helper()
	status, err := s.Status()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%x", status.Header.MemberId)
}

// learner is the only one; "" if there is none.
func learner(t *testing.T, client *clientv3.Client) string {
	t.Helper()
	list, err := client.MemberList(within(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, member := range list.Members {
		if member.IsLearner {
			return fmt.Sprintf("%x", member.ID)
		}
	}
	return ""
}

const nowhere = "http://127.0.0.1:1"

// startWhenAdded starts a member as soon as the cluster knows it, beside those that it had before.
func startWhenAdded(t *testing.T, client *clientv3.Client, s *Server, before []*Server) (started chan struct{}) {
	started = make(chan struct{})
	go func() {
		defer close(started)
		Eventually(t, ReadyLimit, "the learner", func() error {
			if list, err := client.MemberList(t.Context()); err != nil || len(list.Members) != len(before)+1 {
				return Wanted("%v, %v", list, err)
			}
			return nil
		})
		s.Start(initial(append(before, s)...), "existing")
	}()
	return started
}

// replaced replaces a member of three by a new one, with a mistyped address first, while clients write: there are three
// voters all along, and whoever is replaced stays until the new one has its vote.
func replaced(t *testing.T, c *Cluster, id string, rest []*Server, writing *load) {
	client := Client(t, rest...)
	if text, code := changed(t, rest[0], "member", "replace", id, "m9", "--peer-urls", nowhere, "--wait", "1s"); code != 1 || !strings.Contains(text, "has no vote yet: it is not running at "+nowhere) {
		t.Fatalf("a replacement by nobody ends with %d: %s", code, text)
	}
	writing.goesOn(t, "a mistyped replacement", 100)
	list, err := client.MemberList(within(t))
	if err != nil || len(list.Members) != 4 {
		t.Fatalf("the old member left before there was a new one: %v, %v", list, err)
	}
	if text, code := changed(t, rest[0], "member", "remove", learner(t, client)); code != 0 {
		t.Fatalf("%d: %s", code, text)
	}
	s := NewServer(t, Programs(t).Server, "m9")
	started := startWhenAdded(t, client, s, c.Members)
	text, code := changed(t, rest[0], "member", "replace", id, "m9", "--peer-urls", s.PeerURL, "--wait", "30s")
	<-started
	if code != 0 || !strings.Contains(text, "added as learner") || !strings.Contains(text, "removed from cluster") {
		t.Fatalf("%d: %s", code, text)
	}
	writing.goesOn(t, "the replacement", 100)
	writing.end()
	Eventually(t, ReadyLimit, "the new member's own word of it", func() error {
		if status, err := s.Status(); err != nil || status.IsLearner {
			return Wanted("it learns: %v, %v", status, err)
		}
		return nil
	})
	holdsAll(t, s, writing.writes)
	c.Members = append(rest, s)
	equal(t, c)
}

func TestReplacingADeadMember(t *testing.T) {
	t.Parallel()
	c := start(t)
	dead := c.Followers()[0]
	var alive []*Server
	for _, s := range c.Members {
		if s != dead {
			alive = append(alive, s)
		}
	}
	id := hex(t, dead)
	writing := startLoad(t, Client(t, alive...), 4)
	dead.Kill()
	writing.goesOn(t, "the death", 50)
	replaced(t, c, id, alive, writing)
}

// The leader, even.
func TestReplacingALivingMember(t *testing.T) {
	t.Parallel()
	c := start(t)
	old := c.Leader()
	rest := c.Followers()
	id := hex(t, old)
	replaced(t, c, id, rest, startLoad(t, Client(t, rest...), 4))
	if code := old.AwaitExit(ReadyLimit); code != 0 || !strings.Contains(old.LogText(), "the member has been permanently removed from the cluster") {
		t.Errorf("the old member ended with %d", code)
	}
}

// voters are the names of those who vote.
func voters(t *testing.T, client *clientv3.Client) (names []string) {
	t.Helper()
	list, err := client.MemberList(within(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, member := range list.Members {
		if !member.IsLearner {
			names = append(names, member.Name)
		}
	}
	slices.Sort(names)
	return names
}

// `member replace` must not remove a voter for which no new member comes. It refuses a URL that another member already has, and
// a learner that was added to take another member's place.
func TestNobodyLeavesForAMemberThatIsNoSuccessor(t *testing.T) {
	t.Parallel()
	c := start(t)
	first, second, third := c.Members[0], c.Members[1], c.Members[2]
	client := Client(t, third)
	s := NewServer(t, Programs(t).Server, "m9")
	replace := func(old *Server, name, url string, more ...string) (string, int) {
		t.Helper()
		return changed(t, third, append([]string{"member", "replace", hex(t, old), name, "--peer-urls", url}, more...)...)
	}
	refused := func(said, text string, code int) {
		t.Helper()
		if code != 1 || !strings.Contains(text, said) || !strings.Contains(text, "Nothing was changed") {
			t.Errorf("ended with %d, wanted a refusal with %q: %s", code, said, text)
		}
		if now := voters(t, client); !slices.Equal(now, []string{"m0", "m1", "m2"}) {
			t.Fatalf("the voters are now %q", now)
		}
	}
	text, code := replace(first, "m9", second.PeerURL)
	refused("which is called m1 and not m9", text, code)
	text, code = replace(first, "m1", second.PeerURL)
	refused("is already a voting member and replaces no other", text, code)

	// The wrong member first, and then the right one.
	if text, code := replace(first, "m9", s.PeerURL, "--wait", "1ms"); code != 1 || !strings.Contains(text, "repeat this command with --resume") {
		t.Fatalf("a replacement by nobody ends with %d: %s", code, text)
	}
	text, code = replace(second, "m9", s.PeerURL)
	refused("remove it first with `member remove "+learner(t, client)+"`", text, code)
	// The same command goes on once it is said that it is the same.
	started := startWhenAdded(t, client, s, c.Members)
	text, code = replace(first, "m9", s.PeerURL, "--resume")
	<-started
	if code != 0 || !strings.Contains(text, "removed from cluster") {
		t.Fatalf("%d: %s", code, text)
	}
	if now := voters(t, client); !slices.Equal(now, []string{"m1", "m2", "m9"}) {
		t.Errorf("the voters are now %q", now)
	}
}

// The caller may claim that it resumes an earlier replacement. If that is wrong, no second member may be removed.
func TestAResumedReplacementRemovesNobodyElse(t *testing.T) {
	t.Parallel()
	c := start(t)
	first, second, third := c.Members[0], c.Members[1], c.Members[2]
	client := Client(t, third)
	s := NewServer(t, Programs(t).Server, "m9")
	if text, code := changed(t, third, "member", "replace", hex(t, first), "m9", "--peer-urls", s.PeerURL, "--wait", "1ms"); code != 1 {
		t.Fatalf("a replacement by nobody ends with %d: %s", code, text)
	}
	started := startWhenAdded(t, client, s, c.Members)
	text, code := control(t, third, "member", "replace", hex(t, second), "m9", "--peer-urls", s.PeerURL, "--resume")
	<-started
	if code != 1 || !strings.Contains(text, "which is still a member: it was added for something else") {
		t.Errorf("%d: %s", code, text)
	}
	if now := voters(t, client); !slices.Equal(now, []string{"m1", "m2", "m9"}) {
		t.Errorf("the voters are now %q", now)
	}
}

// The command knows only the endpoint of the member that it replaces, which ends. It must ask the other members for the
// outcome.
func TestTheReplacedMemberWasTheOnlyEndpoint(t *testing.T) {
	t.Parallel()
	for _, size := range []int{3, 1} {
		t.Run(fmt.Sprintf("of %d", size), func(t *testing.T) {
			c := StartCluster(t, Programs(t).Server, size)
			old := c.Members[0]
			s := NewServer(t, Programs(t).Server, "m9")
			started := startWhenAdded(t, Client(t, c.Members...), s, c.Members)
			text, code := changed(t, old, "member", "replace", hex(t, old), "m9", "--peer-urls", s.PeerURL)
			<-started
			if code != 0 || !strings.Contains(text, "removed from cluster") {
				t.Fatalf("%d: %s", code, text)
			}
		})
	}
}

// The new member takes over the address of the old one, which is the only endpoint that the command knows.
func TestASuccessorAtTheSameAddress(t *testing.T) {
	t.Parallel()
	c := start(t)
	old, rest := c.Members[0], c.Members[1:]
	s := NewServer(t, Programs(t).Server, "m9")
	s.PeerURL = old.PeerURL
	id, started := hex(t, old), make(chan struct{})
	client := Client(t, rest...)
	go func() {
		defer close(started)
		old.AwaitExit(ReadyLimit)
		Eventually(t, ReadyLimit, "the learner", func() error {
			if list, err := client.MemberList(t.Context()); err != nil || len(list.Members) != 3 {
				return Wanted("%v, %v", list, err)
			}
			return nil
		})
		s.Start(initial(append(rest, s)...), "existing")
	}()
	text, code := changed(t, old, "member", "replace", id, "m9", "--peer-urls", s.PeerURL)
	<-started
	if code != 0 || !strings.Contains(text, "removed from cluster") || !strings.Contains(text, "added as learner") {
		t.Fatalf("%d: %s", code, text)
	}
	if now := voters(t, client); !slices.Equal(now, []string{"m1", "m2", "m9"}) {
		t.Errorf("the voters are now %q", now)
	}
}

// A member is replaced: removed, its process ends by itself, its place is taken by a learner that is promoted.
func TestReplacementOfAMember(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	var writes []acknowledged
	for n := range 300 {
		key := fmt.Sprint("load/", n)
		reply, err := client.Put(within(t), key, "v")
		if err != nil {
			t.Fatal(err)
		}
		writes = append(writes, acknowledged{key, "v", reply.Header.Revision})
	}
	old := c.Followers()[0]
	status, err := old.Status()
	if err != nil {
		t.Fatal(err)
	}
	rest := Client(t, c.Leader())
	Eventually(t, ReadyLimit, "the removal", func() error {
		_, err := rest.MemberRemove(within(t), status.Header.MemberId)
		if err == rpctypes.ErrMemberNotFound {
			return nil // an earlier try was not heard of
		}
		return err
	})
	old.AwaitExit(ReadyLimit)
	old.CloseConn()
	if err := os.RemoveAll(old.DataDir); err != nil {
		t.Fatal(err)
	}
	var added *clientv3.MemberAddResponse
	Eventually(t, ReadyLimit, "the addition of a learner", func() error {
		added, err = rest.MemberAddAsLearner(within(t), []string{old.PeerURL})
		return err
	})
	var initial []string
	for _, s := range c.Members {
		initial = append(initial, s.Name+"="+s.PeerURL)
	}
	old.Start(strings.Join(initial, ","), "existing")
	Eventually(t, ReadyLimit, "the learner's promotion", func() error {
		_, err := rest.MemberPromote(within(t), added.Member.ID)
		return err
	})
	old.AwaitReady()
	holdsAll(t, old, writes)
	equal(t, c)
	list, err := rest.MemberList(within(t))
	if err != nil || len(list.Members) != 3 {
		t.Fatalf("members: %v, %v", list, err)
	}
	for _, member := range list.Members {
		if member.IsLearner || member.ID == status.Header.MemberId {
			t.Errorf("member %v", member)
		}
	}
}
