package budgets

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

// These clients ask for more than a server can hold at once, and behave well. They are slowed down, and get all of it.

// smallMemory is far below what the clients ask for.
const smallMemory = 400 << 20

func together(count int, call func(number int)) {
	var callers sync.WaitGroup
	for number := range count {
		callers.Go(func() { call(number) })
	}
	callers.Wait()
}

func TestLargePutsOfOneConnectionAllSucceed(t *testing.T) {
	t.Parallel()
	atEachDoor(t, withoutUsers, func(t *testing.T, n *neighbour) {
		n.memoryMax.Store(smallMemory)
		kv, value := pb.NewKVClient(n.connect()), make([]byte, 1_000_000)
		n.within("550 puts of 1 MB at once", func() {
			together(550, func(number int) {
				if _, err := kv.Put(n.ctx, &pb.PutRequest{Key: key("data", number), Value: value}); err != nil {
					t.Errorf("put %d: %v", number, err)
				}
			})
		})
	})
}

// TestWatchersThatReadGetALargeDeletion has watchers that are equal, that differ, that share a stream, and that take fragments.
func TestWatchersThatReadGetALargeDeletion(t *testing.T) {
	t.Parallel()
	const values, size, each = 40, 1_000_000, 2
	streams := ByTier(7, 14)
	atEachDoor(t, withoutUsers, func(t *testing.T, n *neighbour) {
		n.store("data", values, size)
		n.memoryMax.Store(smallMemory)
		conn, kv := n.connect(), pb.NewKVClient(n.s.Conn())
		var open []pb.Watch_WatchClient
		for number := range streams {
			stream, err := pb.NewWatchClient(conn).Watch(n.ctx, grpc.MaxCallRecvMsgSize(1<<30))
			must(t, err)
			for range each {
				create := &pb.WatchCreateRequest{Key: []byte("data/"), RangeEnd: key("data0", number/3), PrevKv: true, Fragment: number == 0}
				must(t, stream.Send(watchOf(create)))
				succeeds(t)(stream.Recv())
			}
			open = append(open, stream)
		}

		// The revisions at which the watchers began are gone.
		n.await(3)
		newest, err := kv.Range(n.ctx, &pb.RangeRequest{Key: []byte("neighbour")})
		must(t, err)
		succeeds(t)(kv.Compact(n.ctx, &pb.CompactionRequest{Revision: newest.Header.Revision}))

		n.within("more previous values than the server may hold", func() {
			succeeds(t)(kv.DeleteRange(n.ctx, &pb.DeleteRangeRequest{Key: []byte("data/"), RangeEnd: end("data")}))
			succeeds(t)(kv.Put(n.ctx, &pb.PutRequest{Key: key("data", values)}))
			together(streams, func(number int) {
				if err := readDeletion(open[number], each, values, size); err != nil {
					t.Errorf("stream %d: %v", number, err)
				}
			})
		})
	})
}

// readDeletion expects for each watcher the deletion of all values in one response, and then a put of the next key.
func readDeletion(stream pb.Watch_WatchClient, watchers, values, size int) error {
	seen := map[int64]int{}
	for missing := watchers * (values + 1); missing > 0; {
		reply, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, event := range reply.Events {
			number := seen[reply.WatchId]
			if !bytes.Equal(event.Kv.Key, key("data", number)) || number < values && len(event.PrevKv.GetValue()) != size {
				return fmt.Errorf("event %d is of %s after %d bytes", number, event.Kv.Key, len(event.PrevKv.GetValue()))
			}
			seen[reply.WatchId]++
			missing--
		}
		if reply.Canceled || seen[reply.WatchId] < values && !reply.Fragment {
			return fmt.Errorf("a response ends after %d events; cancelled: %v %s", seen[reply.WatchId], reply.Canceled, reply.CancelReason)
		}
	}
	return nil
}

func TestLargeReadsOfOneConnectionAllPassTheProxy(t *testing.T) {
	t.Parallel()
	s := member(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*ReadyLimit)
	defer cancel()
	storeValues(t, ctx, s, "data", 22, 100_000)

	kv := pb.NewKVClient(s.StartProxy().Conn())
	together(600, func(number int) {
		if reply, err := kv.Range(ctx, allData()); len(reply.GetKvs()) != 22 {
			t.Errorf("read %d has %d keys: %v", number, len(reply.GetKvs()), err)
		}
	})
}

// TestAnswersWaitForRoomInTheProxy asks for more at once than the proxy's budget holds.
func TestAnswersWaitForRoomInTheProxy(t *testing.T) {
	t.Parallel()
	const size = 300_000
	budget, values, readers, watchers := ByTier(defaultBudget/4, defaultBudget), ByTier(25, 100), 40, ByTier(900, 3_600)
	s := member(t)
	proxy := s.StartProxy("--namespace=n/", budgetFlag(budget))
	CapMemory(t, proxy, func() int { return 2 * budget })
	ctx, cancel := context.WithTimeout(t.Context(), 5*ReadyLimit)
	defer cancel()
	storeValues(t, ctx, s, "n/data", values, size)
	kv := pb.NewKVClient(proxy.Conn())

	together(readers, func(number int) {
		if reply, err := kv.Range(ctx, allData(), grpc.MaxCallRecvMsgSize(1<<30)); len(reply.GetKvs()) != values {
			t.Errorf("read %d has %d keys: %v", number, len(reply.GetKvs()), err)
		}
	})

	succeeds(t)(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key("data", 1)}))
	stream, err := pb.NewWatchClient(proxy.Conn()).Watch(ctx)
	must(t, err)
	for number := range watchers {
		must(t, stream.Send(watchOf(&pb.WatchCreateRequest{Key: []byte("data/"), RangeEnd: key("data0", number), PrevKv: true})))
		succeeds(t)(stream.Recv())
	}
	read := make(chan error, 1)
	go func() { read <- readDeletion(stream, watchers, 1, size) }()
	succeeds(t)(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key("data", 0)}))
	succeeds(t)(kv.Put(ctx, &pb.PutRequest{Key: key("data", 1)}))
	must(t, <-read)
}
