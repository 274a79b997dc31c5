package overload

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

const (
	rangePath       = "/etcdserverpb.KV/Range"
	rangeStreamPath = "/etcdserverpb.KV/RangeStream"
	// The proxy's own budget never fills in these tests, so only the member's can be the reason to close a client.
	ampleBudget = "--quorate-client-memory-bytes=1073741824"
)

// fixedWindow keeps gRPC from reading more than 64 KiB ahead of the test.
var fixedWindow = grpc.WithStaticStreamWindowSize(64 << 10)

func longKeys() *pb.RangeRequest {
	return &pb.RangeRequest{Key: bytesOf("long/"), RangeEnd: bytesOf("long0"), KeysOnly: true}
}

// leaveUnread makes a call on a new connection, and returns when its response has begun.
func leaveUnread(t *testing.T, s *Side, path string, request *pb.RangeRequest) (grpc.ClientStream, error) {
	conn := apart(t, s, fixedWindow)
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

// The member holds these responses until they are read. The proxy must close their clients, and no others.
func TestStalledClientsOfAProxyLockNobodyOut(t *testing.T) {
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
			member := withLargeAnswers(t, false)
			large := strings.Repeat("v", 1_400_000)
			for number := range 3 {
				Must(t, only(member.KV.Put(timeout(t, ReadyLimit), put(fmt.Sprint("large/", number), large))))
			}
			proxy := NewSide(member.Server.StartProxy(ampleBudget))
			bystander, err := leaveUnread(t, proxy, rangePath, get("large"))
			Must(t, err)

			// On a slow machine, the proxy closes the first client before the member refuses one.
			for stalled := 0; !strings.Contains(proxy.Server.LogText(), "closed a connection"); stalled++ {
				if err := stall(t, proxy); err != nil && strings.Contains(err.Error(), rpctypes.ErrTooManyRequests.Error()) {
					break
				} else if err != nil || stalled == 200 {
					t.Fatalf("no refusal after %d stalled clients: %v", stalled, err)
				}
			}

			awaitClosing(t, proxy.Server)
			Eventually(t, ReadyLimit, "calls beside stalled clients", func() error {
				return errors.Join(only(proxy.KV.Put(timeout(t, ReadyLimit), put("other", large))), watchFromStart(t, proxy, "quiet"))
			})
			Must(t, lister(t, proxy)())
			readsKeys(t, bystander, 1)
		})
	}
}

func TestAProxyKeepsAStalledClientWhileTheMemberHasRoom(t *testing.T) {
	member := withLargeAnswers(t, false)
	paused, err := leaveUnread(t, NewSide(member.Server.StartProxy(ampleBudget)), rangePath, longKeys())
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
