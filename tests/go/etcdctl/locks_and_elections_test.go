package etcdctl

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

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
