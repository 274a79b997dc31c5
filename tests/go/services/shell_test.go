package services

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func (s *scene) awaitCount(prefix string, count int64) {
	s.t.Helper()
	Eventually(s.t, ReadyLimit, fmt.Sprint(count, " keys below ", prefix), func() error {
		if got := s.count(prefix); got != count {
			return Wanted("%d", got)
		}
		return nil
	})
}

func TestALockIsWaitedForOnlySoLong(t *testing.T) {
	s := newScene(t)
	s.run(3, "", "lock", "l", "--wait=0", "--", "sh", "-c", "exit 3")

	holder := s.start("lock", "l")
	holder.says("l/", 1)
	s.run(75, "another client holds l", "lock", "l", "--wait=0", "--", "touch", "ran")
	began := time.Now()
	s.run(75, "another client holds l", "lock", "l", "--wait=500ms", "--", "touch", "ran")
	if time.Since(began) < 500*time.Millisecond || s.count("l/") != 1 {
		t.Fatalf("after %v the queue has %d keys", time.Since(began), s.count("l/"))
	}
	s.holds("ran", absent)

	waiter := s.start("lock", "l", "--wait=1h", "--", "touch", "ran")
	s.awaitCount("l/", 2)
	holder.Process.Signal(syscall.SIGTERM)
	waiter.endsWith(0, "")
	s.holds("ran", "")

	s.server.Pause()
	s.run(1, "", "lock", "l", "--wait=0", "--command-timeout=300ms", "--", "true")
}

func TestALeaderRunsItsCommand(t *testing.T) {
	s := newScene(t)
	lead := func(name string) *process {
		script := "trap 'echo stops >> log; exit 9' TERM; echo " + name + " >> log; while :; do sleep 0.05; done"
		return s.start("elect", "e", name, "--ttl=6", "--", "sh", "-c", script)
	}
	one := lead("one")
	s.awaitFile("log", "one\n")
	two := lead("two")
	s.awaitCount("e/", 2)
	s.start("elect", "e", "--listen").says("one", 1)

	// The next leader starts only when the command of the first has ended.
	one.Process.Signal(syscall.SIGTERM)
	one.endsWith(9, "")
	s.awaitFile("log", "one\nstops\ntwo\n")

	s.server.Pause()
	two.endsWith(1, "session expired")
	s.holds("log", "one\nstops\ntwo\nstops\n")
	s.run(128, "a name and a proposal", "elect", "e", "--", "sh", "-c", "true")
}

func TestObserveRunsItsCommandAtEachChange(t *testing.T) {
	s := newScene(t)
	s.put("c/a", "1")
	p := s.start("observe", "c/", "--", "sh", "-c", "echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE >> log; false")
	log := `2 "PUT" "c/a" "1"` + "\n"
	s.awaitFile("log", log)

	s.put("c/b", "$(x)", "c/large", strings.Repeat("x", 200_000))
	s.delete("c/a")
	s.awaitFile("log", log+`3 "PUT" "c/b" "$(x)"`+"\n"+`3 "PUT" "c/large"`+"\n"+`4 "DELETE" "c/a" ""`+"\n")
	p.says("the command for revision 4 failed: exit status 1", 1)
	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(0, "")
}
