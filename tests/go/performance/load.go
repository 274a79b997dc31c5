package main

// These are the ways to offer load: as fast as possible, at a fixed rate, and in bulk.

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/tests/harness"
)

func timed(work func()) time.Duration {
	began := time.Now()
	work()
	return time.Since(began)
}

// callers makes calls with rising numbers from several goroutines while more holds, and returns their count. An error fails the run.
func (r *run) callers(count int, more func(i int) bool, call func(caller, i int) error) int {
	ctx, fail := context.WithCancelCause(r.ctx)
	defer fail(nil)
	var next, done atomic.Int64
	var group sync.WaitGroup
	for caller := range count {
		group.Go(func() {
			for i := int(next.Add(1)) - 1; more(i) && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				if err := call(caller, i); err != nil {
					fail(err)
				}
				done.Add(1)
			}
		})
	}
	group.Wait()
	r.must(context.Cause(ctx))
	return int(done.Load())
}

func upTo(count int) func(int) bool { return func(i int) bool { return i < count } }

func lasting(length time.Duration) func(int) bool {
	end := time.Now().Add(length)
	return func(int) bool { return time.Now().Before(end) }
}

// paced begins calls at a fixed rate, whether or not earlier ones have ended. The returned function stops it and waits for the calls.
// Latencies count from the time at which a call was due, so a slow server cannot hide behind a slower load.
func (r *run) paced(rate float64, call func(i int, due time.Time)) (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	r.Cleanup(cancel)
	var group sync.WaitGroup
	began := time.Now()
	group.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			due := began.Add(time.Duration(float64(i) / rate * float64(time.Second)))
			select {
			case <-time.After(time.Until(due)):
				group.Go(func() { call(i, due) })
			case <-ctx.Done():
			}
		}
	})
	return func() { cancel(); group.Wait() }
}

// persist repeats a call that is not measured, because a stall of the disk can cost a cluster its leader.
func (r *run) persist(call func() error) error {
	for inTime := lasting(time.Minute); ; time.Sleep(retryPause) {
		if err := call(); err == nil || r.ctx.Err() != nil || !inTime(0) {
			return err
		}
	}
}

// A writer sets the key and the value of put number i. It may reuse their memory.
type writer func(i int, put *pb.PutRequest)

const putsPerTransaction = 100

// fill makes the puts in transactions, four at a time.
func (r *run) fill(member *harness.Server, count int, write writer) {
	kv := pb.NewKVClient(r.clients(1, member)[0].ActiveConnection())
	var operations [4][putsPerTransaction]*pb.RequestOp
	for caller := range operations {
		for i := range putsPerTransaction {
			operations[caller][i] = &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{}}}
		}
	}
	r.callers(len(operations), upTo((count+putsPerTransaction-1)/putsPerTransaction), func(caller, batch int) error {
		first := batch * putsPerTransaction
		puts := operations[caller][:min(putsPerTransaction, count-first)]
		for i, operation := range puts {
			write(first+i, operation.GetRequestPut())
		}
		return r.persist(func() error {
			_, err := kv.Txn(r.ctx, &pb.TxnRequest{Success: puts})
			return err
		})
	})
}

const smallPrefix = "/services/"

// smallKey has 36 bytes. Keys arrive in no order, and share no more than the name of their group.
func smallKey(i int) string {
	return fmt.Sprintf("%sgroup-%03d/%016x", smallPrefix, i%1000, scatter(i))
}

// smallValue appends 256 random bytes.
func smallValue(to []byte) []byte {
	for range 256 / 8 {
		to = binary.LittleEndian.AppendUint64(to, rand.Uint64())
	}
	return to
}

// smallPuts writes so many keys again and again.
func smallPuts(keys int) writer {
	return func(i int, put *pb.PutRequest) {
		put.Key, put.Value = append(put.Key[:0], smallKey(i%keys)...), smallValue(put.Value[:0])
	}
}

// scatter maps numbers one to one to numbers that look random (the finalizer of SplitMix64).
func scatter(i int) uint64 {
	x := uint64(i) + 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// samples collects latencies from any goroutine.
type samples struct {
	lock sync.Mutex
	all  []sample
}

type sample struct {
	began time.Time
	took  time.Duration
}

func (s *samples) add(began time.Time) {
	took := time.Since(began)
	s.lock.Lock()
	defer s.lock.Unlock()
	s.all = append(s.all, sample{began, took})
}

func (s *samples) quantile(share float64) time.Duration {
	return s.quantileBetween(share, time.Time{}, time.Now())
}

// quantileBetween looks at the calls that began in a span of time. It is 0 if there are none.
func (s *samples) quantileBetween(share float64, from, to time.Time) time.Duration {
	s.lock.Lock()
	defer s.lock.Unlock()
	var times []time.Duration
	for _, one := range s.all {
		if one.began.After(from) && one.began.Before(to) {
			times = append(times, one.took)
		}
	}
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return times[int(share*float64(len(times)))]
}
