package services

import (
	"fmt"
	"os"
	"path/filepath"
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

// The clients' pings are off, so only the session can notice that its member hangs.
func TestSessionsOutliveAMemberThatHangs(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	hangs, leader := c.Followers()[0], c.Leader()
	s := &scene{t, leader, Client(t, leader), t.TempDir()}
	start := func(words ...string) *process {
		return s.start(append([]string{"--keepalive-time=1h"}, words...)...)
	}
	s.server = &Server{ClientURL: hangs.ClientURL + "," + leader.ClientURL}
	ttl := fmt.Sprint("--ttl=", SessionSeconds)
	lead := start("elect", "e", "a", ttl, "--", "sleep", "600")
	listed := start("register", "services/web", "a", "a:1", "--ttl=600", "--check-interval=50ms", "--check-command=test ! -e down")
	s.awaitCount("e/", 1)
	start("register", "services/kept", "a", "a:1", ttl)
	s.awaitCount("services/", 2)
	next := start("elect", "e", "b", ttl, "--", "echo", "leads")
	s.awaitCount("e/", 2)

	sessions := append(s.leasesOf("e/"), s.leasesOf("services/kept")...)
	hangs.Pause()
	s.write("down", "")
	s.after(listed, "withdrawn", 1, 1)

	AwaitRenewals(t, s.client, SessionRenewals, sessions...)
	s.delete("services/kept")
	s.awaitCount("services/kept", 1)
	if lead.hasEnded() || s.count("e/") != 2 {
		t.Errorf("a candidate has lost its session: %s%s", lead.said.Text(), next.said.Text())
	}
	lead.Process.Signal(syscall.SIGTERM)
	next.endsWith(0, "leads")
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

func TestASessionOutlivesItsToken(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	Must(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	s := newScene(t, "--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,ttl=3s,priv-key="+key)
	s.enableAuth()
	root, err := clientv3.New(clientv3.Config{Endpoints: []string{s.server.ClientURL}, Username: "root", Password: "r", DialTimeout: CallLimit})
	Must(t, err)
	defer root.Close()
	s.client = root

	p := s.start("--user=root:r", "lock", "l", fmt.Sprint("--ttl=", SessionSeconds), "--",
		"sh", "-c", "echo begun; until test -e done; do sleep 0.05; done; echo held")
	p.says("begun", 1)
	s.outliveTokens()
	AwaitRenewals(t, root, SessionRenewals, s.leasesOf("l/")...)
	s.write("done", "")
	p.endsWith(0, "held")
}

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
