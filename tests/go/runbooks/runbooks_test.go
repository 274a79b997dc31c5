// Package runbooks follows the procedures that operators have for etcd, careless steps included, on real etcd and on Quorate.
// Quorate's outcome must never be worse than etcd's.
package runbooks

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func TestMain(m *testing.M) {
	// The runbooks mostly wait for elections, so by default more of them run at once than the machine has processors.
	flag.Set("test.parallel", "6")
	os.Exit(m.Run())
}

// outcome is how a runbook ends, from the worst to the best.
type outcome int

const (
	// harmful: a member serves the wrong data, or deleted data is back on disk.
	harmful outcome = iota
	// stuck: a step fails or a member does not serve, so the operator knows that something is wrong.
	stuck
	// achieved: the runbook has done what it is for.
	achieved
)

func (o outcome) String() string { return [...]string{"harmful", "stuck", "achieved"}[o] }

// ends stops the runbook on this site.
func (s *site) ends(o outcome, format string, args ...any) {
	s.outcome, s.reason = o, fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// compare follows a runbook on both programs. Quorate must do as well as etcd, and reach `least` even if etcd does not.
func compare(t *testing.T, name string, least outcome, runbook func(*site)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		programs := Programs(t)
		etcd, ours := newSite(t, programs.Peer, programs.PeerUtility), newSite(t, programs.Server, programs.Utility)

		var both sync.WaitGroup
		for _, s := range []*site{etcd, ours} {
			both.Go(func() {
				runbook(s)
				s.outcome = achieved
			})
		}
		both.Wait()
		if t.Failed() {
			return
		}

		t.Logf("etcd: %s %s", etcd.outcome, etcd.reason)
		t.Logf("ours: %s %s", ours.outcome, ours.reason)
		if ours.outcome < etcd.outcome {
			t.Error("our outcome is worse than etcd's")
		} else if ours.outcome < least && OursIsQuorate(t) {
			t.Errorf("our outcome is worse than %q", least)
		}
	})
}

// timing is the order of a step and the end of the processes that the step concerns. They have exited when it returns.
type timing func(s *site, step func(), members ...*Server)

// stopFirst is the order that runbooks ask for.
func stopFirst(s *site, step func(), members ...*Server) {
	s.stop(syscall.SIGTERM, members...)
	step()
}

// stopLate leaves out the wait for the processes: they do something more after the step, and then get the signal.
func stopLate(signal syscall.Signal, meanwhile ...func(*site, *Server)) timing {
	return func(s *site, step func(), members ...*Server) {
		step()
		for _, work := range meanwhile {
			work(s, members[0])
		}
		s.stop(signal, members...)
	}
}

// timings maps the name of a subtest to its timing.
type timings map[string]timing

var (
	usualTimings = timings{
		"stopped first":        stopFirst,
		"SIGTERM afterwards":   stopLate(syscall.SIGTERM),
		"SIGKILL afterwards":   stopLate(syscall.SIGKILL),
		"writes, then SIGTERM": stopLate(syscall.SIGTERM, (*site).keepWriting),
	}
	// fewTimings are for runbooks that import etcd's log, which takes seconds of CPU time in a debug build.
	fewTimings = timings{"stopped first": stopFirst, "SIGTERM afterwards": stopLate(syscall.SIGTERM)}
	// lateDefrag makes the old process write new files after the step.
	lateDefrag = stopLate(syscall.SIGKILL, (*site).defragment)
)

// compare follows a runbook that Quorate must achieve with each of the timings.
func (all timings) compare(t *testing.T, name string, runbook func(*site, timing)) {
	for when, around := range all {
		compare(t, name+"/"+when, achieved, func(s *site) { runbook(s, around) })
	}
}

// keepWriting is a client that knows nothing of the runbook. It writes until the member refuses, or for longer than Quorate needs to
// notice a change of its directory. Either end is right: only acknowledged writes count.
func (s *site) keepWriting(m *Server) {
	Within(1500*time.Millisecond, func() error {
		if s.put(m) != nil {
			return nil
		}
		return Wanted("a refusal")
	})
}
