package etcdctl

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// queued is a client that waits for the end of another one's key.
type queued struct {
	*exec.Cmd
	t      *testing.T
	client *clientv3.Client
	// older is the key that it waits for, own is its own.
	older, own  string
	lease       clientv3.LeaseID
	shown, said *Log
}

// waits starts a client that is to have a turn in a queue behind another one's key.
func waits(t *testing.T, server *Server, binary, queue string, words ...string) *queued {
	t.Helper()
	q, err := enqueue(t, server, binary, queue, words...)
	Must(t, err)
	return q
}

// enqueue is waits for a client whose lease may end before it has a place.
func enqueue(t *testing.T, server *Server, binary, queue string, words ...string) (*queued, error) {
	t.Helper()
	q := &queued{t: t, client: Client(t, server), older: queue + "/1", shown: &Log{}, said: &Log{}}
	older, err := q.client.Put(t.Context(), q.older, "older")
	Must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	places := q.client.Watch(ctx, queue+"/", clientv3.WithPrefix(), clientv3.WithRev(older.Header.Revision+1))

	q.Cmd = exec.Command(binary, words...)
	q.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+server.ClientURL)
	q.Stdout, q.Stderr = q.shown, q.said
	q.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Must(t, q.Start())
	t.Cleanup(func() { q.Process.Kill(); q.Wait() })

	Eventually(t, ReadyLimit, "its place in the queue", func() error {
		select {
		case reply := <-places:
			Must(t, reply.Err())
			q.own, q.lease = string(reply.Events[0].Kv.Key), clientv3.LeaseID(reply.Events[0].Kv.Lease)
		default:
			if !strings.Contains(q.said.Text(), "Error: ") {
				return Wanted("%s", q.said.Text())
			}
		}
		return nil
	})
	if q.own == "" {
		return nil, fmt.Errorf("%w: %s", rpctypes.ErrLeaseNotFound, q.said.Text())
	}
	return q, nil
}

// oversleeps lets the client stand still until its lease has ended and its turn is another one's.
func (q *queued) oversleeps(end func()) {
	q.t.Helper()
	Must(q.t, q.Process.Signal(syscall.SIGSTOP))
	end()
	Eventually(q.t, ReadyLimit, "the end of its lease", func() error {
		reply, err := q.client.Get(q.t.Context(), q.own)
		if err != nil || len(reply.Kvs) != 0 {
			return Wanted("%v, %v", reply, err)
		}
		return nil
	})
	Must(q.t, second(q.client.Put(q.t.Context(), filepath.Dir(q.own)+"/2", "another one's turn")))
	Must(q.t, second(q.client.Delete(q.t.Context(), q.older)))
	Must(q.t, q.Process.Signal(syscall.SIGCONT))
}

// A client may stand still beyond the life of its lease while it waits for a lock. When it goes on, it must look at its own key
// as well as at the older ones: otherwise it starts its command beside the holder of the lock.
func TestALockThatWasOversleptStartsNothing(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	own := filepath.Join(filepath.Dir(programs.Control), "quorate")
	for i, binary := range []string{programs.PeerControl, programs.Control, own} {
		begun := filepath.Join(t.TempDir(), "begun")
		var q *queued
		OnShortLease(t, 2, func(lease *ShortLease) (err error) {
			queue := fmt.Sprintf("lock%d-%d", i, lease.Seconds)
			words := []string{"lock", fmt.Sprint("--ttl=", lease.Seconds), queue, "--", "touch", begun}
			if binary == own {
				words = append([]string{"ctl"}, words...)
			}
			q, err = enqueue(t, server, binary, queue, words...)
			return err
		})
		q.oversleeps(func() {})
		q.Wait()
		if _, err := os.Stat(begun); err == nil {
			t.Errorf("%s started the command under another one's lock", filepath.Base(binary))
		}
		if code := q.ProcessState.ExitCode(); code != 1 || !strings.Contains(q.said.Text(), "Error: mutex: session is expired\n") {
			t.Errorf("%s ends with %d: %s", filepath.Base(binary), code, q.said.Text())
		}
	}
}

// The same for an election: nobody is told of a leader who is none.
func TestAnElectionThatWasOversleptIsNotWon(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	q := waits(t, server, programs.Control, "e", "elect", "-w", "json", "e", "me")
	q.oversleeps(func() { Must(t, second(q.client.Revoke(t.Context(), q.lease))) })
	q.Wait()
	if code := q.ProcessState.ExitCode(); code != 1 || q.shown.Text() != "" || !strings.Contains(q.said.Text(), "Error: elect: session expired\n") {
		t.Errorf("it ends with %d: %s%s", code, q.shown.Text(), q.said.Text())
	}
}

// What was compacted while a client could not hear of it does not end its wait.
func TestTurnsOutlastACompaction(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	lock := waits(t, server, programs.Control, "l", "lock", "--ttl=600", "l", "--", "echo", "mine")
	candidate := waits(t, server, programs.Control, "e", "elect", "e", "me")
	listener, _, _ := started(t, programs.Control, "--endpoints", server.ClientURL, "elect", "-l", "e")
	holds(t, listener, "e/1\nolder\n", 1)
	for _, q := range []*queued{lock, candidate} {
		Must(t, q.Process.Signal(syscall.SIGSTOP))
	}
	server.Kill()
	server.Start("", "new")
	server.AwaitReady()
	client := Client(t, server)
	var newest int64
	for range 3 {
		reply, err := client.Put(t.Context(), "other", "")
		Must(t, err)
		newest = reply.Header.Revision
	}
	Must(t, second(client.Compact(t.Context(), newest)))
	for _, q := range []*queued{lock, candidate} {
		Must(t, q.Process.Signal(syscall.SIGCONT))
		Must(t, second(client.Delete(t.Context(), q.older)))
	}
	holds(t, lock.shown, "mine\n", 1)
	holds(t, candidate.shown, "me\n", 1)
	holds(t, listener, "me\n", 1)
}

// A lock that is held is released by an interrupt, and the exit code is 0.
func TestLockIsReleasedOnInterrupt(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.PeerControl, programs.Control} {
		server := Single(t, programs.Server)
		client := Client(t, server)
		holder := exec.Command(binary, "--endpoints", server.ClientURL, "lock", "name")
		printed := &output{wrote: make(chan struct{}, 1)}
		holder.Stdout = printed
		holder.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := holder.Start(); err != nil {
			t.Fatal(err)
		}
		Eventually(t, ReadyLimit, "the lock", func() error {
			if !strings.HasPrefix(printed.Text(), "name/") {
				return Wanted("printed %q", printed.Text())
			}
			return nil
		})
		key := strings.TrimSpace(printed.Text())
		if reply, err := client.Get(t.Context(), key); err != nil || len(reply.Kvs) != 1 {
			t.Fatalf("the key of the lock: %v, %v", reply, err)
		}
		holder.Process.Signal(syscall.SIGINT)
		if err := holder.Wait(); err != nil {
			t.Errorf("%s: %v", filepath.Base(binary), err)
		}
		if reply, err := client.Get(t.Context(), key); err != nil || len(reply.Kvs) != 0 {
			t.Errorf("%s left its key behind: %v, %v", filepath.Base(binary), reply, err)
		}
	}
}

// `quorate ctl lock` stops its command before another client can get the lock. It must not first ask a server that it cannot
// reach to revoke the lease.
func TestALostLockStopsItsCommand(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	// A way to the server that can be blocked without a word.
	blocked := make(chan struct{})
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", strings.TrimPrefix(server.ClientURL, "http://"))
			if err != nil {
				near.Close()
				continue
			}
			relay := func(to, from net.Conn) {
				part := make([]byte, 4096)
				for {
					count, err := from.Read(part)
					select {
					case <-blocked:
						return
					default:
					}
					if err != nil {
						return
					}
					to.Write(part[:count])
				}
			}
			go relay(near, far)
			go relay(far, near)
		}
	}()
	t.Cleanup(func() { listener.Close() })
	held := filepath.Join(t.TempDir(), "held")
	holder := exec.Command(programs.Control, "ctl", "--endpoints", "http://"+listener.Addr().String(), "lock", "l", "--ttl", "30", "--",
		"sh", "-c", "echo > "+held+"; exec sleep 1000")
	holder.Args[0] = "quorate"
	holder.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var said bytes.Buffer
	holder.Stderr = &said
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	Eventually(t, ReadyLimit, "the lock", func() error {
		_, err := os.Stat(held)
		return err
	})
	close(blocked)
	ended := make(chan time.Time, 1)
	go func() {
		holder.Wait()
		ended <- time.Now()
	}()
	client := Client(t, server)
	// Three seconds lie between the command's end and the lock's, and more than those no machine stands still.
	Eventually(t, 2*ReadyLimit, "the end of the lock", func() error {
		reply, err := client.Get(t.Context(), "l/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && reply.Count > 0 {
			err = Wanted("it is still held")
		}
		return err
	})
	free := time.Now()
	select {
	case end := <-ended:
		if end.After(free) || holder.ProcessState.ExitCode() != 1 || !strings.HasSuffix(said.String(), "Error: session expired\n") {
			t.Errorf("%v after the lock's end: exit %d, %q", end.Sub(free), holder.ProcessState.ExitCode(), said.String())
		}
	case <-time.After(ReadyLimit):
		t.Error("the command still runs")
	}
}

var refusedGrants = regexp.MustCompile(`(?m)^grpc_server_handled_total\{grpc_code="(?:Unavailable|DeadlineExceeded)",grpc_method="LeaseGrant",.*\} (\d+)$`)

// A client that wants a lock while there is no leader gets it when there is one. The grant of its lease must be repeated until
// then: a second lease does no harm.
func TestALockWaitsForALeader(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, server := range []string{programs.Peer, programs.Server} {
		c := StartCluster(t, server, 2, "--heartbeat-interval=20", "--election-timeout=200")
		c.Members[1].Kill()
		Eventually(t, ReadyLimit, "no leader", func() error {
			if status, err := c.Members[0].Status(); err != nil || status.Leader != 0 {
				return Wanted("%v, %v", status, err)
			}
			return nil
		})
		var waiting []*Log
		for _, binary := range []string{programs.PeerControl, programs.Control} {
			shown, said, _ := started(t, binary, "--endpoints="+c.Members[0].ClientURL, "lock", "job", "echo", "mine")
			waiting = append(waiting, shown)
			defer func() {
				if t.Failed() {
					t.Logf("%s: %s", filepath.Base(binary), said.Text())
				}
			}()
		}
		Eventually(t, ReadyLimit, "a refusal for each", func() error {
			page, err := http.Get(c.Members[0].ClientURL + "/metrics")
			if err != nil {
				return err
			}
			defer page.Body.Close()
			text, err := io.ReadAll(page.Body)
			refusals := 0
			for _, series := range refusedGrants.FindAllSubmatch(text, -1) {
				count, _ := strconv.Atoi(string(series[1]))
				refusals += count
			}
			if refusals < 2 {
				return Wanted("%d, %v", refusals, err)
			}
			return nil
		})
		c.Start(c.Members[1])
		for _, shown := range waiting {
			holds(t, shown, "mine", 1)
		}
	}
}

// `ctl lock` ends with the exit code of its command, also when the lock cannot be given back: its lease ends by itself.
func TestALockedCommandsCodeIsItsOwn(t *testing.T) {
	t.Parallel()
	for _, code := range []int{0, 3} {
		s := Single(t, Programs(t).Server)
		gone := filepath.Join(t.TempDir(), "gone")
		work := fmt.Sprintf("echo begun; until test -e %s; do sleep 0.02; done; exit %d", gone, code)
		var shown, said *Log
		OnShortLease(t, 2, func(lease *ShortLease) error {
			locking := fmt.Sprintf("%s --endpoints=%s lock --ttl=%d job -- sh -c '%s'; echo code $?", Programs(t).Control, s.ClientURL, lease.Seconds, work)
			shown, said, _ = started(t, "sh", "-c", locking)
			holds(t, shown, "\n", 1)
			if shown.Text() != "begun\n" {
				return fmt.Errorf("%w: %s%s", rpctypes.ErrLeaseNotFound, said.Text(), shown.Text())
			}
			return nil
		})
		s.Kill()
		Must(t, os.WriteFile(gone, nil, 0o600))
		holds(t, shown, fmt.Sprintf("code %d\n", code), 1)
	}
}

func TestEachHolderOfALockGetsAHigherToken(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server)
	for range 2 {
		earlier, err := Client(t, s).Put(t.Context(), "guarded", "")
		Must(t, err)
		shown, err := exec.Command(Programs(t).Control, "--endpoints", s.ClientURL, "lock", "--ttl=60", "job", "--", "printenv", "ETCD_LOCK_REV").Output()
		Must(t, err)
		if want := fmt.Sprintln(earlier.Header.Revision + 1); string(shown) != want {
			t.Errorf("the token is %q, not %q", shown, want)
		}
	}
}
