package services

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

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
	lead := func(name string, seconds int64) *process {
		script := "trap 'echo stops >> log; exit 9' TERM; echo " + name + " >> log; while :; do sleep 0.05; done"
		return s.start("elect", "e", name, fmt.Sprint("--ttl=", seconds), "--", "sh", "-c", script)
	}
	one := lead("one", 600)
	s.awaitFile("log", "one\n")
	two := lead("two", 600)
	s.awaitCount("e/", 2)
	s.start("elect", "e", "--listen").says("one", 1)

	// The next leader starts only when the command of the first has ended.
	one.Process.Signal(syscall.SIGTERM)
	one.endsWith(9, "")
	s.awaitFile("log", "one\nstops\ntwo\n")
	two.Process.Signal(syscall.SIGTERM)
	two.endsWith(9, "")

	var three *process
	OnShortLease(t, 4, func(lease *ShortLease) error {
		s.write("log", "")
		three = lead("three", lease.Seconds)
		Eventually(t, ReadyLimit, "the third leader", func() error {
			if s.read("log") == "" && !three.hasEnded() {
				return Wanted("%s", three.said.Text())
			}
			return nil
		})
		if s.read("log") == "" {
			return fmt.Errorf("%w: %s", rpctypes.ErrLeaseNotFound, three.said.Text())
		}
		return nil
	})
	s.server.Pause()
	three.endsWith(1, "session expired")
	s.holds("log", "three\nstops\n")

	s.run(128, "a name and a proposal", "elect", "e", "--", "./scheduler")
	s.run(128, "a name and a proposal", "elect", "e", "--", "sh", "-c", "true")
}

// A shell ends at SIGTERM and leaves its program running. The next leader must not start beside that program.
func TestALeaderResignsWhenAllOfItsCommandHasEnded(t *testing.T) {
	for name, stop := range map[string]func(pid int) error{
		"the process": func(pid int) error { return syscall.Kill(pid, syscall.SIGHUP) },
		"its group":   func(pid int) error { return syscall.Kill(-pid, syscall.SIGTERM) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.write("job", "trap 'trap \"\" TERM; sleep 0.3; echo stops >> log; exit' TERM; echo one >> log; while :; do sleep 0.05; done")
			one := s.start("elect", "e", "one", "--", "sh", "-c", "sh job; true")
			s.awaitFile("log", "one\n")
			s.start("elect", "e", "two", "--", "sh", "-c", "echo two >> log")
			s.awaitCount("e/", 2)
			Must(t, stop(one.Process.Pid))
			s.awaitFile("log", "one\nstops\ntwo\n")
		})
	}
}

func TestALockIsTakenAfterAnOutageThatIsLongerThanItsTTL(t *testing.T) {
	s := newScene(t)
	OnShortLease(t, 4, func(lease *ShortLease) error {
		s.server.Kill()
		p := s.start("lock", "l", fmt.Sprint("--ttl=", lease.Seconds), "--wait=1h", fmt.Sprint("--command-timeout=", lease.TTL()), "--", "echo", "ran")
		p.says("waiting", 1)

		lease.Since = time.Now()
		s.server.Start(s.server.Name+"="+s.server.PeerURL, "new")
		p.awaitEnd()
		if said := p.said.Text(); strings.Contains(said, "expired") || strings.Contains(said, "lease not found") {
			return fmt.Errorf("%w: %s", rpctypes.ErrLeaseNotFound, said)
		}
		p.endsWith(0, "ran")
		return nil
	})
}

// leasesOf returns the leases of the keys with a prefix.
func (s *scene) leasesOf(prefix string) (leases []clientv3.LeaseID) {
	s.t.Helper()
	reply, err := s.client.Get(s.t.Context(), prefix, clientv3.WithPrefix())
	Must(s.t, err)
	if reply.Count == 0 {
		s.t.Fatalf("there is no key below %s", prefix)
	}
	for _, kv := range reply.Kvs {
		leases = append(leases, clientv3.LeaseID(kv.Lease))
	}
	return leases
}

func TestALockIsHeldUntilProcessesThatStartAtTheEndHaveEnded(t *testing.T) {
	s := newScene(t)
	s.write("job", "trap 'trap \"\" TERM; (sleep 1; echo late >> log) & exit' TERM; echo one >> log; while :; do sleep 0.05; done")
	one := s.start("lock", "l", "--", "sh", "-c", "sh job; true")
	s.awaitFile("log", "one\n")
	s.start("lock", "l", "--", "sh", "-c", "echo two >> log")
	s.awaitCount("l/", 2)

	Must(t, one.Process.Signal(syscall.SIGTERM))
	s.awaitFile("log", "one\nlate\ntwo\n")
}

// The worker is a grandchild that ignores SIGTERM. It holds a lock on a file, which ends only with it.
func TestACommandEndsWithItsTurn(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*scene, *process){
		"SIGKILL":  func(s *scene, p *process) { Must(s.t, p.Process.Kill()) },
		"deletion": func(s *scene, p *process) { s.delete("e/"); p.endsWith(1, "was deleted") },
	} {
		for _, line := range []string{"elect e one --ttl=600", "lock e --ttl=600"} {
			t.Run(name+"/"+line, func(t *testing.T) {
				s := newScene(t)
				s.write("job", "trap '' TERM; exec 9> running; flock 9; echo one > log; sleep 90")
				p := s.start(append(strings.Fields(line), "--", "sh", "-c", "sh job; true")...)
				s.awaitFile("log", "one\n")

				end(s, p)
				s.run(0, "", "lock", "other", "--", "flock", "running", "true")
			})
		}
	}
}

// The member hangs, so the lease ends one TTL after the last renewal. The command is killed by then, although its grace period
// is longer than what the TTL leaves.
func TestACommandThatIgnoresSIGTERMIsKilledBeforeItsLeaseEnds(t *testing.T) {
	for _, line := range []string{"elect e one --ttl=3", "lock e --ttl=3"} {
		t.Run(line, func(t *testing.T) {
			s := newScene(t)
			s.write("job", "trap 'sleep 0.7; echo late > log' TERM; echo one > log; while :; do sleep 90 & wait; done")
			p := s.start(append(strings.Fields(line), "--", "sh", "job")...)
			s.awaitFile("log", "one\n")

			s.server.Pause()
			p.endsWith(1, "session expired")
			s.holds("log", "one\n")
		})
	}
}

// One worker has left its parent, and the other its environment.
func TestTheGuardFindsDaemonsAndCommandsWithoutTheirVariables(t *testing.T) {
	t.Parallel()
	for name, line := range map[string]string{"daemon": "(setsid sh job &); sleep 90", "bare": "exec env -i sh job"} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.write("job", "trap '' TERM; trap 'echo two > log' USR1; exec 9> running; flock 9; echo one > log; for i in $(seq 900); do sleep 0.1; done")
			p := s.start("lock", "e", "--", "sh", "-c", line)
			s.awaitFile("log", "one\n")
			if name == "bare" {
				// A signal is passed on only after the guard was told of the command.
				Must(t, p.Process.Signal(syscall.SIGUSR1))
				s.awaitFile("log", "two\n")
			}

			Must(t, p.Process.Kill())
			s.run(0, "", "lock", "other", "--", "flock", "running", "true")
		})
	}
}

func TestAHolderWithoutACommandEndsWhenItsKeyIsDeleted(t *testing.T) {
	s := newScene(t)
	p := s.start("lock", "e")
	p.says("e/", 1)
	s.delete("e/")
	p.endsWith(1, "was deleted")
}
