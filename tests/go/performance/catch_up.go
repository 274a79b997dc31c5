package main

// A follower is killed, misses many writes, and starts again while the other members take puts.

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

const missedPods = 50_000

func catchUp(r *run) {
	catchUpBeside(r, "1,000 puts/s", func(put func(int)) func() {
		return r.paced(1000, func(i int, _ time.Time) { put(i) })
	})
	catchUpBeside(r, "64 callers without a pause", func(put func(int)) func() {
		ctx, cancel := context.WithCancel(r.ctx)
		var group sync.WaitGroup
		for caller := range manyCallers {
			group.Go(func() {
				for ctx.Err() == nil {
					put(caller)
				}
			})
		}
		return func() { cancel(); group.Wait() }
	})
}

func catchUpBeside(r *run, name string, load func(put func(int)) (stop func())) {
	c := r.start(3)
	leader, follower := c.Leader(), c.Followers()[0]
	follower.Kill()
	count := scaled(missedPods)
	r.fill(leader, count, podHistory(r.pods(), count))
	r.awaitCompression(leader, c.Followers()[0])

	var puts atomic.Int64
	client := r.clients(1, leader)[0]
	stop := load(func(i int) {
		if _, err := client.Put(r.ctx, smallKey(i), string(smallValue(nil))); err == nil {
			puts.Add(1)
		}
	})
	defer func() {
		for _, member := range c.Members {
			member.Kill()
		}
	}()
	defer stop()
	rateDuring := func(work func()) float64 {
		before := puts.Load()
		took := timed(work)
		return float64(puts.Load()-before) / took.Seconds()
	}

	r.add(name+": puts/s before", rateDuring(func() { r.sleep(seconds(1)) }), perSecond)
	r.add(name+": puts/s meanwhile", rateDuring(func() {
		r.addSeconds(name+": until the member serves a linearizable read", r.startAgain(c, follower))
	}), perSecond)
}
