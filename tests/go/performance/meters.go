package main

// The meters count from outside the members, so they work with every release.

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"quorate/tests/harness"
)

const (
	systemCalls  = "system calls"
	switches     = "context switches"
	messages     = "messages between members"
	syncs        = "syncs"
	allocations  = "allocations"
	instructions = "instructions, in thousands"
)

// The first column takes all threads that the others do not name. Under these loads, they serve the clients.
var threadColumns = []string{"client threads", "node", "disk", "apply"}

// kernelMeter reads the kernel's counters. It needs root for the tracepoints.
func (r *run) kernelMeter(c *harness.Cluster) meter {
	leader := c.Leader()
	events := map[string][]int{}
	for _, member := range c.Members {
		for _, thread := range r.threads(member) {
			events[systemCalls] = append(events[systemCalls], r.trace(thread, "raw_syscalls/sys_enter"))
			events[syncs] = append(events[syncs], r.trace(thread, "syscalls/sys_enter_fdatasync"), r.trace(thread, "syscalls/sys_enter_fsync"))
			events[switches] = append(events[switches], r.trace(thread, "sched/sched_switch"))
		}
	}

	return func() tally {
		now := tally{}
		for column, files := range events {
			for _, file := range files {
				var count [8]byte
				_, err := unix.Read(file, count[:])
				r.must(err)
				now[column] += float64(binary.NativeEndian.Uint64(count[:]))
			}
		}
		for _, member := range c.Members {
			now[messages] += r.segments(member)
		}
		for _, thread := range r.threads(leader) {
			column, nanoseconds := r.busyTime(thread)
			now[column] += nanoseconds / 1e3
		}
		return now
	}
}

func (r *run) threads(member *harness.Server) (ids []int) {
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", member.PID()))
	r.must(err)
	for _, entry := range entries {
		id, err := strconv.Atoi(entry.Name())
		r.must(err)
		ids = append(ids, id)
	}
	return ids
}

// trace returns a file that counts how often a thread, and the threads that it starts, pass a tracepoint.
func (r *run) trace(thread int, tracepoint string) int {
	text, err := os.ReadFile("/sys/kernel/tracing/events/" + tracepoint + "/id")
	if err != nil {
		r.Fatalf("%v: counting needs root, and `mount -t tracefs none /sys/kernel/tracing`", err)
	}
	event := unix.PerfEventAttr{Type: unix.PERF_TYPE_TRACEPOINT, Config: uint64(number(string(text), "")), Bits: unix.PerfBitInherit}
	event.Size = uint32(unsafe.Sizeof(event))

	const anyProcessor, noGroup = -1, -1
	file, err := unix.PerfEventOpen(&event, thread, anyProcessor, noGroup, unix.PERF_FLAG_FD_CLOEXEC)
	r.must(err)
	r.Cleanup(func() { unix.Close(file) })
	return file
}

var segmentCounts = regexp.MustCompile(`data_segs_(?:in|out):(\d+)`)

// segments returns the TCP segments with data that have passed a member's peer port. Messages that leave together share one.
func (r *run) segments(member *harness.Server) (total float64) {
	sockets := r.output("ss", "--tcp", "--info", "--numeric", "src", strings.TrimPrefix(member.PeerURL, "http://"))
	for _, match := range segmentCounts.FindAllSubmatch(sockets, -1) {
		total += number(string(match[1]), "")
	}
	return total
}

// busyTime returns a thread's column and its time on a processor. A thread that has ended has no time.
func (r *run) busyTime(thread int) (column string, nanoseconds float64) {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", thread))
	times, _ := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", thread))
	column = threadColumns[0]
	for _, named := range threadColumns {
		if strings.TrimSpace(string(name)) == named {
			column = named
		}
	}
	return column, number(string(times), "")
}

func underCallgrind(directory string) []string {
	return []string{"valgrind", "--tool=callgrind", "--fair-sched=yes", "--compress-strings=no", "--callgrind-out-file=" + directory + "/%p"}
}

// Rust's allocator calls only these functions of mimalloc. Their calls among each other are left out below.
var allocators = map[string]bool{
	"mi_wmalloc_small": true, "mi_malloc": true, "mi_malloc_aligned": true,
	"mi_wzalloc_small": true, "mi_zalloc": true, "mi_zalloc_aligned": true,
	"mi_realloc": true, "mi_realloc_aligned": true,
}

// callgrindMeter reads the instructions outside the kernel, and the calls of the allocator. Each dump holds what came since the last one.
func (r *run) callgrindMeter(members []*harness.Server, directory string) meter {
	var instructionCount, allocationCount float64
	return func() tally {
		for _, member := range members {
			r.output("vgdb", "--max-invoke-ms=0", fmt.Sprint("--pid=", member.PID()), "dump")
		}

		dumps, err := filepath.Glob(directory + "/*.*")
		r.must(err)
		for _, dump := range dumps {
			text := r.read(dump)
			r.must(os.Remove(dump))
			instructionCount += number(text, "summary")
			allocationCount += allocatorCalls(text)
		}
		return tally{instructions: instructionCount / 1e3, allocations: allocationCount}
	}
}

// allocatorCalls reads a dump, in which `fn` names a function, and `cfn` one that it calls so many times as the next `calls` says.
func allocatorCalls(dump string) (total float64) {
	var caller, called string
	for line := range strings.Lines(dump) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), "="); name {
		case "fn":
			caller = value
		case "cfn":
			called = value
		case "calls":
			if allocators[called] && !strings.Contains(caller, "mi_") {
				total += number(value, "")
			}
		}
	}
	return total
}
