package main

// The part calls measures single kinds of calls through the official client, on three members.

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

const (
	manyCallers = 64
	manyClients = 8
)

func calls(ctx context.Context) {
	table(ctx, "Calls of the Go client: three members, values of 256 random bytes; 64 callers share 8 clients", func(r *run) {
		c := r.start(3)
		members := c.Members
		idle(r, members)
		requests(r, members, c.Leader())
		leases(r, members)
	}, quorate, etcd)
	table(ctx, "Loss of the leader: three members, a write every 10 ms", leaderLoss, quorate, etcd)
}

func idle(r *run, members []*harness.Server) {
	r.sleep(seconds(1))
	r.add("no calls: CPU of all members", r.during(members, func() { r.sleep(seconds(3)) }).percent(), ofACore)
	r.addMemory("memory of an empty member", memoryOf(members...))
}

func requests(r *run, members []*harness.Server, leader *harness.Server) {
	clients := r.clients(manyClients, members...)
	measure := func(row string, callers int, length time.Duration, call func(caller, i int) error) (count int) {
		used := r.during(members, func() { count = r.callers(callers, lasting(length), call) })
		r.add(row+": calls/s", float64(count)/used.elapsed.Seconds(), perSecond)
		r.add(row+": CPU per call", used.microsPer(count), micros)
		return count
	}
	put := func(caller, i int) error {
		_, err := clients[caller%manyClients].Put(r.ctx, smallKey(i), string(smallValue(nil)))
		return err
	}

	measure("put, one caller", 1, seconds(2), put)
	written := measure("put, 64 callers", manyCallers, seconds(3), put)
	measure("get, 64 callers", manyCallers, seconds(3), func(caller, i int) error {
		_, err := clients[caller%manyClients].Get(r.ctx, smallKey(i%written))
		return err
	})
	var revisions [manyCallers]int64
	measure("transaction that writes, 64 callers", manyCallers, seconds(3), func(caller, _ int) error {
		return guardedWrite(r.ctx, clients[caller%manyClients], fmt.Sprint("/guarded/", caller), &revisions[caller])
	})

	lease, err := clients[0].Grant(r.ctx, 3600)
	r.must(err)
	// Only at the leader does etcd answer without asking another member.
	stream := r.keepAliveStream(r.clients(1, leader)[0])
	measure("keep-alive at the leader, one caller", 1, seconds(1), func(int, int) error { return renew(stream, lease.ID) })
}

func leases(r *run, members []*harness.Server) {
	const ttl = 10
	count, clients := scaled(9000), r.clients(manyClients, members...)
	var ended atomic.Int64
	r.callers(manyCallers, upTo(count), func(caller, _ int) error {
		client := clients[caller%manyClients]
		lease, err := client.Grant(r.ctx, ttl)
		if err != nil {
			return err
		}
		renewals, err := client.KeepAlive(r.ctx, lease.ID)
		if err != nil {
			return err
		}
		go func() {
			for range renewals {
			}
			ended.Add(1)
		}()
		return nil
	})

	// The client renews each lease every 3.5 s, so the span holds two whole rounds.
	r.sleep(seconds(1))
	used := r.during(members, func() { r.sleep(seconds(7)) })
	if ended.Load() > 0 {
		r.Fatalf("%d leases ended while they were kept alive", ended.Load())
	}
	r.add(fmt.Sprintf("%s leases of %d s kept alive: CPU of all members", grouped(count), ttl), used.percent(), ofACore)
}

func leaderLoss(r *run) {
	c := r.start(3)
	pause := longestPause(r, r.clients(1, c.Followers()...)[0], c.Leader().Kill)
	r.addMillis("longest time without a write after SIGKILL", pause)
}

// longestPause returns the longest time between two successful writes around a fault.
func longestPause(r *run, client *clientv3.Client, fault func()) time.Duration {
	ctx, cancel := context.WithCancel(r.ctx)
	var lock sync.Mutex
	var last time.Time
	var longest time.Duration
	var successes atomic.Int64
	stop := r.paced(100, func(int, time.Time) {
		if _, err := client.Put(ctx, "pulse", ""); err != nil {
			return
		}
		lock.Lock()
		defer lock.Unlock()
		if successes.Add(1) > 1 {
			longest = max(longest, time.Since(last))
		}
		last = time.Now()
	})
	defer stop()
	defer cancel()

	awaitWrites := func() {
		enough := successes.Load() + 20
		r.await(func() bool { return successes.Load() >= enough })
	}
	awaitWrites()
	fault()
	awaitWrites()
	lock.Lock()
	defer lock.Unlock()
	return longest
}
