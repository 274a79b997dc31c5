package main

// The part costs counts what a call costs the members, beside the last release. Other work on the machine changes these counts little,
// whereas it can double a time. With many callers it still changes the size of batches, and so the kernel's counts.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

// A setting is the cluster and the rate at which calls are counted.
type setting struct {
	name                    string
	members, callers, calls int
}

var settings = []setting{
	{"three members, one caller", 3, 1, 3000},
	{"three members, 64 callers", 3, manyCallers, 30_000},
	{"one member, 64 callers", 1, manyCallers, 30_000},
}

// Callgrind slows the members down about forty times, so they get only one in so many calls there, and few at a time. With more
// callers, the members would record every call as slow.
const callgrindPart, callgrindCallers = 10, 16

// A tally holds amounts by the title of their column.
type tally map[string]float64

// A meter reads counters of the members that only grow.
type meter func() tally

// A kind of call has the name of its row. Its work returns when the members have done everything for the calls.
type kind struct {
	name string
	work func(calls int)
}

var (
	kindNames    = []string{"put", "guarded write with watchers", "linearizable get"}
	countColumns = []string{systemCalls, switches, messages, syncs, allocations, instructions}
)

func costs(ctx context.Context) {
	before := subject{"last release", os.Getenv("LAST_RELEASE")}
	if before.binary == "" {
		(&run{subject: before}).Errorf("LAST_RELEASE must name the program to compare with")
		return
	}

	// The key of each map is the title of a row.
	ours, theirs := map[string]tally{}, map[string]tally{}
	var rows []string
	for _, s := range settings {
		for _, name := range kindNames {
			rows = append(rows, name+": "+s.name)
		}
		for _, isSlowed := range []bool{false, true} {
			(&run{ctx: ctx, subject: quorate}).do(func(r *run) { r.count(s, isSlowed, ours) })
			(&run{ctx: ctx, subject: before}).do(func(r *run) { r.count(s, isSlowed, theirs) })
		}
	}

	printTallies("Counts for one call, summed over the members; those of the last release in brackets", rows, countColumns, ours, theirs)
	printTallies("Busy time of the leader's threads for one call to any member, in µs", rows, threadColumns, ours, nil)
}

// count adds the cost of each kind of call to the tallies. Callgrind, which counts inside the process, needs members of its own.
func (r *run) count(s setting, isSlowed bool, tallies map[string]tally) {
	calls, directory := scaled(s.calls), r.TempDir()
	c := harness.StartClusterOf(r, r.asEtcd(), s.members, func(member *harness.Server) {
		if isSlowed {
			member.Wrapper = underCallgrind(directory)
			member.AddFlags("--heartbeat-interval=500", "--election-timeout=5000", "--warning-apply-duration=1m")
			s.callers = min(s.callers, callgrindCallers)
		}
	})
	kinds := r.kinds(s, c.Members)

	// The first calls open connections and grow buffers.
	warm := lasting(seconds(2))
	for done := false; !done; done = !warm(0) {
		kinds[0].work(costKeys)
	}

	read := r.kernelMeter(c)
	if isSlowed {
		calls, read = max(1, calls/callgrindPart), r.callgrindMeter(c.Members, directory)
	}
	for _, k := range kinds {
		row := k.name + ": " + s.name
		if tallies[row] == nil {
			tallies[row] = tally{}
		}
		began := read()
		k.work(calls)
		for column, amount := range read() {
			tallies[row][column] = (amount - began[column]) / float64(calls)
		}
	}
}

// asEtcd returns the subject's program under the name that makes it a server.
func (r *run) asEtcd() string {
	link := r.TempDir() + "/etcd"
	r.must(os.Symlink(r.binary, link))
	return link
}

// The calls use so many keys.
const costKeys = 256

// kinds returns the calls in the order of kindNames. They go to the members in turn, and each member has one watcher.
func (r *run) kinds(s setting, members []*harness.Server) []kind {
	clients := r.clients(min(s.callers, manyClients), members...)
	each := func(call func(client *clientv3.Client, caller, i int) error) func(int) {
		return func(calls int) {
			r.callers(s.callers, upTo(calls), func(caller, i int) error { return call(clients[caller%len(clients)], caller, i) })
		}
	}

	var unseen atomic.Int64
	for _, member := range members {
		replies := r.clients(1, member)[0].Watch(r.ctx, "/guarded/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
		created := <-replies
		r.must(created.Err())
		go func() {
			for reply := range replies {
				unseen.Add(-int64(len(reply.Events)))
			}
		}()
	}

	revisions := make([]int64, s.callers)
	guarded := each(func(client *clientv3.Client, caller, _ int) error {
		unseen.Add(int64(len(members)))
		return guardedWrite(r.ctx, client, fmt.Sprint("/guarded/", caller), &revisions[caller])
	})
	return []kind{
		{kindNames[0], each(func(client *clientv3.Client, _, i int) error {
			_, err := client.Put(r.ctx, smallKey(i%costKeys), string(smallValue(nil)))
			return err
		})},
		{kindNames[1], func(calls int) {
			guarded(calls)
			r.await(func() bool { return unseen.Load() <= 0 })
		}},
		{kindNames[2], each(func(client *clientv3.Client, _, i int) error {
			_, err := client.Get(r.ctx, smallKey(i%costKeys))
			return err
		})},
	}
}

// guardedWrite replaces a key if it still has the revision, and notes the new one.
func guardedWrite(ctx context.Context, client *clientv3.Client, key string, revision *int64) error {
	reply, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", *revision)).
		Then(clientv3.OpPut(key, string(smallValue(nil)))).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	if !reply.Succeeded {
		return errors.New("the guard of a transaction failed")
	}
	*revision = reply.Header.Revision
	return nil
}

func printTallies(title string, rows, columns []string, ours, theirs map[string]tally) {
	fmt.Printf("\n## %s\n\n", title)
	printRow(append([]string{""}, columns...))
	fmt.Println(strings.Repeat("|---", 1+len(columns)) + "|")

	text := func(of tally, column string) string {
		amount, found := of[column]
		switch {
		case !found:
			return "failed"
		case amount < 0.005:
			return "0"
		case amount < 1:
			return fmt.Sprintf("%.2f", amount)
		}
		return threeDigits(amount)
	}
	for _, row := range rows {
		cells := []string{row}
		for _, column := range columns {
			cell := text(ours[row], column)
			if theirs != nil {
				cell += " (" + text(theirs[row], column) + ")"
			}
			cells = append(cells, cell)
		}
		printRow(cells)
	}
}

// threeDigits writes an amount of at least 1. Unlike times, counts are steady enough for a third digit.
func threeDigits(amount float64) string {
	if amount == math.Trunc(amount) || amount >= 100 {
		return grouped(int(math.Round(amount)))
	}
	return fmt.Sprintf("%.*f", 2-int(math.Log10(amount)), amount)
}
