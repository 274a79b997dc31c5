package main

// The part kubernetes measures what a cluster of a given size costs its store. The part largest searches for the highest rate of writes.

import (
	"context"
	"fmt"
	"math"
	"time"

	"quorate/tests/harness"
)

func kubernetes(ctx context.Context) {
	for _, nodes := range []int{scaled(500), scaled(2000)} {
		length := seconds(20)
		title := fmt.Sprintf("Kubernetes: %s nodes and %s pods for %s, three members", grouped(nodes), grouped(podsPerNode*nodes), length)
		table(ctx, title, func(r *run) { steadyLoad(r, nodes, length) }, quorate, etcd)
	}
}

// kubeCluster starts three members with the objects of so many nodes.
func (r *run) kubeCluster(nodes int) (*kubeLoad, []*harness.Server) {
	members := r.start(3).Members
	k := r.kubeLoad(members)
	k.addNodes(nodes)
	r.awaitCompression(members...)
	r.settle()
	return k, members
}

func steadyLoad(r *run, nodes int, length time.Duration) {
	k, members := r.kubeCluster(nodes)
	var s step
	peak := peakMemory(members, func() { s = k.step(members, writesPerNode*float64(nodes), length, 2) })

	r.add("CPU of all members", s.percent(), ofACore)
	r.addBytes("disk used by a member", largest(members, func(m *harness.Server) int { return diskUsed(m.DataDir) }))
	if s.deviceBytes > 0 {
		r.addBytes("written to the device, as the device counts", s.deviceBytes)
	}
	r.addBytes("page cache dirtied by all members (`write_bytes`)", s.dirtiedBytes)
	r.addMemory("peak memory of a member", peak)
	r.addMillis("write: p99", s.writes.quantile(0.99))
	r.addMillis("watch delay: p99", s.delays.quantile(0.99))
	r.addMillis("consistent read: p99", s.reads.quantile(0.99))
	r.addMillis("page of 500 pods: median", s.pages.quantile(0.5))

	if !s.isCarried() {
		r.remark("did not carry this load, so the ratio of CPU is measured beside an overloaded store")
	}
	if s.failed() > 0 || s.lostEvents > 0 {
		r.remark("failed calls or did not deliver all events")
	}
}

// A step is a period of load at one rate.
type step struct {
	*outcome
	usage
	offered, achieved float64
	deviceBytes       int
	lostEvents        int64
}

func (k *kubeLoad) step(members []*harness.Server, rate float64, length time.Duration, compactions int) step {
	s := step{offered: rate}
	writtenBefore := k.deviceWrites()
	stop := k.play(rate, length*2/time.Duration(2*compactions+1))
	s.outcome = k.outcome.Load()
	s.usage = k.during(members, func() { k.sleep(length) })
	s.lostEvents = stop()
	s.achieved = float64(s.writes.count()) / s.elapsed.Seconds()
	s.deviceBytes = k.deviceWrites() - writtenBefore

	k.Logf("%s at %.0f writes/s: %.0f done, p99 of writes %s and of events %s, %d failed, %d events lost; CPU: members %.0f %%, generator %.0f %%",
		k.title, rate, s.achieved, s.writes.quantile(0.99), s.delays.quantile(0.99), s.failed(), s.lostEvents, s.percent(), s.generatorPercent())
	return s
}

// A store carries a load if it keeps up, nothing fails, and 99 % of its writes and events take at most this long.
const carriedDelayMax = 250 * time.Millisecond

func (s step) keptUp() bool { return s.achieved >= 0.95*s.offered }

func (s step) isCarried() bool {
	return s.keptUp() && s.failed() == 0 && s.lostEvents == 0 && max(s.writes.quantile(0.99), s.delays.quantile(0.99)) <= carriedDelayMax
}

func stepLength() time.Duration { return max(seconds(6), 2*time.Second) }

// largestLoads holds the writes per second that each program carries, from the search or from a flag.
var largestLoads = map[string]*float64{"Quorate": quorateLoad, "etcd": etcdLoad}

// The search ends when a load that was not carried is at most this factor above one that was.
const searchFactor = 1.2

func largestLoad(ctx context.Context) {
	const rateRow = "writes/s"
	nodes := scaled(2000)
	title := fmt.Sprintf("The largest load, to within %.0f %%: the objects of %s nodes, written faster in steps of %s, three members",
		100*(searchFactor-1), grouped(nodes), stepLength())
	found := table(ctx, title, func(r *run) {
		k, members := r.kubeCluster(nodes)
		s := k.search(members)

		r.add(rateRow, s.offered, perSecond)
		r.add("nodes that write so often", s.offered/writesPerNode, perSecond)
		r.add("at that load: CPU of all members per write", s.microsPer(s.writes.count()), micros)
		if s.deviceBytes > 0 {
			r.add("at that load: written to the device by a member, per write", float64(s.deviceBytes/len(members))/1e3/float64(s.writes.count()), kilobytes)
		}
	}, quorate, etcd)

	for _, c := range found {
		*largestLoads[c[0].title] = c.spread(rateRow).median
	}
}

// firstRates are a little below what two cores carry, which saves steps.
var firstRates = map[string]int{"Quorate": 2000, "etcd": 500}

// search doubles the rate until the store does not carry it, and then bisects. It returns the highest step that was carried.
func (k *kubeLoad) search(members []*harness.Server) (best step) {
	tooHigh, inTime := math.Inf(1), lasting(12*stepLength())
	for rate := float64(scaled(firstRates[k.title])); tooHigh > searchFactor*best.offered; {
		if !inTime(0) {
			k.remark("may carry more, because its search ran out of time")
			break
		}

		s := k.step(members, rate, stepLength(), 1)
		// A single stall of the machine must not decide the search. A store that falls behind gets no second attempt.
		if !s.isCarried() && s.keptUp() {
			s = k.step(members, rate, stepLength(), 1)
		}
		if s.isCarried() {
			best = s
		} else {
			tooHigh = rate
			k.sleep(seconds(2))
		}

		switch {
		case math.IsInf(tooHigh, 1):
			rate *= 2
		case best.offered == 0:
			rate /= 2
		default:
			rate = math.Sqrt(best.offered * tooHigh)
		}
	}

	if best.offered == 0 {
		k.Fatalf("not even %.0f writes/s were carried", tooHigh)
	}
	k.Logf("%s carried %.0f writes/s, and did not carry %.0f", k.title, best.offered, tooHigh)
	return best
}
