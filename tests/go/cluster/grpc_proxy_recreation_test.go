package cluster

// To create a watch again, the gRPC proxy needs a valid token, and perhaps one of a load balancer's connections.

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

// outdatedWatcher watches a/ through a proxy, with a JWT that a later grant has outdated.
func outdatedWatcher(t *testing.T) (member *Server, root *clientv3.Client, stream pb.Watch_WatchClient) {
	t.Parallel()
	needsQuorate(t)
	member = Single(t, Programs(t).Server, "--bcrypt-cost=4", "--auth-token", jwt(t, "10m"))
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member})
	users(t, member)
	request := &pb.WatchCreateRequest{Key: []byte("a/"), RangeEnd: []byte("a0"), PrevKv: true, Fragment: true}
	stream, refusal := watchAll(t, withToken(patiently(t), token(t, member, "a", password)), proxy.Conn(), request)
	if refusal != "" {
		t.Fatal(refusal)
	}
	root = as(t, "root", password, member)
	_, err := root.RoleGrantPermission(within(t), "a", "x", "", clientv3.PermissionType(clientv3.PermRead))
	Must(t, err)
	return member, root, stream
}

// receiveEvents reads `count` events, and returns how many responses were marked as fragments.
func receiveEvents(t *testing.T, stream pb.Watch_WatchClient, count int) (fragments int) {
	t.Helper()
	for count > 0 {
		reply, err := stream.Recv()
		if err != nil || reply.Canceled || len(reply.Events) > count {
			t.Fatalf("%d events are missing: %q, %v", count, reply.GetCancelReason(), err)
		}
		count -= len(reply.Events)
		if reply.Fragment {
			fragments++
		}
	}
	return fragments
}

func TestAProxyAsksForANewLoginAfterAGrant(t *testing.T) {
	member, _, stream := outdatedWatcher(t)
	member.Kill()
	member.Start("", "new")
	if reply, err := stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("%v, %v", reply, err)
	}
}

func TestFragmentsNeedNoNewTokenAtAProxy(t *testing.T) {
	_, root, stream := outdatedWatcher(t)
	for number := range 3 {
		_, err := root.Put(within(t), fmt.Sprint("a/", number), strings.Repeat("v", 1<<20))
		Must(t, err)
		receiveEvents(t, stream, 1)
	}
	_, err := root.Delete(within(t), "a/", clientv3.WithPrefix())
	Must(t, err)
	_, err = root.Put(within(t), "a/last", "")
	Must(t, err)
	if receiveEvents(t, stream, 4) == 0 {
		t.Error("the deletion came in one message")
	}
}

func TestAPauseNeedsNoNewTokenAtAProxy(t *testing.T) {
	const events = 1500
	_, root, stream := outdatedWatcher(t)
	for range events {
		_, err := root.Put(within(t), "a/k", strings.Repeat("v", 2500))
		Must(t, err)
	}
	receiveEvents(t, stream, events)
}

func TestARateLimitLeavesNginxItsConnections(t *testing.T) {
	c := newCrowd(t, Programs(t).Server, loginStreams)
	tokens := make([]string, 600)
	for at := range tokens {
		tokens[at] = c.login("b")
	}
	c.ctl("limit", "set", "user:b", "--requests=100")
	var limited []pb.Watch_WatchClient
	for _, token := range tokens {
		stream, _ := watchAll(t, withToken(c.ctx, token), c.proxy.Conn())
		create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("b/k")}}
		Must(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
		limited = append(limited, stream)
	}
	for _, stream := range limited {
		if reply, err := stream.Recv(); err != nil || reply.Canceled {
			t.Fatalf("%v, %v", reply, err)
		}
	}
	c.write("a/k", c.watchers...)
	c.write("b/k", limited...)
}

// nginx admits one trial request to a failed server every two seconds here. If streams took the trials, the watchers would need
// minutes. The second server is never up; nginx counts no failures of a single one. HAProxy hides its name.
func TestWatchersReturnThroughNginxAfterAnOutage(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server, cheap...)
	front, dir := NewServer(t, Programs(t).Server, "nginx"), t.TempDir()
	upstream := fmt.Sprintf("upstream members { server %s fail_timeout=2s; server %s fail_timeout=2s; } server {", member.Endpoint(), Address(t))
	config := strings.NewReplacer("{dir}", dir, "{front}", front.Endpoint(), "{member}", "members", "server {", upstream).Replace(nginxConfig)
	Must(t, os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600))
	Beside(t, "nginx", "-c", filepath.Join(dir, "config"))
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{behind(t, "haproxy", front)})
	users(t, member)
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	c := &crowd{t: t, ctx: ctx, member: member, proxy: proxy}
	// More logins would return on one common stream.
	for range loginStreams * 3 / 4 {
		c.watchers = append(c.watchers, c.watch(c.login("a"), "a/k", ""))
	}

	member.Kill()
	member.CloseConn()
	if _, err := front.Status(); err == nil {
		t.Fatal("nginx has not noticed the outage")
	}
	member.Start("", "new")
	member.AwaitReady()
	Must(t, put(t, member, c.login("a"), "a/k"))
	for _, stream := range c.watchers {
		receiveEvents(t, stream, 1)
	}
}

func TestAWatchEndsWithItsUserAlthoughTheNameIsAddedAgain(t *testing.T) {
	c := newCrowd(t, Programs(t).Server, loginStreams)
	common := c.watch(c.login("b"), "b/k", "")
	direct, _ := watchAll(t, withToken(c.ctx, c.login("b")), c.member.Conn(), &pb.WatchCreateRequest{Key: []byte("b/k")})
	c.ctl("user", "delete", "b")
	c.ctl("user", "add", "b:another")
	c.ctl("user", "grant-role", "b", "b")
	_, err := as(t, "root", password, c.member).UserChangePassword(c.ctx, "a", "another")
	Must(t, err)
	c.write("b/k")
	for _, stream := range []pb.Watch_WatchClient{common, direct} {
		if reply, err := stream.Recv(); err != nil || len(reply.Events) > 0 || !strings.Contains(reply.CancelReason, "permission denied") {
			t.Errorf("the deleted user gets %v, %v", reply, err)
		}
	}
	c.write("a/k", c.watchers...)
}
