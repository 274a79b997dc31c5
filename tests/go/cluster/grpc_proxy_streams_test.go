package cluster

// The gRPC proxy serves more clients than its connection to a member or a load balancer has streams.

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

// The load balancers keep their default limits. nginx allows 128 streams on a connection, and 512 connections; HAProxy allows 100
// streams.
const (
	nginxConfig = `daemon off; master_process off; pid {dir}/pid; error_log stderr; events {}
http {
	access_log off;
	client_body_temp_path {dir}; proxy_temp_path {dir}; fastcgi_temp_path {dir}; uwsgi_temp_path {dir}; scgi_temp_path {dir};
	server { listen {front} http2; location / { grpc_pass grpc://{member}; } }
}
`
	haproxyConfig = `defaults
	mode http
	timeout connect 5s
	timeout client 50s
	timeout server 50s
listen etcd
	bind {front} proto h2
	http-response del-header server
	server member {member} proto h2
`
)

// behind starts a load balancer before the member, and gives it as clients see it.
func behind(t *testing.T, program string, member *Server) *Server {
	front, dir := NewServer(t, Programs(t).Server, program), t.TempDir()
	config, option := nginxConfig, "-c"
	if program == "haproxy" {
		config, option = haproxyConfig, "-f"
	}
	config = strings.NewReplacer("{dir}", dir, "{front}", front.Endpoint(), "{member}", member.Endpoint()).Replace(config)
	Must(t, os.WriteFile(filepath.Join(dir, "config"), []byte(config), 0o600))
	Beside(t, program, option, filepath.Join(dir, "config"))
	Eventually(t, ReadyLimit, program, func() error {
		_, err := front.Status()
		return err
	})
	return front
}

func patiently(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
	t.Cleanup(cancel)
	return ctx
}

func withToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
}

// watchAll creates the watchers on a new stream, and returns the reason of the first refusal.
func watchAll(t *testing.T, ctx context.Context, conn *grpc.ClientConn, requests ...*pb.WatchCreateRequest) (pb.Watch_WatchClient, string) {
	t.Helper()
	stream, err := pb.NewWatchClient(conn).Watch(ctx, grpc.MaxCallRecvMsgSize(1<<30))
	Must(t, err)
	for _, request := range requests {
		Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}))
		created, err := stream.Recv()
		if Must(t, err); created.Canceled {
			return stream, created.CancelReason
		}
	}
	return stream, ""
}

// servesWatchers checks that each of `count` different watchers gets an event.
func servesWatchers(t *testing.T, proxy *Server, count int) {
	ctx := patiently(t)
	var requests []*pb.WatchCreateRequest
	for number := range count {
		requests = append(requests, &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: fmt.Append(nil, "l", number)})
	}
	stream, refusal := watchAll(t, ctx, proxy.Conn(), requests...)
	if refusal != "" {
		t.Fatal(refusal)
	}

	_, err := Client(t, proxy).Put(ctx, "k", "v")
	Must(t, err)
	for served := map[int64]bool{}; len(served) < count; {
		reply, err := stream.Recv()
		if Must(t, err); len(reply.Events) > 0 {
			served[reply.WatchId] = true
		}
	}
}

// renewal opens a stream that stays open, and renews a lease on it.
func renewal(ctx context.Context, proxy *Server, lease clientv3.LeaseID) error {
	stream, err := pb.NewLeaseClient(proxy.Conn()).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease)})
	reply, err := stream.Recv()
	if err == nil && (reply.ID != int64(lease) || reply.TTL <= 0) {
		return Wanted("a renewal of %d, not %v", lease, reply)
	}
	return err
}

func grant(t *testing.T, client *clientv3.Client) clientv3.LeaseID {
	lease, err := client.Grant(patiently(t), 3600)
	Must(t, err)
	return lease.ID
}

func TestBothProxiesServeManyClientsBehindLoadBalancers(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"nginx", "haproxy"} {
		for name, binary := range map[string]string{"etcd": Programs(t).Peer, "ours": Programs(t).Server} {
			t.Run(program+"/"+name, func(t *testing.T) {
				member := Single(t, Programs(t).Server)
				proxy, _ := grpcProxy(t, binary, []*Server{behind(t, program, member)}, "--data-dir", t.TempDir())
				direct, ctx := Client(t, member), patiently(t)
				// etcd's proxy sends renewals only twice a second, so they must not wait for each other.
				renewed := make(chan error, 600)
				for range cap(renewed) {
					lease := grant(t, direct)
					go func() { renewed <- renewal(ctx, proxy, lease) }()
				}
				for range cap(renewed) {
					Must(t, <-renewed)
				}
				servesWatchers(t, proxy, 600)
			})
		}
	}
}

// etcd's proxy needs minutes for so many watches, so it is compared only with fewer.
func TestAProxyCarriesThousandsOfWatchesWithLittleMemory(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const budget = "--quorate-client-memory-bytes=67108864"
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{Single(t, Programs(t).Server, budget)}, budget)
	servesWatchers(t, proxy, 8_000)
}

// Some clients open a stream for each watch.
func TestBothProxiesServeManyStreamsWithOneTokenBehindNginx(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		member := Single(t, Programs(t).Server, cheap...)
		proxy, _ := grpcProxy(t, binary, []*Server{behind(t, "nginx", member)}, "--data-dir", t.TempDir())
		users(t, member)
		login := token(t, member, "a", password)
		ctx := withToken(patiently(t), login)

		var streams []pb.Watch_WatchClient
		for number := range 600 {
			stream, refusal := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("a/k"), RangeEnd: fmt.Append(nil, "a/l", number)})
			if refusal != "" {
				t.Fatal(refusal)
			}
			streams = append(streams, stream)
		}
		Must(t, put(t, member, login, "a/k"))
		for _, stream := range streams {
			if reply, err := stream.Recv(); err != nil || len(reply.Events) != 1 {
				t.Fatalf("%v, %v", reply, err)
			}
		}
	}
}

// The member still accepts the token on the stream that is open.
func TestAnExpiredTokenJoinsNoStreamAtAProxy(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server, "--bcrypt-cost=4", "--auth-token-ttl=3")
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member})
	users(t, member)
	ctx, request := withToken(patiently(t), token(t, member, "a", password)), &pb.WatchCreateRequest{Key: []byte("a/k")}
	if _, refusal := watchAll(t, ctx, proxy.Conn(), request); refusal != "" {
		t.Fatal(refusal)
	}

	// Any use of the token would prolong it, so a younger lease shows when it has expired.
	root := as(t, "root", password, member)
	clock, err := root.Grant(within(t), 5)
	Must(t, err)
	Eventually(t, ReadyLimit, "the end of the lease", func() error {
		if reply, err := root.TimeToLive(within(t), clock.ID); err != nil || reply.TTL >= 0 {
			return Wanted("no lease: %v, %v", reply, err)
		}
		return nil
	})
	if _, refusal := watchAll(t, ctx, proxy.Conn(), request); !strings.Contains(refusal, "invalid auth token") {
		t.Errorf("the watch gives %q", refusal)
	}
}

// Renewals with tokens and waiters for a lock each need a stream, so the proxy opens further connections.
func TestCallsThatNeverEndLeaveRoomForOthersAtAProxy(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server, cheap...)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{behind(t, "haproxy", member)})
	users(t, member)
	const clients = 130
	root, ctx := as(t, "root", password, member), withToken(patiently(t), token(t, member, "a", password))

	var streams []pb.Watch_WatchClient
	for range clients {
		stream, _ := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("a/k")})
		streams = append(streams, stream)
		lease := grant(t, root)
		Must(t, renewal(ctx, proxy, lease))
		go v3lockpb.NewLockClient(proxy.Conn()).Lock(ctx, &v3lockpb.LockRequest{Name: []byte("a/lock"), Lease: int64(lease)})
	}
	Eventually(t, ReadyLimit, "the waiters", func() error {
		if reply, err := root.Get(ctx, "a/lock/", clientv3.WithPrefix(), clientv3.WithCountOnly()); err != nil || reply.Count < clients {
			return Wanted("%d of them: %v, %v", clients, reply, err)
		}
		return nil
	})

	Must(t, put(t, proxy, token(t, proxy, "a", password), "a/k"))
	for _, stream := range streams {
		if reply, err := stream.Recv(); err != nil || len(reply.Events) != 1 {
			t.Fatalf("%v, %v", reply, err)
		}
	}
}

func TestAProxyLendsNobodyTheStreamOfAnother(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server, cheap...)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member})
	users(t, member)
	anonymous, request := patiently(t), &pb.WatchCreateRequest{Key: []byte("a/k")}
	a, b := withToken(anonymous, token(t, member, "a", password)), withToken(anonymous, token(t, member, "b", password))
	owner := as(t, "a", password, member)
	lease := grant(t, owner)
	_, err := owner.Put(within(t), "a/leased", "v", clientv3.WithLease(lease))
	Must(t, err)

	for index, ctx := range []context.Context{a, b, anonymous, a} {
		_, refusal := watchAll(t, ctx, proxy.Conn(), request)
		err := renewal(ctx, proxy, lease)
		if (refusal == "") != (ctx == a) || (err == nil) != (renewal(ctx, member, lease) == nil) {
			t.Errorf("caller %d: the watch gives %q, and the renewal %v", index, refusal, err)
		}
	}
}

// The watchers of three clients are on one stream. One client reads nothing, and one waits for a revision that is far ahead.
func TestNoWatcherHoldsUpTheOthersOnItsStream(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member}, "--quorate-client-memory-bytes=268435456")
	const writes, futureRevision = 100, 60
	ctx, writer := patiently(t), Client(t, member)
	future, _ := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("l"), StartRevision: futureRevision})
	frozen, _ := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("m"), PrevKv: true})
	quick, _ := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("n")})
	if _, text := Page(t, member.ClientURL+"/metrics"); Samples(text)["etcd_debugging_mvcc_watch_stream_total"] != "1" {
		t.Error("the watchers have several streams")
	}

	Must(t, quick.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
	if reply, err := quick.Recv(); err != nil || reply.WatchId != clientv3.InvalidWatchID {
		t.Fatalf("a progress request gives %v, %v", reply, err)
	}
	reads := func(stream pb.Watch_WatchClient, from, to int64) {
		t.Helper()
		for from <= to {
			reply, err := stream.Recv()
			Must(t, err)
			for index, event := range reply.Events {
				if index > 0 && event.Kv.ModRevision == from-1 {
					continue
				}
				if event.Kv.ModRevision != from {
					t.Fatalf("revision %d comes instead of %d", event.Kv.ModRevision, from)
				}
				from++
			}
		}
	}
	for number := range int64(writes) {
		_, err := writer.Put(ctx, fmt.Sprint("k/", number), strings.Repeat("v", 100<<10))
		Must(t, err)
		reads(quick, number+2, number+2)
	}

	// With its previous values, the deletion is too large for a shared stream.
	_, err := writer.Delete(ctx, "k/", clientv3.WithPrefix())
	Must(t, err)
	_, err = writer.Put(ctx, "k/last", "v")
	Must(t, err)
	reads(quick, writes+2, writes+3)
	reads(frozen, 2, writes+3)
	reads(future, futureRevision, writes+3)
}

// The link stands still in the middle of a large write.
func TestARenewalThroughAProxyPassesALargeWrite(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member, link, stuck := Single(t, Programs(t).Server), NewServer(t, Programs(t).Server, "link"), make(chan struct{}, 1)
	listener, err := net.Listen("tcp", link.Endpoint())
	Must(t, err)
	defer listener.Close()
	relay := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", member.Endpoint())
		if err != nil {
			return
		}
		defer server.Close()
		go io.Copy(client, server)
		if _, err := io.CopyN(server, client, 30_000); err == nil {
			stuck <- struct{}{}
			io.Copy(io.Discard, client)
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go relay(client)
		}
	}()

	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{link}, "--dial-keepalive-time=1h")
	ctx := patiently(t)
	go Client(t, proxy).Put(ctx, "large", strings.Repeat("v", 1<<20))
	<-stuck
	Must(t, renewal(ctx, proxy, grant(t, Client(t, member))))
}

// The lists and the deletion are larger than all windows and buffers on their way.
func TestBothProxiesServeReadersBesideFrozenOnesBehindLoadBalancers(t *testing.T) {
	t.Parallel()
	member := Single(t, Programs(t).Server)
	const keys = 12
	direct := Client(t, member)
	for number := range keys {
		for _, prefix := range []string{"k/", "deleted/"} {
			_, err := direct.Put(within(t), fmt.Sprint(prefix, number), strings.Repeat("v", 1<<20))
			Must(t, err)
		}
	}
	deletion, err := direct.Delete(within(t), "deleted/", clientv3.WithPrefix())
	Must(t, err)
	deleted := &pb.WatchCreateRequest{Key: []byte("d"), RangeEnd: []byte("e"), StartRevision: deletion.Header.Revision, PrevKv: true}
	list := &pb.RangeRequest{Key: []byte("k/"), RangeEnd: []byte("l")}

	for _, program := range []string{"nginx", "haproxy"} {
		for name, binary := range map[string]string{"etcd": Programs(t).Peer, "ours": Programs(t).Server} {
			t.Run(program+"/"+name, func(t *testing.T) {
				proxy, _ := grpcProxy(t, binary, []*Server{behind(t, program, member)}, "--data-dir", t.TempDir())
				frozen, err := grpc.NewClient(proxy.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()),
					grpc.WithStaticStreamWindowSize(64<<10))
				Must(t, err)
				defer frozen.Close()
				watchAll(t, t.Context(), frozen, deleted)

				for range 3 {
					stream, err := frozen.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName)
					Must(t, err)
					Must(t, stream.SendMsg(list))
					stream.Header()

					reply, err := pb.NewKVClient(proxy.Conn()).Range(within(t), list, grpc.MaxCallRecvMsgSize(1<<30))
					if err != nil || len(reply.Kvs) != keys {
						t.Fatalf("%d keys, %v", len(reply.GetKvs()), err)
					}
				}

				watch, _ := watchAll(t, within(t), proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("small")})
				_, err = direct.Put(within(t), "small", "v")
				Must(t, err)
				if reply, err := watch.Recv(); err != nil || len(reply.Events) != 1 {
					t.Fatalf("%v, %v", reply, err)
				}
			})
		}
	}
}
