package etcdctl

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// A watch that the server ends leaves the others of the interactive form alone.
func TestInteractiveWatchesOutliveOneAnother(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.PeerControl, programs.Control} {
		server := Single(t, programs.Server)
		watcher := exec.Command(binary, "--endpoints", server.ClientURL, "watch", "-i")
		watcher.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		said, printed := &Log{}, &Log{}
		watcher.Stderr, watcher.Stdout = said, printed
		typed, err := watcher.StdinPipe()
		if err == nil {
			err = watcher.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		await := func(log *Log, text string) {
			t.Helper()
			Eventually(t, ReadyLimit, text, func() error {
				if !strings.Contains(log.Text(), text) {
					return Wanted("%q, have %q", text, log.Text())
				}
				return nil
			})
		}
		fmt.Fprintln(typed, "watch z a")
		await(said, "watch was canceled (mvcc: watcher range is empty)\n")
		fmt.Fprintln(typed, "watch k --rev 1")
		if _, err := Client(t, server).Put(t.Context(), "k", "v"); err != nil {
			t.Fatal(err)
		}
		await(printed, "PUT\nk\nv\n")
		typed.Close()
		watcher.Wait()
		if code := watcher.ProcessState.ExitCode(); code != 3 {
			t.Errorf("%s: exit %d, %q", binary, code, said.Text())
		}
	}
}

// The interactive form of watch reads its lines from a pipe, and its variables from the environment.
func TestOurInteractiveWatch(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	run := func(binary string) string {
		server := Single(t, programs.Peer)
		client := Client(t, server)
		process := exec.Command(binary, "--endpoints", server.ClientURL, "watch", "-i")
		process.Env = append(os.Environ(), "ETCDCTL_WATCH_KEY=k", "ETCDCTL_WATCH_RANGE_END=m")
		shown := &output{wrote: make(chan struct{}, 1)}
		process.Stdout, process.Stderr = shown, shown
		process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		input, err := process.StdinPipe()
		Must(t, err)
		Must(t, process.Start())
		expect := func(text string) {
			t.Helper()
			Eventually(t, ReadyLimit, text, func() error {
				if !strings.Contains(shown.Text(), text) {
					return Wanted("%q", shown.Text())
				}
				return nil
			})
		}
		Must(t, second(client.Put(t.Context(), "l", "1")))
		fmt.Fprintln(input, "nonsense")
		expect("only support watch")
		fmt.Fprintln(input, "watch --rev 1 -- sh -c \"echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE $ETCD_WATCH_REVISION\"")
		expect("\"PUT\" \"l\" \"1\" 2\n")
		fmt.Fprintln(input, "progress")
		expect("progress notify: 2\n")
		Must(t, second(client.Delete(t.Context(), "l")))
		expect("\"DELETE\" \"l\" \"\" 3\n")
		input.Close()
		process.Wait()
		return fmt.Sprintf("exit %d\n%s", process.ProcessState.ExitCode(), shown.Text())
	}
	if expected, got := run(programs.PeerControl), run(programs.Control); expected != got {
		t.Errorf("--- expected:\n%s\n--- got:\n%s", expected, got)
	}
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
