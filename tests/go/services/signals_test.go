package services

import (
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// A shell's background jobs ignore Ctrl-C, so the worker outlives a shell that traps it.
func TestCtrlCEndsTheWorkerBeforeTheTurn(t *testing.T) {
	s := newScene(t)
	s.write("job", "trap 'sleep 0.3; echo stops >> log; exit' TERM; echo one >> log; while :; do sleep 0.05; done")
	one := s.start("elect", "e", "one", "--", "sh", "-c", "trap 'exit 3' INT; sh job & wait")
	s.awaitFile("log", "one\n")
	s.start("elect", "e", "two", "--", "sh", "-c", "echo two >> log")
	s.awaitCount("e/", 2)

	Must(t, syscall.Kill(-one.Process.Pid, syscall.SIGINT))
	s.awaitFile("log", "one\nstops\ntwo\n")
	one.endsWith(3, "")
}

func TestAHangupLeavesNoKey(t *testing.T) {
	s := newScene(t)
	s.start("lock", "k/l").says("k/l/", 1)
	for _, line := range []string{"lock k/l --ttl=600 -- true", "elect k/l b --ttl=600", "register k/web a a:1 --ttl=600"} {
		p := s.start(strings.Fields(line)...)
		s.awaitCount("k/", 2)
		Must(t, p.Process.Signal(syscall.SIGHUP))
		s.awaitCount("k/", 1)
	}
}

// The orphan belongs to the service: it outlives checks that are ended, and ends with the service.
func TestAnInstanceEndsWithTheOrphansOfItsCommand(t *testing.T) {
	s := newScene(t)
	s.write("job", "trap 'echo stops >> log; exit' TERM; echo runs >> log; while :; do sleep 0.05; done")
	p := s.start("register", "services/web", "a", "a:1", "--check-interval=200ms", "--check-command=test ! -e hangs || sleep 600",
		"--", "sh", "-c", "(sh job &); exec sleep 600")
	s.after(p, "registered", 1, 1)
	s.write("hangs", "")
	s.after(p, "withdrawn", 1, 0)
	s.awaitFile("log", "runs\n")

	Must(t, p.Process.Signal(syscall.SIGTERM))
	p.endsWith(255, "")
	s.holds("log", "runs\nstops\n")
}

func TestSignalsForTheCommandArePassedOn(t *testing.T) {
	s := newScene(t)
	s.write("job", "for s in USR1 USR2; do trap \"echo $s >> log\" $s; done; trap 'echo QUIT >> log; exit 7' QUIT; echo one >> log; while :; do sleep 0.05; done")
	one := s.start("elect", "e", "one", "--", "sh", "job")
	s.awaitFile("log", "one\n")
	two := s.start("elect", "e", "two", "--", "sh", "-c", "echo two >> log")
	s.awaitCount("e/", 2)

	Must(t, two.Process.Signal(syscall.SIGUSR1))
	Must(t, one.Process.Signal(syscall.SIGUSR1))
	s.awaitFile("log", "one\nUSR1\n")
	Must(t, one.Process.Signal(syscall.SIGUSR2))
	s.awaitFile("log", "one\nUSR1\nUSR2\n")
	Must(t, one.Process.Signal(syscall.SIGQUIT))
	one.endsWith(7, "")
	s.awaitFile("log", "one\nUSR1\nUSR2\nQUIT\ntwo\n")
}
