// Package faults runs real members and real clients, each host in a network of its own, through everything that breaks
// in a data centre, and holds what the clients saw against what they were promised: one order that explains every answer,
// watches without a gap, leases that end in time, one holder of a lock.
//
// FAULTS_SEED, FAULTS_SECONDS and FAULTS_SCENARIOS (names with commas) repeat, lengthen and pick.
package faults

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

const (
	firstClient = 100
	observer    = 200
	// strikeTime is how long a scenario goes on striking if FAULTS_SECONDS does not say.
	strikeTime = 2 * time.Second
)

// field is a cluster under a nemesis.
type field struct {
	*Cluster
	t        *testing.T
	random   *rand.Rand
	net      *network
	hosts    map[*Server]*host
	disks    map[*Server]*disk
	clocks   map[*Server]*clock
	observer *host
	traffic  *traffic
	nemesis  nemesis
	// free is the number of the next member's host.
	free int
}

// TestMain lets scenarios wait side by side: they wait more than they compute.
func TestMain(m *testing.M) {
	flag.Parse()
	if flag.Lookup("test.parallel").Value.String() == strconv.Itoa(runtime.GOMAXPROCS(0)) {
		flag.Set("test.parallel", "6")
	}
	os.Exit(m.Run())
}

func newField(t *testing.T, binary string, seed uint64, n nemesis) *field {
	f := emptyField(t, seed, n)
	f.Cluster = StartClusterOf(t, binary, max(n.members, 3), f.house)
	return f
}

// emptyField has no members yet.
func emptyField(t *testing.T, seed uint64, n nemesis) *field {
	f := &field{t: t, nemesis: n, hosts: map[*Server]*host{}, disks: map[*Server]*disk{}, clocks: map[*Server]*clock{}, free: 1}
	f.random = rand.New(rand.NewPCG(seed, 1))
	f.net = newNetwork(t, seed)
	f.observer = f.net.host(observer)
	return f
}

// prepare makes a member that is not started yet.
func (f *field) prepare(number int) *Server {
	s := NewServer(f.t, Programs(f.t).Server, fmt.Sprintf("m%d", number))
	f.house(s)
	return s
}

// house gives a member a host of its own.
func (f *field) house(s *Server) {
	h := f.net.host(f.free)
	f.free++
	f.hosts[s] = h
	s.ClientURL, s.PeerURL = "http://"+h.address()+":2379", "http://"+h.address()+":2380"
	s.Dial, s.Place = f.observer.dial, h.do
	s.AddFlags(f.nemesis.flags...)
	if f.nemesis.disks {
		f.disks[s] = h.mount(s.DataDir)
	}
	if f.nemesis.clocks {
		f.clocks[s] = f.own(s)
	}
}

func (f *field) number(s *Server) int { return f.hosts[s].number }

// TestFaults strikes with each nemesis for a while and checks the history.
func TestFaults(t *testing.T) {
	t.Parallel()
	// Fixed, so that two runs of the same commit differ in nothing that is drawn.
	seed := uint64(Setting(t, "FAULTS_SEED", 1))
	length := time.Duration(Setting(t, "FAULTS_SECONDS", int64(strikeTime/time.Second))) * time.Second
	wanted := os.Getenv("FAULTS_SCENARIOS")
	ours := OursIsQuorate(t)
	for _, n := range nemeses {
		if wanted != "" && !slices.Contains(strings.Split(wanted, ","), n.name) || n.ours && !ours {
			continue
		}
		t.Run(n.name, func(t *testing.T) {
			t.Parallel()
			t.Logf("FAULTS_SEED=%d FAULTS_SCENARIOS=%s", seed, n.name)
			f := newField(t, Programs(t).Server, seed, n)
			f.traffic = startTraffic(t, seed, f.Members, f.net.host(firstClient), f.net.host(firstClient+1))
			f.traffic.goesOn("the start", enough)
			strikes, began := 0, time.Now()
			for ; strikes == 0 || time.Since(began) < length; strikes++ {
				n.strike(f)
			}
			struck := time.Since(began)
			f.AwaitReady()
			f.traffic.goesOn("the last fault", enough)
			seen := f.traffic.settle(connect(t, f.observer, f.Members...))
			f.Equal()
			settled := time.Since(began)
			for _, problem := range check(seen) {
				t.Error(problem)
			}
			t.Logf("%d strikes in %s, settled after %s, checked after %s: %d calls, %d leases, %d revisions",
				strikes, struck, settled, time.Since(began), len(seen.calls), len(seen.leases), seen.head)
		})
	}
}
