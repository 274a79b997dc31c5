package etcdctl

import (
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A check that is interrupted cleans up, says what it measured, and fails by its throughput.
func TestOurCheckIsInterrupted(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.PeerControl, programs.Control} {
		server := Single(t, programs.Peer)
		client := Client(t, server)
		process := exec.Command(binary, "--endpoints", server.ClientURL, "check", "perf", "--load=s")
		shown := &Log{}
		process.Stdout = shown
		process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		Must(t, process.Start())
		count := func() int64 {
			reply, err := client.Get(t.Context(), "/etcdctl-check-perf/", clientv3.WithPrefix(), clientv3.WithCountOnly())
			Must(t, err)
			return reply.Count
		}
		Eventually(t, ReadyLimit, "keys of the check", func() error {
			if count() < 100 {
				return Wanted("too few")
			}
			return nil
		})
		process.Process.Signal(syscall.SIGINT)
		process.Wait()
		for _, line := range []string{"Throughput", "Slowest request took", "tddev"} {
			if !strings.Contains(shown.Text(), line) {
				t.Errorf("%s shows no %q:\n%s", filepath.Base(binary), line, shown.Text())
			}
		}
		if left := count(); left != 0 {
			t.Errorf("%s left %d keys", filepath.Base(binary), left)
		}
	}
}

func TestOurCheckOfMemory(t *testing.T) {
	t.Parallel()
	programs, a := Programs(t), newAuthority(t, "authority")
	server := protected(t, a)
	process := exec.Command(programs.Control, "--endpoints", server.ClientURL, "--cacert", a.path("ca"), "check", "datascale", "--auto-compact", "--auto-defrag")
	text, err := process.Output()
	if err != nil {
		t.Errorf("%v", err)
	}
	for _, line := range []string{
		"Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 concurrent clients].\n",
		"Compacting with revision 10002\nCompacted with revision 10002\nDefragmenting \"" + server.ClientURL + "\"\nDefragmented \"" + server.ClientURL + "\"\n",
		"PASS: Approximate system memory used : ",
	} {
		if !strings.Contains(string(text), line) {
			t.Errorf("no %q in\n%s", line, text)
		}
	}
}
