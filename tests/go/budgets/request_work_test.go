package budgets

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

func allData() *pb.RangeRequest { return &pb.RangeRequest{Key: []byte("data/"), RangeEnd: end("data")} }

// comparisons are of every key, and hold.
func comparisons(count int) []*pb.RequestOp {
	compare := &pb.Compare{
		Key: []byte("data/"), RangeEnd: end("data"), Target: pb.Compare_VERSION, Result: pb.Compare_GREATER,
		TargetUnion: &pb.Compare_Version{Version: 0},
	}
	var operations []*pb.RequestOp
	for range count {
		operations = append(operations, nested(&pb.TxnRequest{Compare: []*pb.Compare{compare}}))
	}
	return operations
}

// TestOneRequestDoesNotStopOthers sends single requests that are allowed and have a member do as much as a request can.
func TestOneRequestDoesNotStopOthers(t *testing.T) {
	t.Parallel()
	n := beside(t)
	kv := pb.NewKVClient(n.connect())

	var writes []*pb.RequestOp
	for number := range 37_000 {
		writes = append(writes, deleteOp(short(number)), putOp(short(1<<20+number), 0))
	}
	n.within("a transaction of 74,000 puts and deletions", func() {
		_, err := kv.Txn(t.Context(), tree(writes))
		Must(t, err)
	})
	count := ByTier(200, 840)
	n.overtakes("many comparisons of every key", func() {
		reply, err := kv.Txn(t.Context(), tree(comparisons(count)))
		Must(t, err)
		if !reply.Succeeded {
			t.Error("they do not hold")
		}
	})
	n.within("many comparisons of every key, and a put", func() {
		_, err := kv.Txn(t.Context(), tree(append(comparisons(count), putOp([]byte("x"), 1))))
		if status.Code(err) != codes.ResourceExhausted {
			t.Errorf("%v, but every member would apply it in one piece", err)
		}
	})
	for _, count := range ByTier([]int{40}, []int{40, 128}) {
		var ranges []*pb.RequestOp
		for range count {
			ranges = append(ranges, rangeOp(allData()))
		}
		n.within("a transaction that answers with the whole store many times", func() {
			_, err := kv.Txn(t.Context(), &pb.TxnRequest{Success: ranges}, grpc.MaxCallRecvMsgSize(1<<20))
			if status.Code(err) != codes.ResourceExhausted {
				t.Errorf("%d ranges: %v, but the client takes a megabyte", count, err)
			}
		})
	}
	n.within("a deletion that answers with everything", func() {
		request := &pb.DeleteRangeRequest{Key: []byte("data/"), RangeEnd: end("data"), PrevKv: true}
		reply, err := kv.DeleteRange(t.Context(), request, grpc.MaxCallRecvMsgSize(1<<30))
		Must(t, err)
		if len(reply.PrevKvs) != keys || len(reply.PrevKvs[0].Value) != valueBytes {
			t.Errorf("%d keys", len(reply.PrevKvs))
		}
	})
}
