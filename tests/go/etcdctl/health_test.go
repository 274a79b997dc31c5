package etcdctl

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	. "quorate/tests/harness"
)

// started runs a client that does not end by itself, and ends it with the test.
func started(t *testing.T, binary string, arguments ...string) (shown, said *Log, typed func(text string)) {
	t.Helper()
	process := exec.Command(binary, arguments...)
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	shown, said = &Log{}, &Log{}
	process.Stdout, process.Stderr = shown, said
	input, err := process.StdinPipe()
	Must(t, err)
	Must(t, process.Start())
	t.Cleanup(func() { process.Process.Kill(); process.Wait() })
	return shown, said, func(text string) { fmt.Fprint(input, text) }
}

// holds waits until a log has a text so many times.
func holds(t *testing.T, log *Log, text string, times int) {
	t.Helper()
	Eventually(t, ReadyLimit, text, func() error {
		if strings.Count(log.Text(), text) < times {
			return Wanted("%q %d times, have %q", text, times, log.Text())
		}
		return nil
	})
}

// A cluster without a quorum answers nothing in time. Client and server both keep the time, and the end of it may arrive as a
// failure of the transport; both programs must report a timeout, not a broken connection.
func TestOurEtcdctlRunsOutOfTime(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, server := range []string{programs.Peer, programs.Server} {
		c := StartCluster(t, server, 2)
		c.Members[1].Kill()
		peer := &session{t: t, binary: programs.PeerControl, server: c.Members[0], dir: t.TempDir()}
		ours := &session{t: t, binary: programs.Control, server: c.Members[0], dir: t.TempDir()}
		for _, args := range []string{"put a b", "get a", "get --stream a", "del a", "lease grant 5", "lease revoke 1", "compaction 1", "alarm list", "member list", "member remove 1"} {
			expected, got := "", ""
			var wait sync.WaitGroup
			for client, answer := range map[*session]*string{peer: &expected, ours: &got} {
				wait.Go(func() {
					*answer = timeIsOver.ReplaceAllString(client.run(command{args: "--command-timeout=500ms " + args}), "TIME IS OVER")
				})
			}
			wait.Wait()
			if expected != got || !strings.Contains(got, "TIME IS OVER") {
				t.Errorf("%s\n--- expected:\n%s\n--- got:\n%s", args, expected, got)
			}
		}
	}
}

// timeIsOver is what is said of a call that ran out of time: client and server both keep it, and whoever is first has the word.
// A server that is first may add a guess at the cause.
var timeIsOver = regexp.MustCompile(`rpc error: code = DeadlineExceeded desc = .*|context deadline exceeded|etcdserver: request timed out.*`)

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

// The system's error says only that there is no space. The client adds the name of the file.
func TestOurSnapshotMeetsAFullDisk(t *testing.T) {
	t.Parallel()
	peer, ours := onEtcd(t)
	for _, s := range []*session{peer, ours} {
		Must(t, os.Symlink("/dev/full", filepath.Join(s.dir, "s.db.part")))
	}
	alike(t, peer, ours, []command{{args: "snapshot save %DIR/s.db"}})
}

// In `watch -i` a progress request may follow its watch before the stream exists. It must wait for the stream, and must not
// break off the making of one.
func TestProgressRightBehindItsWatch(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	for _, binary := range []string{programs.PeerControl, programs.Control} {
		for range 10 {
			shown, _, typed := started(t, binary, "--endpoints", server.ClientURL, "watch", "-i")
			typed("watch k\nprogress\n")
			holds(t, shown, "progress notify: 1\n", 1)
		}
	}
}

// `quorate ctl health --watch` says with each change why members cannot be reached, and nothing while they are down.
func TestHealthTellsAMemberThatIsDownWithEachChange(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	down := Address(t)
	shown, said, _ := started(t, filepath.Join(filepath.Dir(programs.Control), "quorate"), "ctl", "--endpoints", server.Endpoint()+","+down,
		"--command-timeout=3s", "health", "--watch", "--interval=100ms")
	holds(t, shown, "cluster is degraded\n", 1)
	server.Kill()
	holds(t, shown, "cluster is unhealthy\n", 1)
	server.Start("", "new")
	holds(t, shown, "cluster is degraded\n", 2)

	// The kill may interrupt one call, whose error is logged, and may be the reason instead of the refused connection.
	reason := ": connection refused\n"
	if logged := said.Text(); strings.Count(logged, "\n") == 1 && strings.Contains(logged, "retrying of unary invoker failed") {
		reason = " is unhealthy: "
	} else if logged != "" {
		t.Errorf("beside that: %s", logged)
	}
	for text, expected := range map[string]int{server.Endpoint() + reason: 1, down + ": connection refused\n": 3} {
		if told := strings.Count(shown.Text(), text); told != expected {
			t.Errorf("%q was told %d times:\n%s", text, told, shown.Text())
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
