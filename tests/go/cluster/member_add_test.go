package cluster

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"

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

// Who comes before a new cluster has its first leader waits for it: no call fails, and members have addresses in the first
// list that anybody sees.
func TestClientsBeforeTheFirstLeader(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		members := []*Server{NewServer(t, binary, "m0"), NewServer(t, binary, "m1")}
		first := members[0]
		first.Start(initial(members...), "new")
		Eventually(t, ReadyLimit, "the port of clients", func() error {
			connection, err := net.Dial("tcp", first.Endpoint())
			if err == nil {
				connection.Close()
			}
			return err
		})
		hasty := &http.Client{Timeout: 300 * time.Millisecond}
		if reply, err := hasty.Get(first.ClientURL + "/version"); err == nil {
			t.Errorf("%s answers alone: %s", binary, reply.Status)
		}
		client := Client(t, first)
		patient, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		put := make(chan error, 1)
		go func() {
			_, err := client.Put(patient, "k", "v")
			put <- err
		}()
		listed := make(chan error, 1)
		go func() {
			list, err := client.MemberList(patient)
			if err == nil && !slices.ContainsFunc(list.Members, func(m *pb.Member) bool {
				return m.Name == first.Name && slices.Equal(m.ClientURLs, []string{first.ClientURL})
			}) {
				err = fmt.Errorf("no addresses of %s: %v", first.Name, list.Members)
			}
			listed <- err
		}()
		const why = "failed to publish local member to cluster through raft"
		Eventually(t, ReadyLimit, "a word of what is waited for", func() error {
			if !strings.Contains(first.LogText(), why) {
				return Wanted("%s", why)
			}
			return nil
		})
		members[1].Start(initial(members...), "new")
		for what, answer := range map[string]chan error{"put": put, "member list": listed} {
			if err := <-answer; err != nil {
				t.Errorf("%s: %s: %v", binary, what, err)
			}
		}
	}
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

// A learner serves what it holds, counts for nothing, and is promoted by the leader when it asked for that.
func TestLearnersLife(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	first := c.Members[0]
	client := Client(t, first)
	if _, err := client.Put(within(t), "k", "v"); err != nil {
		t.Fatal(err)
	}
	s := NewServer(t, Programs(t).Server, "learner")
	added, err := client.MemberAddAsLearner(within(t), []string{s.PeerURL})
	if err != nil {
		t.Fatal(err)
	}
	// Down, it costs nothing.
	if _, err := client.Put(within(t), "k", "w"); err != nil {
		t.Fatal(err)
	}
	s.Start(initial(first, s), "existing")
	learner := Client(t, s)
	Eventually(t, ReadyLimit, "the learner's copy", func() error {
		reply, err := learner.Get(within(t), "k", clientv3.WithSerializable())
		if err == nil && (len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != "w") {
			err = Wanted("%v", reply.Kvs)
		}
		return err
	})
	watch := learner.Watch(t.Context(), "k")
	Eventually(t, ReadyLimit, "an event through the learner", func() error {
		if _, err := client.Put(within(t), "k", "x"); err != nil {
			return err
		}
		select {
		case response := <-watch:
			return response.Err()
		case <-time.After(100 * time.Millisecond):
			return Wanted("no event")
		}
	})
	refused := func(what string, err error) {
		if err == nil || err.Error() != rpctypes.ErrGRPCNotSupportedForLearner.Error() && !strings.Contains(err.Error(), "rpc not supported for learner") {
			t.Errorf("%s through a learner: %v", what, err)
		}
	}
	raw := pb.NewKVClient(s.Conn())
	_, err = raw.Put(within(t), &pb.PutRequest{Key: []byte("k")})
	refused("put", err)
	_, err = raw.Range(within(t), &pb.RangeRequest{Key: []byte("k")})
	refused("a linearizable range", err)
	_, err = pb.NewClusterClient(s.Conn()).MemberList(within(t), &pb.MemberListRequest{})
	refused("member list", err)
	if status, err := s.Status(); err != nil || !status.IsLearner {
		t.Errorf("status %v, %v", status, err)
	}
	if _, err := client.MoveLeader(within(t), added.Member.ID); err != rpctypes.ErrBadLeaderTransferee {
		t.Errorf("move the lead to a learner: %v", err)
	}
	if _, err := client.MemberPromote(within(t), added.Member.ID); err != nil {
		t.Error(err)
	}
	s.AwaitReady()
}

// A learner that asks for it is promoted by the leader, and not before it runs.
func TestAutoPromotion(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 1)
	first := c.Members[0]
	s := NewServer(t, Programs(t).Server, "m1")
	request := &pb.MemberAddRequest{PeerURLs: []string{s.PeerURL}, IsLearner: true}
	request.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1))
	if _, err := pb.NewClusterClient(first.Conn()).MemberAdd(within(t), request); err != nil {
		t.Fatal(err)
	}
	for n := range 20 {
		if _, err := Client(t, first).Put(within(t), "k", fmt.Sprint(n)); err != nil {
			t.Fatalf("a write while the added member is down: %v", err)
		}
	}
	s.Start(initial(first, s), "existing")
	Eventually(t, ReadyLimit, "the promotion", func() error {
		list, err := Client(t, first).MemberList(within(t))
		if err != nil {
			return err
		}
		for _, member := range list.Members {
			if member.IsLearner {
				return Wanted("%v learns", member)
			}
		}
		return nil
	})
	s.AwaitReady()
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

// A founding member may have voted before there was a leader. Without its data it could vote again in the same term, so the others
// tell that they have heard from it.
func TestAMemberThatTookPartAndLostItsDataIsRefused(t *testing.T) {
	t.Parallel()
	var founders []*Server
	for n := range 5 {
		founders = append(founders, NewServer(t, Programs(t).Server, fmt.Sprintf("m%d", n)))
	}
	// Two of five elect nobody, so neither publishes its client URLs.
	stays, lost := founders[0], founders[1]
	for _, s := range []*Server{stays, lost} {
		s.Start(initial(founders...), "new")
	}
	heard := func() error {
		reply, err := stays.HTTP().Get(stays.PeerURL + "/members")
		if err != nil {
			return err
		}
		reply.Body.Close()
		if reply.Header.Get("X-Heard") == "" {
			return Wanted("%s has heard from nobody", stays.Name)
		}
		return nil
	}
	Eventually(t, ReadyLimit, "a connection between two members", heard)
	lost.Kill()
	Must(t, os.RemoveAll(lost.DataDir))
	lost.Start(initial(founders...), "new")
	if code := lost.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(lost.LogText(), "has already been bootstrapped") {
		t.Errorf("%s ended with %d:\n%s", lost.Name, code, lost.LogText())
	}
}

// A member whose folder is an older copy says so and does not vote: it has forgotten votes and entries that it acknowledged.
func TestAnOlderFolderIsRefused(t *testing.T) {
	t.Parallel()
	c := start(t)
	returned := c.Followers()[0]
	returned.Signal(syscall.SIGTERM)
	returned.AwaitExit(ReadyLimit)
	older := filepath.Join(t.TempDir(), "older")
	Must(t, os.CopyFS(older, os.DirFS(returned.DataDir)))
	c.Start(returned)
	returned.AwaitReady()
	client := Client(t, c.Leader())
	for n := range 100 {
		_, err := client.Put(within(t), fmt.Sprintf("k%d", n), "v")
		Must(t, err)
	}
	equal(t, c)
	returned.Kill()
	Must(t, os.RemoveAll(returned.DataDir))
	Must(t, os.Rename(older, returned.DataDir))
	c.Start(returned)
	if code := returned.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(returned.LogText(), "replaced by an older copy") {
		t.Errorf("a member with an older folder ended with %d:\n%s", code, returned.LogText())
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

// One survivor of three goes on alone, with everything that was acknowledged, and takes new members. It keeps the entries
// behind its commit index: they may be acknowledged.
func TestForcedNewCluster(t *testing.T) {
	t.Parallel()
	c := start(t)
	writing := startLoad(t, Client(t, c.Members...), 4)
	writing.goesOn(t, "the start", 200)
	writing.end()
	equal(t, c)
	survivor := c.Members[1]
	for _, s := range c.Members {
		s.Kill()
	}
	alone := NewServer(t, Programs(t).Server, survivor.Name, "--force-new-cluster")
	alone.DataDir, alone.PeerURL = survivor.DataDir, survivor.PeerURL
	alone.Start("", "new")
	alone.AwaitReady()
	holdsAll(t, alone, writing.writes)
	alone.CloseConn()
	alone.Kill()
	survivor.CloseConn()
	survivor.Start("", "existing")
	survivor.AwaitReady()
	list, err := Client(t, survivor).MemberList(within(t))
	if err != nil || len(list.Members) != 1 || list.Members[0].IsLearner {
		t.Fatalf("members %v, %v", list, err)
	}
	again := &Cluster{Members: []*Server{survivor}}
	holdsAll(t, join(t, again, survivor, "new"), writing.writes)
}

// Each member is stopped and started again, under load: a client that tries each call twice sees no failure.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	c := start(t)
	ctx, cancel := context.WithCancel(context.Background())
	var wait sync.WaitGroup
	failures := make(chan error, 1000)
	for writer := range 4 {
		client := Client(t, c.Members...)
		wait.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				put := func() error {
					call, cancel := context.WithTimeout(context.Background(), CallLimit)
					defer cancel()
					_, err := client.Put(call, fmt.Sprint("rolling/", writer, "/", n), "v")
					return err
				}
				if put() == nil {
					continue
				}
				if err := put(); err != nil {
					select {
					case failures <- err:
					default:
					}
				}
			}
		})
	}
	for _, s := range c.Members {
		s.Signal(syscall.SIGTERM)
		s.AwaitExit(ReadyLimit)
		s.CloseConn()
		c.Start(s)
		s.AwaitReady()
	}
	cancel()
	wait.Wait()
	close(failures)
	for err := range failures {
		t.Errorf("failed twice: %v", err)
	}
	equal(t, c)
}
