package conformance

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	. "quorate/tests/harness"
)

// Calls that wait when their client's time is over, and those of a client that was killed, are counted as ended but not as
// done; nothing of them is left, and the server goes on.
func TestCallsThatWereGivenUpAreCounted(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		// counted sums a method's calls: those that began, and those that ended in some way but well.
		counted := func(method string) (begun, failed int) {
			for name, value := range samples(t, s) {
				if !strings.Contains(name, `grpc_method="`+method+`"`) {
					continue
				}
				var count int
				fmt.Sscan(value, &count)
				switch {
				case strings.HasPrefix(name, "grpc_server_started_total"):
					begun += count
				case strings.HasPrefix(name, "grpc_server_handled_total") && !strings.Contains(name, `grpc_code="OK"`):
					failed += count
				}
			}
			return begun, failed
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
		defer cancel()
		for id := range 3 {
			Must(t, only(s.Lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(id + 1), TTL: 1000})))
		}
		locks := lockpb.NewLockClient(s.Server.Conn())
		held, err := locks.Lock(ctx, &lockpb.LockRequest{Name: bytesOf("l"), Lease: 1})
		Must(t, err)

		var last net.Conn
		conn, err := grpc.NewClient(s.Server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry(),
			grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
				var err error
				last, err = new(net.Dialer).DialContext(ctx, "tcp", address)
				return last, err
			}))
		Must(t, err)
		defer conn.Close()
		// All that a client can wait for; the calls end with the context or the connection.
		wait := func(ctx context.Context) (ended chan error) {
			ended = make(chan error, 3)
			go func() {
				ended <- only(lockpb.NewLockClient(conn).Lock(ctx, &lockpb.LockRequest{Name: bytesOf("l"), Lease: 2}))
			}()
			watch, err := pb.NewWatchClient(conn).Watch(ctx)
			Must(t, err)
			create := &pb.WatchCreateRequest{Key: bytesOf("a")}
			Must(t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
			Must(t, only(watch.Recv()))
			go func() { ended <- only(watch.Recv()) }()
			renewal, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
			Must(t, err)
			Must(t, renewal.Send(&pb.LeaseKeepAliveRequest{ID: 2}))
			Must(t, only(renewal.Recv()))
			go func() { ended <- only(renewal.Recv()) }()
			return ended
		}
		methods := []string{"Lock", "Watch", "LeaseKeepAlive"}
		all := func(what string, begun, failed int) {
			Eventually(t, ReadyLimit, what, func() error {
				for _, method := range methods {
					more := 0
					if method == "Lock" {
						more = 1 // whose lock is held
					}
					if b, f := counted(method); b != begun+more || f != failed {
						return Wanted("%d and %d of %s, got %d and %d", begun+more, failed, method, b, f)
					}
				}
				return nil
			})
		}
		brief, cancel := context.WithTimeout(ctx, 8*time.Second)
		defer cancel()
		ended := wait(brief)
		all("calls under way", 1, 0)
		for range methods {
			s.Note("at the deadline", fmt.Sprint(strings.HasPrefix(RenderError(<-ended), "DeadlineExceeded")))
		}
		all("calls that were given up", 1, 1)
		ended = wait(ctx)
		all("calls of one that will be killed", 2, 1)
		Must(t, last.(*net.TCPConn).SetLinger(0))
		last.Close()
		for range methods {
			s.Note("cut", fmt.Sprint(strings.HasPrefix(RenderError(<-ended), "Unavailable")))
		}
		all("calls of a killed client", 2, 2)

		Eventually(t, ReadyLimit, "the end of its watch", func() error {
			if left := samples(t, s)["etcd_debugging_mvcc_watcher_total"]; left != "0" {
				return Wanted("%s watchers", left)
			}
			return nil
		})
		Must(t, only(locks.Unlock(ctx, &lockpb.UnlockRequest{Key: held.Key})))
		_, err = locks.Lock(ctx, &lockpb.LockRequest{Name: bytesOf("l"), Lease: 3})
		s.Note("the lock is free", RenderError(err))
	})
}

// Clients that are killed count as Canceled at once, not as something that failed here.
func TestKilledWatchersAreCounted(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		for range 6 {
			conn, err := grpc.NewClient(s.Server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()))
			Must(t, err)
			stream, err := pb.NewWatchClient(conn).Watch(t.Context())
			Must(t, err)
			Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: bytesOf("a")}}}))
			_, err = stream.Recv()
			Must(t, err)
			conn.Close()
		}
		const name = `grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}`
		Eventually(t, ReadyLimit, "six cancelled watches", func() error {
			if count := samples(t, s)[name]; count != "6" {
				return Wanted("%q", count)
			}
			return nil
		})
		s.Note(name, samples(t, s)[name])
		s.Note("watchers", samples(t, s)["etcd_debugging_mvcc_watcher_total"])
	})
}

// Whoever finds a server slow gives up before it answers: such requests are told of, too.
func TestSlowRequestsThatWereGivenUp(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		cluster := StartCluster(t, binary, 2, "--warning-unary-request-duration=1ms")
		cluster.AwaitReady()
		leader := cluster.Leader()
		cluster.Followers()[0].Pause()
		Eventually(t, ReadyLimit, "line of a request that was given up", func() error {
			ctx, cancel := context.WithCancel(t.Context())
			patience := time.AfterFunc(100*time.Millisecond, cancel)
			defer patience.Stop()
			if _, err := pb.NewKVClient(leader.Conn()).Put(ctx, put("given up", "")); err == nil {
				return Wanted("a put without a quorum that waits")
			}
			for _, read := range with(lines(t, leader), "request stats") {
				if content, _ := read.fields["request content"].(string); strings.Contains(content, "given up") {
					return nil
				}
			}
			return Wanted("a line")
		})
	}
}
