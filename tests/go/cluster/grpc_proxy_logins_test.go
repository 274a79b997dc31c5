package cluster

// Behind nginx, the gRPC proxy puts the watchers of many logins on one stream, and the member still checks each of them.

import (
	"context"
	"os/exec"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// loginStreams is the number of logins that get a stream of their own.
const loginStreams = 64

// crowd is a proxy behind nginx, with watchers of a/k that each have their own login.
type crowd struct {
	t             *testing.T
	ctx           context.Context
	member, proxy *Server
	watchers      []pb.Watch_WatchClient
}

func newCrowd(t *testing.T, binary string, logins int, flags ...string) *crowd {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, binary, append(flags, cheap...)...)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{behind(t, "nginx", member)})
	users(t, member)
	c := &crowd{t: t, ctx: patiently(t), member: member, proxy: proxy}
	for range logins {
		c.watchers = append(c.watchers, c.watch(c.login("a"), "a/k", ""))
	}
	return c
}

func (c *crowd) login(user string) string {
	return token(c.t, c.member, user, password)
}

// watch opens a stream with one watcher, which must be refused if there is a `reason`.
func (c *crowd) watch(token, key, reason string) pb.Watch_WatchClient {
	c.t.Helper()
	stream, refusal := watchAll(c.t, withToken(c.ctx, token), c.proxy.Conn(), &pb.WatchCreateRequest{Key: []byte(key)})
	if !strings.Contains(refusal, reason) || refusal != "" && reason == "" {
		c.t.Fatalf("the watch of %s gives %q instead of %q", key, refusal, reason)
	}
	return stream
}

// write puts a key, and checks that it is the next response of each of the streams.
func (c *crowd) write(key string, streams ...pb.Watch_WatchClient) {
	c.t.Helper()
	Must(c.t, put(c.t, c.proxy, c.login("root"), key))
	for _, stream := range streams {
		if reply, err := stream.Recv(); err != nil || len(reply.Events) != 1 || string(reply.Events[0].Kv.Key) != key {
			c.t.Fatalf("%v, %v", reply, err)
		}
	}
}

func (c *crowd) ctl(words ...string) {
	c.t.Helper()
	command := exec.Command(Programs(c.t).Control, append([]string{"ctl", "--endpoints", c.member.ClientURL, "--user=root:" + password}, words...)...)
	command.Args[0] = "quorate"
	if said, err := command.CombinedOutput(); err != nil {
		c.t.Fatalf("%v: %s", err, said)
	}
}

func TestLoggedInWatchersLeaveNginxItsConnections(t *testing.T) {
	c := newCrowd(t, Programs(t).Server, 600)
	c.write("a/k", c.watchers...)
}

func TestAMemberChecksEachWatcherOfACommonStream(t *testing.T) {
	c := newCrowd(t, Programs(t).Server, loginStreams+2)
	c.watch(c.login("b"), "a/k", "permission denied")
	c.watch("forged", "a/k", "invalid auth token")
	b := c.watch(c.login("b"), "b/k", "")
	c.write("b/k", b)

	_, err := as(t, "root", password, c.member).RoleRevokePermission(c.ctx, "b", "b/", "b0")
	Must(t, err)
	c.write("b/k")
	if reply, err := b.Recv(); err != nil || len(reply.Events) > 0 || !strings.Contains(reply.CancelReason, "permission denied") {
		t.Errorf("without the permission: %v, %v", reply, err)
	}
	c.write("a/k", c.watchers...)
}

func TestABlockStopsOnlyItsUserOnACommonStream(t *testing.T) {
	c := newCrowd(t, Programs(t).Server, loginStreams)
	b, a := c.watch(c.login("b"), "b/k", ""), c.watch(c.login("a"), "a/k", "")
	c.ctl("clients", "kill", "user:b", "--for=1h")
	c.write("b/k")
	received := make(chan *pb.WatchResponse, 1)
	go func() {
		reply, _ := b.Recv()
		received <- reply
	}()
	c.write("a/k", a, c.watch(c.login("a"), "a/k", ""))
	if len(received) > 0 {
		t.Fatalf("the blocked user got %v", <-received)
	}

	c.ctl("limit", "remove", "user:b")
	if reply := <-received; len(reply.GetEvents()) != 1 {
		t.Errorf("after the block: %v", reply)
	}
}

func TestAnExpiredTokenServesOnlyItsOpenStreamOnACommonStream(t *testing.T) {
	c := newCrowd(t, Programs(t).Server, loginStreams, "--auth-token-ttl=3")
	expiring := c.login("a")
	open := c.watch(expiring, "a/k", "")

	// Any use of the token would prolong it, so a younger lease shows when it has expired.
	root := as(t, "root", password, c.member)
	clock, err := root.Grant(c.ctx, 5)
	Must(t, err)
	_, err = root.Put(c.ctx, "clock", "", clientv3.WithLease(clock.ID))
	Must(t, err)
	<-root.Watch(c.ctx, "clock")

	c.watch(expiring, "a/k", "invalid auth token")
	Must(t, open.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a/l")}}}))
	if reply, err := open.Recv(); err != nil || reply.Canceled {
		t.Fatalf("a further watcher: %v, %v", reply, err)
	}
	c.write("a/l", open)
}

func TestEtcdGetsAStreamForEachLogin(t *testing.T) {
	c := newCrowd(t, Programs(t).Peer, loginStreams+3)
	c.watch(c.login("b"), "a/k", "permission denied")
	c.write("a/k", c.watchers...)
}
