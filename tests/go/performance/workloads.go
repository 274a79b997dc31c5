package main

// The part workloads looks for the work on which Quorate saves least. It measures the CPU on many kinds of work, which the files
// workloads_*.go hold, and chart.go draws the result.

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

// floorMark ends the name of a kind in which neither program has much to save.
const floorMark, floorMeaning = " †", "† Mostly system calls or cryptography, in both programs."

// A group is a list of kinds that run in order on one fresh member. Later kinds read what earlier ones have written.
type group struct {
	name    string
	measure func(*run)
}

func groups() []group {
	plain := func(kinds func(*workload)) func(*run) {
		return func(r *run) { kinds(r.workloadOn(r.start(1).Members[0])) }
	}
	return []group{
		{"large", plain((*workload).largeValues)},
		{"small", plain((*workload).smallValues)},
		{"pods", plain((*workload).storedPods)},
		{"watchers", plain((*workload).manyWatchers)},
		{"calls", plain((*workload).manyCalls)},
		{"json", plain((*workload).jsonGateway)},
		{"v2", v2Keys},
		{"processes", plain((*workload).otherProcesses)},
		{"tls", withTLS},
		{"logins", plain((*workload).logins)},
		{"locks", plain((*workload).locks)},
	}
}

func groupNames() (names []string) {
	for _, g := range groups() {
		names = append(names, g.name)
	}
	return names
}

func workloads(ctx context.Context) {
	found := table(ctx, "CPU of one member, proxy or command for each call, event or whole task", func(r *run) {
		for _, g := range groups() {
			if *onlyGroup == "" || *onlyGroup == g.name {
				r.apart(g.measure)
			}
		}
	}, quorate, etcd)
	fmt.Printf("\n%s\n", floorMeaning)
	drawShares(found)
}

// drawShares replaces the manual's chart only with all figures, of the full size.
func drawShares(found results) {
	var bars []bar
	for _, f := range found.rows() {
		if share := found.ratio(f.row); share.count > 0 {
			bars = append(bars, bar{f.row, share})
		}
	}
	path := *chartPath
	if path == "" && *scale == 1 && *onlyGroup == "" && !anyFailed {
		path = filepath.Join(repository(), "docs/pictures/cpu-share.svg")
	}
	if path == "" || len(bars) == 0 {
		return
	}

	fmt.Printf("\nThe median of the %d ratios is %s.\n", len(bars), significant(medianShare(bars)))
	if err := os.WriteFile(path, chart(bars), 0o644); err != nil {
		(&run{subject: quorate}).Errorf("the chart: %v", err)
		return
	}
	log.Printf("the chart is in %s", path)
}

// A workload is the member of a group, with a client.
type workload struct {
	*run
	member *harness.Server
	client *clientv3.Client
}

func (r *run) workloadOn(member *harness.Server) *workload {
	w := &workload{r, member, r.clients(1, member)[0]}
	r.awaitRest(member)
	return w
}

// reading adds the member's CPU time during the work, divided by the number of things that the name tells of.
func (w *workload) reading(name string, count int, work func()) {
	w.add(name, w.during([]*harness.Server{w.member}, work).microsPer(count), micros)
}

// writing also counts what the member does afterwards, such as compression.
func (w *workload) writing(name string, count int, work func()) {
	before := w.cpu(w.member.PID())
	work()
	w.add(name, usage{cpu: w.awaitRest(w.member) - before}.microsPer(count), micros)
}

// reads and writes measure so many calls from several callers.
func (w *workload) reads(name string, callers, count int, call func(i int) error) {
	w.reading(name, count, func() { w.callers(callers, upTo(count), func(_, i int) error { return call(i) }) })
}

func (w *workload) writes(name string, callers, count int, call func(i int) error) {
	w.writing(name, count, func() { w.callers(callers, upTo(count), func(_, i int) error { return call(i) }) })
}

// awaitRest returns the member's CPU clock at the start of its first quiet period. So the wait itself costs neither program anything.
func (r *run) awaitRest(member *harness.Server) time.Duration {
	// An idle etcd takes up to 1.5 % of a core.
	const period, quietShare = 400 * time.Millisecond, 0.025
	for {
		began := r.cpu(member.PID())
		r.sleep(period)
		// Compression pauses while it waits for the disk.
		if (r.cpu(member.PID())-began).Seconds() < quietShare*period.Seconds() && !(r.subject == quorate && isCompressing(r, member)) {
			return began
		}
	}
}
