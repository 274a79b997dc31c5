package cluster

// At the gRPC proxy, short calls wait for a stream or a member, and nobody waits for another client.

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

// putMebibytes writes that many keys of 1 MiB under k/.
func putMebibytes(t *testing.T, client *clientv3.Client, count int) {
	for number := range count {
		_, err := client.Put(within(t), fmt.Sprint("k/", number), strings.Repeat("v", 1<<20))
		Must(t, err)
	}
}

// narrowConn returns a connection whose streams take little that is not read.
func narrowConn(t *testing.T, proxy *Server) *grpc.ClientConn {
	conn, err := grpc.NewClient(proxy.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	Must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestABurstOfCallsQueuesAtAProxyBehindNginx(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{behind(t, "nginx", Single(t, Programs(t).Server))})
	ctx, kv, results := patiently(t), pb.NewKVClient(proxy.Conn()), make(chan error, 1_000)
	for range 3 {
		for range cap(results) {
			go func() {
				_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
				results <- err
			}()
		}
		for range cap(results) {
			Must(t, <-results)
		}
	}
}

func TestACallAtAProxyWaitsForAMember(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := NewServer(t, Programs(t).Server, "late")
	proxy, log := grpcProxy(t, Programs(t).Server, []*Server{member})
	ctx, kv, result := patiently(t), pb.NewKVClient(proxy.Conn()), make(chan error, 1)
	go func() {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		result <- err
	}()
	Eventually(t, ReadyLimit, "the first attempt", func() error {
		if !strings.Contains(log.Text(), "cannot connect to an endpoint") {
			return Wanted("%s", log.Text())
		}
		return nil
	})
	member.Start("", "new")
	Must(t, <-result)
}

// ctl repeats a call by itself, so it can try another proxy.
func TestACallMayAskAProxyNotToWait(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{NewServer(t, Programs(t).Server, "absent")})
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "quorate-no-wait", "true"))
	defer time.AfterFunc(ReadyLimit, cancel).Stop()
	if _, err := pb.NewKVClient(proxy.Conn()).Put(ctx, &pb.PutRequest{Key: []byte("k")}); status.Code(err) != codes.Unavailable {
		t.Errorf("a call without a deadline ends with %v", err)
	}
}

// The budget holds the events once for all watchers that share a watch, and once more for the one that has a token.
func TestAWatcherOfBothProxiesMayPauseAcrossACompaction(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const writes = 1_000
	member := Single(t, Programs(t).Server)
	ctx, direct := patiently(t), Client(t, member)
	var streams []pb.Watch_WatchClient
	for binary, flag := range map[string]string{Programs(t).Peer: "--data-dir=" + t.TempDir(), Programs(t).Server: "--quorate-client-memory-bytes=268435456"} {
		proxy, _ := grpcProxy(t, binary, []*Server{member}, flag)
		for _, ctx := range []context.Context{withToken(ctx, "ignored"), ctx, ctx, ctx, ctx, ctx} {
			stream, _ := watchAll(t, ctx, narrowConn(t, proxy), &pb.WatchCreateRequest{Key: []byte("k")})
			streams = append(streams, stream)
		}
	}
	for range writes {
		_, err := direct.Put(ctx, "k", strings.Repeat("v", 15_000))
		Must(t, err)
	}
	_, err := direct.Compact(ctx, writes+1, clientv3.WithCompactPhysical())
	Must(t, err)

	for _, stream := range streams {
		for next := int64(2); next <= writes+1; {
			reply, err := stream.Recv()
			if err != nil || reply.Canceled || reply.Events[0].Kv.ModRevision != next {
				t.Fatalf("at revision %d: compacted at %d, %v", next, reply.GetCompactRevision(), err)
			}
			next += int64(len(reply.Events))
		}
	}
}

func TestLoggedInLeaseHoldersLeaveNginxItsConnections(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server, cheap...)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{behind(t, "nginx", member)})
	users(t, member)
	ctx, lease := withToken(patiently(t), token(t, member, "a", password)), grant(t, as(t, "a", password, member))
	for range 600 {
		Must(t, renewal(ctx, proxy, lease))
	}
}

func TestAProxyAnswersAProgressRequestAfterACancellation(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{Single(t, Programs(t).Server)})
	for range 10 {
		stream, _ := watchAll(t, within(t), proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("a")}, &pb.WatchCreateRequest{Key: []byte("b")})
		Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
		Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: 1}}}))
		for isAnswered := false; !isAnswered; {
			reply, err := stream.Recv()
			Must(t, err)
			isAnswered = reply.WatchId == clientv3.InvalidWatchID
		}
	}
}

// The list and the deletion are too large for the proxy to buffer.
func TestAFrozenClientOfAProxyHoldsUpNobodyBehindHAProxy(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{behind(t, "haproxy", member)}, "--quorate-client-memory-bytes=134217728")
	const keys = 20
	ctx, direct, frozen := patiently(t), Client(t, member), narrowConn(t, proxy)
	putMebibytes(t, direct, keys)
	list := &pb.RangeRequest{Key: []byte("k/"), RangeEnd: []byte("l")}
	unread, err := frozen.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName, grpc.MaxCallRecvMsgSize(1<<30))
	Must(t, err)
	Must(t, unread.SendMsg(list))
	unread.Header()
	for range 2 {
		_, err = pb.NewKVClient(proxy.Conn()).Range(ctx, list, grpc.MaxCallRecvMsgSize(1<<30))
		Must(t, err)
	}

	watchAll(t, ctx, frozen, &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("l"), PrevKv: true})
	live, _ := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("m"), PrevKv: true})
	_, err = direct.Delete(ctx, "k/", clientv3.WithPrefix())
	Must(t, err)
	if reply, err := live.Recv(); err != nil || len(reply.Events) != keys {
		t.Fatalf("%d events, %v", len(reply.GetEvents()), err)
	}

	_, err = v3electionpb.NewElectionClient(member.Conn()).Campaign(ctx, &v3electionpb.CampaignRequest{Name: []byte("e"), Lease: int64(grant(t, direct))})
	Must(t, err)
	observer, err := v3electionpb.NewElectionClient(proxy.Conn()).Observe(ctx, &v3electionpb.LeaderRequest{Name: []byte("e")})
	Must(t, err)
	_, err = observer.Recv()
	Must(t, err)
}

func TestALargeRevisionDoesNotSendAWatcherOfAProxyToTheHistory(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	member := Single(t, Programs(t).Server)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member}, "--quorate-client-memory-bytes=1073741824")
	ctx, direct := patiently(t), Client(t, member)
	putMebibytes(t, direct, 6)
	stream, _ := watchAll(t, ctx, proxy.Conn(), &pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("l"), PrevKv: true})
	_, err := direct.Delete(ctx, "k/", clientv3.WithPrefix())
	Must(t, err)
	for range 3 {
		_, err = direct.Put(ctx, "k/small", "v")
		Must(t, err)
	}
	for _, events := range []int{6, 1, 1, 1} {
		if reply, err := stream.Recv(); err != nil || len(reply.Events) != events {
			t.Fatalf("%d events instead of %d, %v", len(reply.GetEvents()), events, err)
		}
	}
}
