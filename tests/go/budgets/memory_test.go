package budgets

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"

	. "quorate/tests/harness"
)

// budgetFlag gives a process less memory for clients, so that less work fills it.
func budgetFlag(bytes int) string { return fmt.Sprint("--quorate-client-memory-bytes=", bytes) }

// holder makes a server hold count of the largest messages for one connection.
type holder func(n *neighbour, ctx context.Context, conn *grpc.ClientConn, count int)

func field(number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
}

// paddedWaiters wait for a lock or an election. A field that the server does not know fills the request.
func paddedWaiters(path string) holder {
	return func(n *neighbour, ctx context.Context, conn *grpc.ClientConn, count int) {
		request := compress(field(15, make([]byte, requestBytes)))(field(1, []byte("app/lock")))
		for range count {
			ask(n.t, ctx, conn, path, request)
		}

		// A server that refused all of them would hold nothing. It may refuse nearly all that come at once, so more follow singly.
		Eventually(n.t, ReadyLimit, "a call that waits", func() error {
			n.await(1)
			queue := &pb.RangeRequest{Key: []byte("app/lock/"), RangeEnd: end("app/lock"), CountOnly: true}
			reply, err := pb.NewKVClient(n.s.Conn()).Range(n.ctx, queue)
			if must(n.t, err); reply.Count < 2 {
				ask(n.t, ctx, conn, path, request)
				return Wanted("two keys, there are %d", reply.Count)
			}
			return nil
		})
	}
}

// longPasswords need no credentials. The names differ, because equal log-ins share one check.
func longPasswords(n *neighbour, _ context.Context, conn *grpc.ClientConn, count int) {
	withName := compress(field(2, []byte(strings.Repeat("p", requestBytes))))
	for number := range count {
		ask(n.t, n.t.Context(), conn, "/etcdserverpb.Auth/Authenticate", withName(field(1, key("user", number))))
	}
}

// longWatchers have keys that differ, because a proxy merges equal watchers.
func longWatchers(n *neighbour, ctx context.Context, conn *grpc.ClientConn, count int) {
	suffix := func(number int) []byte { return fmt.Appendf(nil, "%16p%06d", conn, number) }
	whole := encode(n.t, watchOf(&pb.WatchCreateRequest{Key: slices.Concat([]byte("app/"), make([]byte, requestBytes), suffix(0))})).bytes
	withSuffix := compress(whole[:len(whole)-len(suffix(0))])

	stream := begin(n.t, ctx, conn, watchPath, withSuffix(suffix(0)))
	for number := range count {
		reply := &pb.WatchResponse{}
		must(n.t, stream.RecvMsg(reply))
		if reply.Canceled && !strings.Contains(reply.CancelReason, "too many requests") {
			n.t.Fatalf("watcher %d is refused with %.200q", number, reply.CancelReason)
		}
		must(n.t, stream.SendMsg(withSuffix(suffix(number+1))))
	}
}

// longMetadata repeats one header, which HPACK sends once and then refers to with one byte.
func longMetadata(n *neighbour, ctx context.Context, conn *grpc.ClientConn, count int) {
	const headerBytes, headers = 3_000, 20
	ctx = metadata.AppendToOutgoingContext(ctx, slices.Repeat([]string{"padding", strings.Repeat("p", headerBytes)}, headers)...)
	calls := count * requestBytes / (headerBytes * headers)
	n.memoryMax.Add(int64(calls * callBytes))
	for range calls {
		begin(n.t, ctx, conn, watchPath)
	}
}

// hold returns when the server has taken in what the holders sent, each on its own connection.
func (n *neighbour) hold(count int, holders ...holder) {
	n.t.Helper()
	alice := as(n.t.Context(), logIn(n.t, n.s, "alice"))
	for _, hold := range holders {
		conn := n.connect()
		hold(n, alice, conn, count)
		// Any answer to a later call shows that the server has read the earlier ones.
		ask(n.t, alice, conn, rangePath, encode(n.t, &pb.RangeRequest{Key: []byte("app/x")})).RecvMsg(nil)
	}
	n.settle()
}

// TestWaitingRequestsAreCounted sends a few kilobytes that inflate to more than the bound for requests that a server holds.
func TestWaitingRequestsAreCounted(t *testing.T) {
	t.Parallel()
	budget := ByTier(defaultBudget/16, defaultBudget)
	// One connection has half of the budget, and the process needs room for itself.
	heldMax := budget/2 + 128<<20
	beyondHeld := heldMax / requestBytes * 11 / 10
	for what, hold := range map[string]holder{
		"log-ins":   longPasswords,
		"watchers":  longWatchers,
		"locks":     paddedWaiters("/v3lockpb.Lock/Lock"),
		"campaigns": paddedWaiters("/v3electionpb.Election/Campaign"),
		"metadata":  longMetadata,
	} {
		t.Run(what, func(t *testing.T) {
			atEachDoor(t, withUsers, func(t *testing.T, n *neighbour) {
				n.memoryMax.Store(int64(heldMax))
				n.within(what, func() { n.hold(beyondHeld, hold) })
			}, budgetFlag(budget))
		})
	}
}

// TestManyConnectionsStayBelowTheMemoryBound fills the bounds together, from connections that each stay below their share.
func TestManyConnectionsStayBelowTheMemoryBound(t *testing.T) {
	t.Parallel()
	atEachDoor(t, withUsers, func(t *testing.T, n *neighbour) {
		holders := slices.Repeat([]holder{longWatchers, paddedWaiters("/v3lockpb.Lock/Lock")}, 6)
		n.within("watchers and locks of 12 connections", func() { n.hold(135, holders...) })
	})
}

// TestUnreadRangesAreCounted asks for 2.8 GB and reads none of it. A sorted range cannot be streamed from the index as others are.
func TestUnreadRangesAreCounted(t *testing.T) {
	t.Parallel()
	atEachDoor(t, withoutUsers, func(t *testing.T, n *neighbour) {
		n.store("data", 20, requestBytes)
		request := allData()
		request.SortTarget, request.SortOrder = pb.RangeRequest_VALUE, pb.RangeRequest_DESCEND
		n.within("100 unread ranges sorted by value", func() {
			var streams []grpc.ClientStream
			for range 10 {
				conn := n.connect()
				for range 10 {
					streams = append(streams, ask(t, n.ctx, conn, rangePath, encode(t, request)))
				}
			}
			// The headers come with the start of an answer or with a refusal.
			for _, stream := range streams {
				stream.Header()
			}
			n.settle()
		})
	})
}

// TestUnreadEventsAreBoundedAndKept makes 3 GB of events for watchers that do not read, most of them in one revision.
func TestUnreadEventsAreBoundedAndKept(t *testing.T) {
	t.Parallel()
	const values, size, overwrites = 16, 1_000_000, 3
	atEachDoor(t, withoutUsers, func(t *testing.T, n *neighbour) {
		n.store("data", values, size)
		made := 0
		watch := func(conn *grpc.ClientConn, watchers int) grpc.ClientStream {
			stream := begin(t, n.ctx, conn, watchPath)
			for range watchers {
				// The ranges differ, so the watchers cannot share their answers.
				made++
				create := &pb.WatchCreateRequest{Key: []byte("data/"), RangeEnd: key("data0", made), PrevKv: true}
				must(t, stream.SendMsg(encode(t, watchOf(create))))
				must(t, stream.RecvMsg(nil))
			}
			return stream
		}
		crowd := n.connect()
		watch(crowd, 80)
		for range 60 {
			watch(crowd, 1)
		}
		// The server may close the heaviest connection, so the late reader has its own.
		late := watch(n.connect(), 2)

		n.within("142 unread watchers of a large deletion", func() {
			n.store("data", overwrites, size)
			succeeds(t)(pb.NewKVClient(n.s.Conn()).DeleteRange(n.ctx, &pb.DeleteRangeRequest{Key: []byte("data/"), RangeEnd: end("data")}))
			n.store("data", 1, 1)
			n.settle()
		})

		var wanted []string
		note := func(kind mvccpb.Event_EventType, key []byte, previousBytes int) string {
			return fmt.Sprintf("%s %s after %d bytes", kind, key, previousBytes)
		}
		for number := range overwrites {
			wanted = append(wanted, note(mvccpb.PUT, key("data", number), size))
		}
		for number := range values {
			wanted = append(wanted, note(mvccpb.DELETE, key("data", number), size))
		}
		wanted = append(wanted, note(mvccpb.PUT, key("data", 0), 0))

		seen := map[int64][]string{}
		for complete := 0; complete < 2; {
			reply := &pb.WatchResponse{}
			must(t, late.RecvMsg(reply))
			events := seen[reply.WatchId]
			for _, event := range reply.Events {
				events = append(events, note(event.Type, event.Kv.Key, len(event.PrevKv.GetValue())))
			}
			if reply.Canceled || len(events) > len(wanted) || !slices.Equal(events, wanted[:len(events)]) {
				t.Fatalf("watcher %d got %q instead of %q; cancel reason %q", reply.WatchId, events, wanted, reply.CancelReason)
			}
			if seen[reply.WatchId] = events; len(events) == len(wanted) {
				complete++
			}
		}
	})
}
