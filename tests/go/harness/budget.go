package harness

import (
	"fmt"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"
)

const (
	// waitMax is how long docs/limits.md lets a small put wait for other clients, ms. It depends on the processor and the build, so only
	// the release check enforces it. BUDGET_MS overrides it.
	waitMax = 500
	// sampleEvery is the time between two looks at a process.
	sampleEvery = 20 * time.Millisecond
	// callPause keeps a caller that is measured in a loop from taking a processor for itself.
	callPause = 5 * time.Millisecond
)

// Waits measures how much work processes do while a call waits for them.
//
// Wall time depends on the disk and on other programs. The CPU time of the busiest thread does not, and on an idle machine the call
// would have waited at least that long. The figure comes from samples, so it may be up to two samples too low.
type Waits struct {
	// budget is the bound for the figure, or zero if this run has none.
	budget time.Duration

	mutex sync.Mutex
	// moves counts the starts and ends of calls, so it is odd while a call waits.
	moves int
	worst time.Duration
}

// MeasureWaits samples the threads of the processes until the test ends.
func MeasureWaits(t testing.TB, processes ...*Server) *Waits {
	t.Helper()
	w := &Waits{}
	if BoundsTime() || os.Getenv("BUDGET_MS") != "" {
		w.budget = time.Duration(Setting(t, "BUDGET_MS", waitMax)) * time.Millisecond
	}

	var pids []int
	for _, process := range processes {
		pids = append(pids, process.PID())
	}
	if len(threadTimes(pids)) == 0 {
		t.Fatal("/proc/PID/task/*/schedstat shows no CPU time: run the test on a kernel with CONFIG_SCHED_INFO")
	}

	var call int
	var first map[string]time.Duration
	sample(t, func() {
		waiting := w.position()
		if waiting%2 == 0 {
			return
		}
		times := threadTimes(pids)
		if waiting != call {
			call, first = waiting, times
			return
		}

		w.mutex.Lock()
		defer w.mutex.Unlock()
		// A sample counts only if the call still waits after it.
		if w.moves == call {
			for thread, used := range times {
				if before, known := first[thread]; known {
					w.worst = max(w.worst, used-before)
				}
			}
		}
	})
	return w
}

// During measures one call, after a short pause. Calls must not overlap.
func (w *Waits) During(call func()) {
	<-time.After(callPause)
	w.move()
	defer w.move()
	call()
}

// Take returns the highest figure since the last Take. It includes a call that still waits.
func (w *Waits) Take() time.Duration {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	worst := w.worst
	w.worst = 0
	return worst
}

// Judge returns an error if a figure exceeds the budget. A run without a budget checks only that each call succeeds.
func (w *Waits) Judge(work time.Duration) error {
	if w.budget > 0 && work > w.budget {
		return fmt.Errorf("a put waited for %s of work, and the bound is %s", work, w.budget)
	}
	return nil
}

func (w *Waits) move() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.moves++
}

func (w *Waits) position() int {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.moves
}

// threadTimes returns the CPU time of each thread. It leaves out threads that end meanwhile.
func threadTimes(pids []int) map[string]time.Duration {
	times := map[string]time.Duration{}
	for _, pid := range pids {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		for _, thread := range threads {
			text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/schedstat", pid, thread.Name()))
			var nanoseconds int64
			if fmt.Sscan(string(text), &nanoseconds); nanoseconds > 0 {
				times[thread.Name()] = time.Duration(nanoseconds)
			}
		}
	}
	return times
}

// CapMemory fails the test and kills the process when its resident memory exceeds the limit, so that a broken build cannot exhaust
// the machine. Another goroutine calls limit, which may grow with the member's data.
func CapMemory(t testing.TB, process *Server, limit func() int) {
	path := fmt.Sprintf("/proc/%d/statm", process.PID())
	killed := false
	sample(t, func() {
		text, _ := os.ReadFile(path)
		var mapped, resident int
		fmt.Sscan(string(text), &mapped, &resident)
		if used, most := resident*os.Getpagesize(), limit(); used > most && !killed {
			killed = true
			t.Errorf("%s is killed: it uses %d MiB of memory, and the bound is %d MiB", process.Name, used>>20, most>>20)
			process.Signal(syscall.SIGKILL)
		}
	})
}

// sample calls look again and again until the test ends.
func sample(t testing.TB, look func()) {
	var sampler sync.WaitGroup
	sampler.Go(func() {
		tick := time.NewTicker(sampleEvery)
		defer tick.Stop()
		for {
			select {
			case <-t.Context().Done():
				return
			case <-tick.C:
				look()
			}
		}
	})
	t.Cleanup(sampler.Wait)
}
