package main

// Memory is always given twice. RSS counts the file that etcd maps, but not the page cache from which Quorate reads. Anonymous memory
// counts neither.

import (
	"fmt"
	"os"
	"sync"
	"time"

	"quorate/tests/harness"
)

type memory struct{ anonymous, resident int }

func (r *run) addMemory(row string, m memory) {
	r.addBytes(row+": anonymous", m.anonymous)
	r.addBytes(row+": RSS", m.resident)
}

func (m memory) atLeast(other memory) memory {
	return memory{max(m.anonymous, other.anonymous), max(m.resident, other.resident)}
}

// memoryOf returns the most that any of the members has now. A member that has ended has none.
func memoryOf(members ...*harness.Server) (most memory) {
	for _, member := range members {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", member.PID()))
		most = most.atLeast(memory{int(number(string(status), "RssAnon")) << 10, int(number(string(status), "VmRSS")) << 10})
	}
	return most
}

// peakMemory takes samples while the work runs, because the kernel keeps no peak of anonymous memory.
func peakMemory(members []*harness.Server, work func()) (peak memory) {
	done := make(chan struct{})
	var sampling sync.WaitGroup
	sampling.Go(func() {
		for {
			peak = peak.atLeast(memoryOf(members...))
			select {
			case <-time.After(50 * time.Millisecond):
			case <-done:
				return
			}
		}
	})

	func() {
		// The work may end its goroutine.
		defer close(done)
		work()
	}()
	sampling.Wait()
	return peak.atLeast(memoryOf(members...))
}

// extraMemory returns how far the member's memory rises while the work runs.
func extraMemory(member *harness.Server, work func()) memory {
	before := memoryOf(member)
	peak := peakMemory([]*harness.Server{member}, work).atLeast(before)
	return memory{peak.anonymous - before.anonymous, peak.resident - before.resident}
}
