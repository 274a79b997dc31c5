// Package budgets has clients ask for as much as a request can. It measures what others notice of it, and what the answers disclose.
package budgets

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	. "quorate/tests/harness"
)

const (
	// defaultBudget is the memory for clients if no flag or limit sets it.
	defaultBudget = 1 << 30
	// memoryMax is what docs/limits.md lets clients make a process hold. The manual adds the data, and the three amounts below.
	memoryMax = 2 * defaultBudget
	// connectionBytes and callBytes are for each connection and open call, aheadBytes for what one connection may send ahead.
	connectionBytes, callBytes, aheadBytes = 30_000, 3_000, 16 << 20
	// keys and valueBytes make a store of 35 MB.
	keys, valueBytes = 75_000, 470
)

// neighbour is a client that only ever writes one small key, one put after the other.
type neighbour struct {
	t *testing.T
	// s is the member. All clients connect to door, which is the member or a proxy in front of it.
	s, door *Server
	// ctx carries root's token if authentication is on.
	ctx   context.Context
	waits *Waits
	// memoryMax is the cap for each process.
	memoryMax atomic.Int64
	puts      atomic.Int64
	failure   atomic.Pointer[error]
}

// member starts a server whose timeouts are so long that a busy machine fails no request.
func member(t *testing.T, flags ...string) *Server {
	t.Helper()
	return Single(t, Programs(t).Server, append(flags, "--election-timeout=30000")...)
}

// beside starts a member with data, and a neighbour who writes until the test ends.
func beside(t *testing.T) *neighbour {
	t.Helper()
	s := member(t)
	n := besideAt(t, t.Context(), s, s)
	n.fill()
	return n
}

// besideAt starts a neighbour at a door of a member, and caps the memory of both.
func besideAt(t *testing.T, ctx context.Context, s, door *Server) *neighbour {
	t.Helper()
	n := &neighbour{t: t, s: s, door: door, ctx: ctx}
	processes := slices.Compact([]*Server{s, door})
	n.waits = MeasureWaits(t, processes...)
	// No test has more than 200 connections at a time, and few of them send much.
	n.memoryMax.Store(memoryMax + 200*connectionBytes + 2_000*callBytes + 2*aheadBytes)
	for _, process := range processes {
		CapMemory(t, process, func() int { return int(n.memoryMax.Load()) })
	}

	kv := pb.NewKVClient(n.connect())
	var writer sync.WaitGroup
	writer.Go(func() {
		for ctx.Err() == nil && !n.hasEnded() {
			n.waits.During(func() {
				if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("neighbour"), Value: []byte("v")}); err != nil {
					n.failure.Store(&err)
				}
			})
			n.puts.Add(1)
		}
	})
	t.Cleanup(writer.Wait)
	return n
}

// atEachDoor runs a test at a new member, and at a proxy in front of another one. prepare returns the neighbour's context.
// The flags are for the door.
func atEachDoor(t *testing.T, prepare func(*testing.T, *Server) context.Context, test func(*testing.T, *neighbour), flags ...string) {
	for _, name := range []string{"member", "proxy"} {
		t.Run(name, func(t *testing.T) {
			var memberFlags []string
			if name == "member" {
				memberFlags = flags
			}
			s := member(t, memberFlags...)
			ctx, cancel := context.WithTimeout(prepare(t, s), 3*ReadyLimit)
			defer cancel()
			door := s
			if name == "proxy" {
				door = s.StartProxy(flags...)
			}
			test(t, besideAt(t, ctx, s, door))
		})
	}
}

func withoutUsers(t *testing.T, _ *Server) context.Context { return t.Context() }

func (n *neighbour) hasEnded() bool { return n.s.Ended() || n.door.Ended() }

// fill writes the keys, many at a time.
func (n *neighbour) fill() {
	n.t.Helper()
	n.memoryMax.Add(keys * valueBytes)
	kv := pb.NewKVClient(n.s.Conn())
	for first := 0; first < keys; first += 100 {
		txn := &pb.TxnRequest{}
		for number := first; number < first+100; number++ {
			txn.Success = append(txn.Success, putOp(key("data", number), valueBytes))
		}
		_, err := kv.Txn(n.ctx, txn)
		must(n.t, err)
	}
}

// store writes large values below a prefix.
func (n *neighbour) store(prefix string, count, size int) {
	n.t.Helper()
	n.memoryMax.Add(int64(count * size))
	storeValues(n.t, n.ctx, n.s, prefix, count, size)
}

func storeValues(t *testing.T, ctx context.Context, s *Server, prefix string, count, size int) {
	t.Helper()
	value := make([]byte, size)
	for number := range count {
		_, err := pb.NewKVClient(s.Conn()).Put(ctx, &pb.PutRequest{Key: key(prefix, number), Value: value})
		must(t, err)
	}
}

// connect opens a connection of its own. Its windows do not grow, so an answer that the test does not read stays in the server.
func (n *neighbour) connect() *grpc.ClientConn {
	n.t.Helper()
	conn, err := grpc.NewClient(n.door.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry(),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(16<<20))
	must(n.t, err)
	n.t.Cleanup(func() { conn.Close() })
	return conn
}

// await waits until the neighbour has made more puts.
func (n *neighbour) await(puts int64) {
	n.t.Helper()
	goal := n.puts.Load() + puts
	Eventually(n.t, 2*ReadyLimit, "the neighbour's puts", func() error {
		if n.hasEnded() {
			n.t.Fatal("the member or its proxy has ended")
		}
		if missing := goal - n.puts.Load(); missing > 0 {
			return Wanted("%d more", missing)
		}
		return nil
	})
}

// settle waits until memory stops growing. Calls that wait or are not read give no other sign that the server has taken them in.
func (n *neighbour) settle() {
	n.t.Helper()
	for before, now := 0, n.memoryPeak(); now > before+1<<20; before, now = now, n.memoryPeak() {
		n.await(50)
	}
}

func (n *neighbour) memoryPeak() int {
	n.t.Helper()
	if n.hasEnded() {
		n.t.Fatal("the member or its proxy has ended")
	}
	return max(n.s.MemoryPeak(), n.door.MemoryPeak())
}

// within runs something while the neighbour writes, and judges the most work that one of its puts waited for.
func (n *neighbour) within(what string, run func()) {
	n.t.Helper()
	n.waits.Take()
	began := time.Now()
	run()
	// A request may go on when its client has gone.
	n.await(2)

	work := n.waits.Take()
	n.t.Logf("%-70s %8s; a put waited for %8s of work; memory %4d MiB",
		what, time.Since(began).Round(time.Millisecond), work.Round(time.Millisecond), n.memoryPeak()>>20)
	if failure := n.failure.Swap(nil); failure != nil {
		n.t.Errorf("%s: a put beside it: %v", what, *failure)
	}
	if err := n.waits.Judge(work); err != nil {
		n.t.Errorf("%s: %v", what, err)
	}
}

// overtakes repeats a call until the neighbour's puts are answered during it. A call that stops others lets through none but those that
// came before it, on any machine.
func (n *neighbour) overtakes(what string, call func()) {
	n.t.Helper()
	const putsMin = 8
	n.within(what, func() {
		Eventually(n.t, ReadyLimit, "puts during "+what, func() error {
			before := n.puts.Load()
			call()
			if puts := n.puts.Load() - before; puts < putsMin {
				return Wanted("only %d were answered", puts)
			}
			return nil
		})
	})
}

func key(prefix string, number int) []byte { return fmt.Appendf(nil, "%s/%06d", prefix, number) }

func end(prefix string) []byte { return []byte(prefix + "0") }

func putOp(key []byte, valueBytes int) *pb.RequestOp {
	put := &pb.PutRequest{Key: key, Value: []byte(strings.Repeat("v", valueBytes))}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

func deleteOp(key []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
}

func rangeOp(request *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: request}}
}

func nested(txn *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}
}

// tree puts operations into nested transactions of a size that is allowed.
func tree(operations []*pb.RequestOp) *pb.TxnRequest {
	for len(operations) > 40 {
		var above []*pb.RequestOp
		for part := range slices.Chunk(operations, 40) {
			above = append(above, nested(&pb.TxnRequest{Success: part}))
		}
		operations = above
	}
	return &pb.TxnRequest{Success: operations}
}

func short(number int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(number))[1:] }
