package overload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

const (
	rangePath       = "/etcdserverpb.KV/Range"
	rangeStreamPath = "/etcdserverpb.KV/RangeStream"
	// The proxy's own budget never fills in these tests, so only the member's can be the reason to close a client.
	ampleBudget = "--quorate-client-memory-bytes=1073741824"
	// With this budget a list of the long keys is too large for the proxy to buffer, so the member holds it. A few do not fill it.
	streamingBudget = "--quorate-client-memory-bytes=62914560"
)

// fixedWindow keeps gRPC from reading more than 64 KiB ahead of the test.
var fixedWindow = grpc.WithStaticStreamWindowSize(64 << 10)

func longKeys() *pb.RangeRequest {
	return &pb.RangeRequest{Key: bytesOf("long/"), RangeEnd: bytesOf("long0"), KeysOnly: true}
}

// leaveUnread makes a call on a new connection, and returns when its response has begun.
func leaveUnread(t *testing.T, s *Side, path string, request *pb.RangeRequest) (grpc.ClientStream, error) {
	return leaveUnreadOn(t, apart(t, s, fixedWindow), path, request)
}

func leaveUnreadOn(t *testing.T, conn *grpc.ClientConn, path string, request *pb.RangeRequest) (grpc.ClientStream, error) {
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, path, grpc.MaxCallRecvMsgSize(1<<30))
	Must(t, err)
	Must(t, stream.SendMsg(request))
	if header, _ := stream.Header(); header == nil {
		return nil, stream.RecvMsg(&pb.RangeResponse{})
	}
	return stream, nil
}

// watchFromStart creates a watcher on a new connection, and reads none of its events.
func watchFromStart(t *testing.T, s *Side, key string) error {
	stream, err := pb.NewWatchClient(apart(t, s, fixedWindow)).Watch(t.Context())
	Must(t, err)
	create := &pb.WatchCreateRequest{Key: bytesOf(key), StartRevision: 1}
	Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	reply, err := stream.Recv()
	if err == nil && reply.Canceled {
		return errors.New(reply.CancelReason)
	}
	return err
}

func readsKeys(t *testing.T, stream grpc.ClientStream, keys int) {
	t.Helper()
	reply := &pb.RangeResponse{}
	if err := stream.RecvMsg(reply); err != nil || len(reply.Kvs) != keys {
		t.Errorf("a client that had paused: %d keys of %d, %v", len(reply.Kvs), keys, err)
	}
}

// The values together exceed the memory that the member allows for the proxy's connection.
func TestUnreadValuesAtAProxyTakeNoMemoryOfTheMember(t *testing.T) {
	t.Parallel()
	proxy := NewSide(withLargeAnswers(t, false).Server.StartProxy(ampleBudget))
	var paused []grpc.ClientStream
	for range 40 {
		stream, err := leaveUnread(t, proxy, rangePath, get("large"))
		Must(t, err)
		paused = append(paused, stream)
	}

	Must(t, only(proxy.KV.Put(timeout(t, ReadyLimit), put("small", "v"))))
	for _, stream := range paused {
		readsKeys(t, stream, 1)
	}
}

// Together the unread responses exceed the member's budget. As with etcd's proxy, no other client may notice them.
func TestStalledClientsOfAProxyLockNobodyOut(t *testing.T) {
	t.Parallel()
	ranging := func(path string, request *pb.RangeRequest) func(*testing.T, *Side) error {
		return func(t *testing.T, s *Side) error { return only(leaveUnread(t, s, path, request)) }
	}
	for name, stall := range map[string]func(*testing.T, *Side) error{
		"lists of keys":   ranging(rangePath, longKeys()),
		"lists of values": ranging(rangePath, &pb.RangeRequest{Key: bytesOf("large"), RangeEnd: bytesOf("largf")}),
		"range streams":   ranging(rangeStreamPath, longKeys()),
		"watches":         func(t *testing.T, s *Side) error { return watchFromStart(t, s, "large") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			member := withLargeAnswers(t, false)
			large := strings.Repeat("v", 1_400_000)
			for number := range 3 {
				Must(t, only(member.KV.Put(timeout(t, ReadyLimit), put(fmt.Sprint("large/", number), large))))
			}
			proxy := NewSide(member.Server.StartProxy(ampleBudget))
			bystander, err := leaveUnread(t, proxy, rangePath, get("large"))
			Must(t, err)

			list := lister(t, proxy)
			for stalled := range 40 {
				Must(t, stall(t, proxy))
				if stalled%4 == 3 {
					Must(t, errors.Join(list(), watchFromStart(t, proxy, "quiet")))
				}
			}

			Must(t, only(proxy.KV.Put(timeout(t, ReadyLimit), put("other", large))))
			readsKeys(t, bystander, 1)
		})
	}
}

// The proxy cannot buffer these lists, so they fill the member's share for one of its connections.
func TestReadsAtAProxyAvoidAConnectionThatIsFull(t *testing.T) {
	t.Parallel()
	proxy := NewSide(withLargeAnswers(t, false).Server.StartProxy(streamingBudget))
	list := lister(t, proxy)
	for range 4 {
		Must(t, only(leaveUnread(t, proxy, rangePath, longKeys())))
		Must(t, list())
	}

	// Further lists fill the member's whole budget, and it closes connections. etcd's client repeats a read that this interrupts.
	client := Client(t, proxy.Server)
	for range 4 {
		Must(t, only(leaveUnread(t, proxy, rangePath, longKeys())))
		Must(t, only(client.Get(timeout(t, ReadyLimit), "long/", clientv3.WithPrefix(), clientv3.WithKeysOnly())))
	}
}

// busyClient returns a connection that reads a steady watch, until the test ends or the proxy closes it.
func busyClient(t *testing.T, member, proxy *Side) *grpc.ClientConn {
	conn := apart(t, proxy, fixedWindow)
	stream, err := pb.NewWatchClient(conn).Watch(t.Context())
	Must(t, err)
	Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchKey("busy")}}))
	Must(t, only(stream.Recv()))

	var wait sync.WaitGroup
	t.Cleanup(wait.Wait)
	wait.Go(func() {
		pace, event := time.NewTicker(100*time.Millisecond), put("busy", strings.Repeat("v", 50_000))
		defer pace.Stop()
		for only(member.KV.Put(t.Context(), event)) == nil && only(stream.Recv()) == nil {
			<-pace.C
		}
	})
	return conn
}

// The client's connection keeps moving, so only the unread responses themselves show that it has stalled.
func TestABusyClientOfAProxyLocksNobodyOut(t *testing.T) {
	t.Parallel()
	member := withLargeAnswers(t, false)
	proxy := NewSide(member.Server.StartProxy(streamingBudget))
	busy := busyClient(t, member, proxy)
	for range 3 {
		Must(t, only(leaveUnreadOn(t, busy, rangePath, longKeys())))
	}

	// Writes and locks have their own connection to the member, so they need not wait for the proxy to act.
	Must(t, only(proxy.KV.Put(timeout(t, ReadyLimit), put("small", "v"))))
	Must(t, only(v3lockpb.NewLockClient(proxy.Server.Conn()).Lock(timeout(t, ReadyLimit), &v3lockpb.LockRequest{Name: bytesOf("lock")})))

	awaitClosing(t, proxy.Server)
	Eventually(t, ReadyLimit, "a list beside the busy client", lister(t, proxy))
}

func TestAProxyKeepsAStalledClientWhileTheMemberHasRoom(t *testing.T) {
	t.Parallel()
	member := withLargeAnswers(t, false)
	paused, err := leaveUnread(t, NewSide(member.Server.StartProxy(streamingBudget)), rangePath, longKeys())
	Must(t, err)

	// The proxy asks with a range that has no key. It has judged the first answer when it asks again.
	const probes = `grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}`
	Eventually(t, ReadyLimit, "probes for congestion", func() error {
		if count, _ := strconv.Atoi(samples(t, member)[probes]); count < 2 {
			return Wanted("two")
		}
		return nil
	})
	readsKeys(t, paused, 100)
}

// pauseSnapshot reads the beginning of a snapshot, and returns a function that reads the rest.
func pauseSnapshot(t *testing.T, s *Side) (finish func()) {
	snapshot, err := pb.NewMaintenanceClient(apart(t, s, fixedWindow)).Snapshot(t.Context(), &pb.SnapshotRequest{})
	Must(t, err)
	Must(t, only(snapshot.Recv()))

	return func() {
		for err == nil {
			_, err = snapshot.Recv()
		}
		if !errors.Is(err, io.EOF) {
			t.Error(err)
		}
	}
}

// The snapshot has waited longest, and is charged more than any list.
func TestAProxyKeepsAPausedSnapshotBesideStalledClients(t *testing.T) {
	t.Parallel()
	proxy := NewSide(withLargeAnswers(t, false).Server.StartProxy(streamingBudget))
	finishSnapshot := pauseSnapshot(t, proxy)
	for range 3 {
		Must(t, only(leaveUnread(t, proxy, rangePath, longKeys())))
	}

	awaitClosing(t, proxy.Server)
	finishSnapshot()
}

// The member admits the lists of a burst before it knows their size, and then closes their connection.
func TestASnapshotThroughAProxyOutlivesTheConnectionForReads(t *testing.T) {
	t.Parallel()
	member := withLargeAnswers(t, false)
	proxy := NewSide(member.Server.StartProxy(streamingBudget))
	finishSnapshot := pauseSnapshot(t, proxy)

	conn := apart(t, proxy, fixedWindow)
	for range 30 {
		stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, rangePath)
		Must(t, err)
		Must(t, stream.SendMsg(longKeys()))
	}

	awaitClosing(t, member.Server)
	finishSnapshot()
}

// slowLink reads 50 KB a second, until its context ends.
type slowLink struct {
	net.Conn
	slow context.Context
}

func (link slowLink) Read(buffer []byte) (int, error) {
	select {
	case <-link.slow.Done():
		return link.Conn.Read(buffer)
	case <-time.After(100 * time.Millisecond):
		return link.Conn.Read(buffer[:min(len(buffer), 5_000)])
	}
}

// The three lists together congest the member, and the slow ones have been waiting longest.
func TestAProxyKeepsSlowReadersBesideAStalledClient(t *testing.T) {
	t.Parallel()
	proxy := NewSide(withLargeAnswers(t, false).Server.StartProxy(streamingBudget))
	slow, speedUp := context.WithCancel(t.Context())
	defer speedUp()
	dial := grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		return slowLink{connection, slow}, err
	})

	var readers []grpc.ClientStream
	for range 2 {
		conn := apart(t, proxy, dial, grpc.WithStaticStreamWindowSize(16<<20), grpc.WithStaticConnWindowSize(16<<20))
		stream, err := leaveUnreadOn(t, conn, rangePath, longKeys())
		Must(t, err)
		readers = append(readers, stream)
	}
	Must(t, only(leaveUnread(t, proxy, rangePath, longKeys())))

	awaitClosing(t, proxy.Server)
	speedUp()
	for _, stream := range readers {
		readsKeys(t, stream, 100)
	}
}
