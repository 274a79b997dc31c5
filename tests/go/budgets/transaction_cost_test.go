package budgets

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

const (
	// workMax is the most work that a writing transaction may cost, bytes.
	workMax = 512 << 20
	// readsMax is how many of the largest values such a transaction may read. Each costs its size, 4 KiB, and 128 bytes with its key.
	readsMax = workMax / (requestBytes + 4096 + 128 + 16)
	// sortFactor is how many times as much a sorted value costs.
	sortFactor = 4
	// beyondSorting is a number of the largest values that a range cannot sort in one pass, and a proxy cannot hold.
	beyondSorting = 256<<20/requestBytes + 1
)

// valueComparisons each read all values from start to end, and hold.
func valueComparisons(start, end []byte, count int) []*pb.RequestOp {
	compare := &pb.Compare{
		Key: start, RangeEnd: end, Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL, TargetUnion: &pb.Compare_Value{Value: []byte("x")},
	}
	return slices.Repeat([]*pb.RequestOp{nested(&pb.TxnRequest{Compare: []*pb.Compare{compare}})}, count)
}

// comparingWrite compares all values of a prefix count times, and puts a key.
func comparingWrite(prefix string, count int) *pb.TxnRequest {
	return tree(append(valueComparisons([]byte(prefix+"/"), end(prefix), count), putOp([]byte("app/written"), 1)))
}

// keepingPuts write the first keys of a prefix again with the values that they have.
func keepingPuts(prefix string, count int) *pb.TxnRequest {
	var operations []*pb.RequestOp
	for number := range count {
		put := &pb.PutRequest{Key: key(prefix, number), IgnoreValue: true}
		operations = append(operations, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return tree(operations)
}

// sortedByValue must read all values of a prefix, but has a small answer.
func sortedByValue(prefix string) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: []byte(prefix + "/"), RangeEnd: end(prefix), SortTarget: pb.RangeRequest_VALUE, SortOrder: pb.RangeRequest_DESCEND, Limit: 1,
		KeysOnly: true,
	}
}

// expect waits for the answers, and fails the test for a code that is not listed.
func expect(t *testing.T, what string, streams []grpc.ClientStream, allowed ...codes.Code) {
	t.Helper()
	for _, stream := range streams {
		if err := stream.RecvMsg(nil); !slices.Contains(allowed, status.Code(err)) {
			t.Errorf("%s: %s (%v) instead of %v", what, status.Code(err), err, allowed)
			return
		}
	}
}

// TestTransactionsCannotStallTheApplyLoop sends small transactions that read large values again and again. Every member applies a
// writing transaction in one piece, also after a restart, so its cost in bytes must be bounded.
func TestTransactionsCannotStallTheApplyLoop(t *testing.T) {
	t.Parallel()
	const values = 10
	const under = readsMax / values
	together := ByTier(3, 8)
	s := member(t)
	n := besideAt(t, t.Context(), s, s)
	n.store("data", values, requestBytes)
	conn := n.connect()
	send := func(txn *pb.TxnRequest, count int) (streams []grpc.ClientStream) {
		request := encode(t, txn)
		for range count {
			streams = append(streams, ask(t, n.ctx, conn, txnPath, request))
		}
		return streams
	}

	n.within("transactions beyond the limit", func() {
		var texts []string
		for _, count := range []int{under + 1, 20 * under} {
			err := send(comparingWrite("data", count), 1)[0].RecvMsg(nil)
			if status.Code(err) != codes.ResourceExhausted {
				t.Errorf("%d comparisons and a put: %v instead of a refusal", count, err)
			}
			texts = append(texts, RenderError(err))
		}
		if texts[0] != texts[1] {
			t.Errorf("the refusal depends on the cost: %q", texts)
		}
	})
	n.overtakes("a transaction that only reads has no limit", func() {
		expect(t, "comparisons", send(tree(valueComparisons([]byte("data/"), end("data"), 8*under)), 1), codes.OK)
	})

	n.within("transactions just under the limit, on one connection", func() {
		expect(t, "one connection", send(comparingWrite("data", under), together), codes.OK)
	})
	request := encode(t, comparingWrite("data", under))
	// An answer to this call shows that the member has read the earlier calls of the connection. It does not touch the store.
	roundTrip := func(conn *grpc.ClientConn) {
		must(t, ask(t, n.ctx, conn, "/grpc.health.v1.Health/Check", message{}).RecvMsg(nil))
	}
	var conns []*grpc.ClientConn
	for i := range together {
		conns = append(conns, n.connect())
		roundTrip(conns[i])
	}
	n.within("the same on many connections", func() {
		var streams []grpc.ClientStream
		for _, conn := range conns {
			streams = append(streams, ask(t, n.ctx, conn, txnPath, request))
		}
		expect(t, "many connections", streams, codes.OK)
	})
	n.within("the same, cancelled at once", func() {
		var cancels []context.CancelFunc
		for _, conn := range conns {
			ctx, cancel := context.WithCancel(n.ctx)
			cancels = append(cancels, cancel)
			ask(t, ctx, conn, txnPath, request)
		}
		for i, cancel := range cancels {
			roundTrip(conns[i])
			cancel()
		}
		expect(t, "after the cancelled ones", send(comparingWrite("data", under), 1), codes.OK)
	})

	// These transactions cost nothing when they arrive. They may also run before the puts, so the large one may succeed.
	n.within("transactions behind the puts that make them expensive", func() {
		var requests []message
		for number := range values {
			requests = append(requests, compress(encode(t, putOp(key("late", number), requestBytes).GetRequestPut()).bytes)(nil))
		}
		var streams []grpc.ClientStream
		for _, request := range requests {
			streams = append(streams, ask(t, n.ctx, conn, putPath, request))
		}
		streams = append(streams, send(comparingWrite("late", under), together)...)
		beyond := send(comparingWrite("late", 20*under), 1)
		expect(t, "behind the puts", streams, codes.OK)
		expect(t, "beyond the limit behind the puts", beyond, codes.OK, codes.ResourceExhausted)
	})

	n.within("transactions that read their own puts", func() {
		own := func(prefix string, reads int) *pb.TxnRequest {
			puts := []*pb.RequestOp{putOp(key(prefix, 0), requestBytes/2), putOp(key(prefix, 1), requestBytes/2)}
			return tree(append(puts, slices.Repeat([]*pb.RequestOp{rangeOp(sortedByValue(prefix))}, reads)...))
		}
		expect(t, "own puts beyond the limit", send(own("own", 2*readsMax), 1), codes.ResourceExhausted)
		var streams []grpc.ClientStream
		for number := range together {
			streams = append(streams, send(own(string(key("own", number)), readsMax/sortFactor*9/10), 1)...)
		}
		expect(t, "own puts under the limit", streams, codes.OK)
	})
}

// TestKeptValuesAreChargedToTheQuota pipelines puts with ignore_value. They are tiny, but each stores its whole value again.
func TestKeptValuesAreChargedToTheQuota(t *testing.T) {
	t.Parallel()
	const quota, reserve, size = 16 << 20, 4 << 20, 300_000
	const bound = quota + reserve + requestBytes
	keep := keepingPuts("data", 4)
	for what, c := range map[string]struct {
		isFull, isLate bool
		path           string
	}{
		"transactions at a full store":         {isFull: true, path: txnPath},
		"puts at a full store":                 {isFull: true, path: putPath},
		"transactions at a store with room":    {path: txnPath},
		"puts behind the put of a large value": {isLate: true, path: putPath},
	} {
		t.Run(what, func(t *testing.T) {
			s := member(t, "--quota-backend-bytes=16777216")
			ctx, conn := t.Context(), s.Conn()
			if c.isLate {
				storeValues(t, ctx, s, "data", 1, 1)
			} else {
				storeValues(t, ctx, s, "data", 4, size)
			}
			for number := 0; c.isFull; number++ {
				_, err := pb.NewKVClient(conn).Put(ctx, putOp(key("filler", number), 1_000_000).GetRequestPut())
				if err != nil {
					if !strings.Contains(err.Error(), "database space exceeded") {
						t.Fatal(err)
					}
					break
				}
			}

			request := encode(t, keep)
			if c.path == putPath {
				request = encode(t, keep.Success[0].GetRequestPut())
			}
			// The member finds all requests at once when it continues, so it admits them before it has applied any.
			s.Pause()
			var streams []grpc.ClientStream
			if c.isLate {
				streams = append(streams, ask(t, ctx, conn, putPath, compress(encode(t, putOp(key("data", 0), size).GetRequestPut()).bytes)(nil)))
			}
			for range 100 {
				streams = append(streams, ask(t, ctx, conn, c.path, request))
			}
			s.Signal(syscall.SIGCONT)
			expect(t, what, streams, codes.OK, codes.ResourceExhausted)

			state, err := s.Status()
			must(t, err)
			if state.DbSizeInUse > bound {
				t.Errorf("the store has %d bytes, and the quota, its reserve and one request are %d", state.DbSizeInUse, bound)
			}
		})
	}
}

func TestATransactionFindsTheLastKeyWithoutVisitingTheOthers(t *testing.T) {
	t.Parallel()
	n := beside(t)
	last := allData()
	last.SortOrder, last.Limit = pb.RangeRequest_DESCEND, 2
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{putOp(key("data", keys), 1)}}
	for range 100 {
		txn.Success = append(txn.Success, rangeOp(last))
	}

	reply, err := pb.NewKVClient(n.s.Conn()).Txn(n.ctx, txn)
	must(t, err)
	found := reply.Responses[100].GetResponseRange()
	if found.Count != keys+1 || !found.More || len(found.Kvs) != 2 || !bytes.Equal(found.Kvs[1].Key, key("data", keys-1)) {
		t.Errorf("%.300s", found)
	}
}
