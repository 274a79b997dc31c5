package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	. "quorate/tests/harness"
)

// The names of a member's threads.
var (
	// A leader that lacks one of vitalThreads can't serve the cluster: another member must become leader.
	vitalThreads = []string{"node", "disk", "apply"}
	// A leader that lacks one of otherThreads goes on leading. At most its own clients wait.
	otherThreads = []string{"checkpoint", "network", "network-2"}
)

// halt stops one thread of a member. The member's other threads run on. The returned function resumes the thread.
func (f *field) halt(s *Server, name string) (release func()) {
	f.t.Helper()
	thread := f.thread(s, name)
	halted, let := make(chan error), make(chan struct{})
	go func() {
		// Only the OS thread that seized a thread may resume it. It is never unlocked, so it ends with this function, and the
		// kernel then resumes what it still holds.
		runtime.LockOSThread()
		err := seize(thread)
		halted <- err
		if err != nil {
			return
		}
		<-let
		if unix.PtraceDetach(thread) != nil {
			unix.Wait4(thread, nil, unix.WALL, nil) // it was killed: its process can't end before this
		}
		halted <- nil
	}()
	if err := <-halted; err != nil {
		f.t.Fatalf("the thread %s of %s does not halt (is ptrace allowed?): %v", name, s.Name, err)
	}
	release = sync.OnceFunc(func() {
		close(let)
		<-halted
	})
	f.t.Cleanup(release)
	f.t.Logf("%s of %s stands still", name, s.Name)
	return release
}

// seize stops a thread, and returns when it has stopped.
func seize(thread int) error {
	if err := unix.PtraceSeize(thread); err != nil {
		return err
	}
	if err := unix.PtraceInterrupt(thread); err != nil {
		return err
	}
	_, err := unix.Wait4(thread, nil, unix.WALL, nil)
	return err
}

// thread finds the id of a member's thread.
func (f *field) thread(s *Server, name string) int {
	f.t.Helper()
	paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/comm", s.PID()))
	if err != nil {
		f.t.Fatal(err)
	}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil || strings.TrimSpace(string(text)) != name {
			continue // a thread that has ended has no name
		}
		if thread, err := strconv.Atoi(filepath.Base(filepath.Dir(path))); err == nil {
			return thread
		}
	}
	f.t.Fatalf("%s has no thread %s", s.Name, name)
	return 0
}

// haltThreads stops each thread of the leader in turn, then each thread of a follower.
func haltThreads(f *field) {
	for _, name := range vitalThreads {
		f.haltDuring(f.Leader(), name, f.succeeded)
	}
	goOn := func(s *Server) { f.traffic.goesOn("the halt of a thread of "+s.Name, 5*enough) }
	for _, name := range otherThreads {
		f.haltDuring(f.Leader(), name, goOn)
	}
	follower := f.Followers()[0]
	for _, name := range slices.Concat(vitalThreads, otherThreads) {
		f.haltDuring(follower, name, goOn)
	}
}

// haltDuring stops a thread until the other members have done what is expected of them.
func (f *field) haltDuring(s *Server, name string, others func(*Server)) {
	f.t.Helper()
	release := f.halt(s, name)
	others(s)
	release()
	f.AwaitReady()
}
