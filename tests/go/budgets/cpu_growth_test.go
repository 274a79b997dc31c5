package budgets

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

const (
	// few and many are how much of something there is.
	few, many = 2_000, 10 * few
	// noise is the processor's time that a member may take for other things meanwhile.
	noise = 200 * time.Millisecond
	// tick is the unit in which that time is counted. On a fast machine few items may cost less than one.
	tick = 10 * time.Millisecond
	// slack is how much dearer each one may be among many: trees become deeper, and caches smaller.
	slack = 2.5
)

// TestCostGrowsNoFasterThanTheWork does things ten times as often, and compares the processor's time that the member took. What costs the
// square of its number takes a hundred times as much.
func TestCostGrowsNoFasterThanTheWork(t *testing.T) {
	if !BoundsTime() {
		t.Skip("only an idle machine compares CPU times: other programs change the size of batches and empty the caches")
	}
	t.Parallel()
	for what, work := range map[string]func(*load, int){
		"watchers of a key, and their end":      func(l *load, count int) { l.watch(count, false) },
		"watchers of ranges, and their end":     func(l *load, count int) { l.watch(count, true) },
		"leases, and their end":                 (*load).leases,
		"keys of a lease, and its end":          (*load).leaseKeys,
		"comparisons in one transaction":        (*load).compare,
		"puts and deletions in one transaction": (*load).write,
		"users":                                 (*load).users,
	} {
		t.Run(what, func(t *testing.T) {
			l := &load{t: t, s: member(t)}
			work(l, few)
			first := l.cost(func() { work(l, few) })
			second := l.cost(func() { work(l, many) })
			t.Logf("%d: %s, %d: %s", few, first, many, second)
			if most := time.Duration(slack*many/few*float64(first+tick)) + noise; second > most {
				t.Errorf("%d took %s and %d took %s", few, first, many, second)
			}
		})
	}
}

type load struct {
	t *testing.T
	s *Server
	// done makes names that were not used.
	done int
}

// cost is the processor's time that the member takes for something.
func (l *load) cost(run func()) time.Duration {
	before := l.processorTime()
	run()
	return l.processorTime() - before
}

func (l *load) processorTime() time.Duration {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", l.s.PID()))
	Must(l.t, err)
	// The name may have blanks; behind it utime and stime are the 12th and 13th, in hundredths of a second.
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	var ticks time.Duration
	for _, field := range fields[11:13] {
		number, err := strconv.Atoi(field)
		Must(l.t, err)
		ticks += time.Duration(number)
	}
	return ticks * tick
}

// each makes calls with numbers that were not used, several at a time.
func (l *load) each(count int, call func(number int) error) {
	l.t.Helper()
	first := l.done
	l.done += count
	var callers sync.WaitGroup
	const together = 50
	for caller := range together {
		callers.Go(func() {
			for number := caller; number < count; number += together {
				if err := call(first + number); err != nil {
					l.t.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()
}

func (l *load) watch(count int, ranges bool) {
	ctx, cancel := context.WithCancel(l.t.Context())
	stream, err := pb.NewWatchClient(l.s.Conn()).Watch(ctx)
	Must(l.t, err)
	go func() {
		for number := range count {
			create := &pb.WatchCreateRequest{Key: []byte("watched")}
			if ranges {
				create = &pb.WatchCreateRequest{Key: key("w", number), RangeEnd: key("w", number+7)}
			}
			if stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) != nil {
				return
			}
		}
	}()
	for range count {
		_, err := stream.Recv()
		Must(l.t, err)
	}
	kv := pb.NewKVClient(l.s.Conn())
	l.each(count/10, func(int) error { return l.put(kv, []byte("x"), 0) })
	cancel()
	Eventually(l.t, ReadyLimit, "the end of all watchers", func() error {
		_, metrics := Page(l.t, l.s.ClientURL+"/metrics")
		if !strings.Contains(metrics, "\netcd_debugging_mvcc_watcher_total 0\n") {
			return Wanted("there are some")
		}
		return nil
	})
}

func (l *load) put(kv pb.KVClient, key []byte, lease int64) error {
	_, err := kv.Put(l.t.Context(), &pb.PutRequest{Key: key, Lease: lease})
	return err
}

func (l *load) leases(count int) {
	lease := pb.NewLeaseClient(l.s.Conn())
	l.each(count, func(number int) error {
		_, err := lease.LeaseGrant(l.t.Context(), &pb.LeaseGrantRequest{TTL: 1_000, ID: int64(number + 1)})
		return err
	})
	l.done -= count
	l.each(count, func(number int) error {
		_, err := lease.LeaseRevoke(l.t.Context(), &pb.LeaseRevokeRequest{ID: int64(number + 1)})
		return err
	})
}

func (l *load) leaseKeys(count int) {
	lease, kv := pb.NewLeaseClient(l.s.Conn()), pb.NewKVClient(l.s.Conn())
	granted, err := lease.LeaseGrant(l.t.Context(), &pb.LeaseGrantRequest{TTL: 1_000})
	Must(l.t, err)
	l.each(count, func(number int) error { return l.put(kv, key("leased", number), granted.ID) })
	_, err = lease.LeaseRevoke(l.t.Context(), &pb.LeaseRevokeRequest{ID: granted.ID})
	Must(l.t, err)
}

func (l *load) txn(operations []*pb.RequestOp) {
	_, err := pb.NewKVClient(l.s.Conn()).Txn(l.t.Context(), tree(operations))
	Must(l.t, err)
}

func (l *load) compare(count int) {
	var operations []*pb.RequestOp
	for number := range count {
		compare := &pb.Compare{Key: short(number), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: 0}}
		operations = append(operations, nested(&pb.TxnRequest{Compare: []*pb.Compare{compare}}))
	}
	l.txn(operations)
}

func (l *load) write(count int) {
	var operations []*pb.RequestOp
	for number := range count {
		operations = append(operations, deleteOp(short(number)), putOp(short(1<<20+number), 0))
	}
	l.txn(operations)
}

func (l *load) users(count int) {
	auth := pb.NewAuthClient(l.s.Conn())
	l.each(count, func(number int) error {
		name := fmt.Sprint("user-", number)
		_, err := auth.UserAdd(l.t.Context(), &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}})
		return err
	})
}

// TestAClientWithManyWatchersHangsUpAtTheProxy guards against a clean-up whose cost is the square of the number of watchers.
func TestAClientWithManyWatchersHangsUpAtTheProxy(t *testing.T) {
	t.Parallel()
	const streams, each = 50, 1_000
	s := member(t)
	n := besideAt(t, t.Context(), s, s.StartProxy())
	conn := n.connect()
	creates := slices.Repeat([]message{encode(t, watchOf(&pb.WatchCreateRequest{Key: []byte("config")}))}, each)
	n.within("50,000 watchers of one key", func() {
		var open []grpc.ClientStream
		for range streams {
			open = append(open, begin(t, n.ctx, conn, watchPath, creates...))
		}
		for _, stream := range open {
			for range each {
				reply := &pb.WatchResponse{}
				if err := stream.RecvMsg(reply); err != nil || reply.Canceled {
					t.Fatalf("a watcher is refused: %v %s", err, reply.CancelReason)
				}
			}
		}
	})

	n.within("their client hangs up", func() {
		conn.Close()
		Eventually(t, 2*ReadyLimit, "the end of the proxy's watch at the member", func() error {
			must(t, n.waits.Judge(n.waits.Take()))
			if _, metrics := Page(t, s.ClientURL+"/metrics"); !strings.Contains(metrics, "\netcd_debugging_mvcc_watcher_total 0\n") {
				return Wanted("no watchers")
			}
			return nil
		})
	})
}
