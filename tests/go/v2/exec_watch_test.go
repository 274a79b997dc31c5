package v2

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"quorate/tests/harness"
)

// TestWatchesThatGoOn keeps `watch --forever` and `exec-watch` of Debian's etcdctl and of ours running, at etcd 3.4 and
// at us, while one change comes after the other: all print every event, and run the command for it with its variables.
func TestWatchesThatGoOn(t *testing.T) {
	t.Parallel()
	ours, old := harness.Programs(t).Control, harness.Programs(t).OldControl
	// The key stands behind the command: so Debian's etcdctl reads it, whatever its help says.
	watches := [][]string{
		{"watch", "--forever", "--recursive", "/d"},
		{"watch", "/d/a", "--forever"},
		{"-o", "json", "watch", "-f", "/d/a"},
		{"exec-watch", "--recursive", "sh", "-c", "echo $(env | grep ^ETCD_WATCH | sort)", "/d"},
		{"exec-watch", "--", "sh", "-c", `echo "$0 $1 $ETCD_WATCH_VALUE" for API "$ETCDCTL_API"`, "x y", "$z", "/d/a"},
	}
	changes := []request{
		{method: "PUT", path: "/v2/keys/d/a", form: "value=first"},
		{method: "PUT", path: "/v2/keys/d/a", form: "value=second+<%26>"},
		{method: "PUT", path: "/v2/keys/d/a", form: "value=third&prevValue=second+<%26>"},
		{method: "DELETE", path: "/v2/keys/d/a"},
		{method: "PUT", path: "/v2/keys/d/a", form: "value=last"},
	}
	var told [4][]string
	for number, server := range append(sides(pair(t)), sides(pair(t))...) {
		program := []string{old, old, ours, ours}[number]
		outputs := make([]*harness.Log, len(watches))
		running := make([]*exec.Cmd, len(watches))
		for i, words := range watches {
			outputs[i] = &harness.Log{}
			running[i] = exec.Command(program, words...)
			running[i].Env = append(os.Environ(), "ETCDCTL_API=2", "ETCDCTL_ENDPOINTS="+server.ClientURL)
			running[i].Stdout, running[i].Stderr = outputs[i], outputs[i]
			running[i].SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
			if err := running[i].Start(); err != nil {
				t.Fatal(err)
			}
			defer running[i].Process.Kill()
		}
		harness.Eventually(t, harness.ReadyLimit, "all watches", func() error {
			answer := ask(server, request{method: "GET", path: "/v2/stats/store"})
			if !strings.Contains(answer, fmt.Sprintf(`"watchers":%d`, len(watches))) {
				return harness.Wanted("%s", answer)
			}
			return nil
		})
		for _, change := range changes {
			before := make([]string, len(watches))
			for i, output := range outputs {
				before[i] = output.Text()
			}
			if answer := ask(server, change); !strings.HasPrefix(answer, "20") {
				t.Fatalf("%s: %s", change, answer)
			}
			// Commands run beside each other: each has its turn before the next change.
			for i, output := range outputs {
				harness.Eventually(t, harness.ReadyLimit, fmt.Sprint(watches[i], " at ", change), func() error {
					if output.Text() == before[i] {
						return harness.Wanted("more than %q", before[i])
					}
					return nil
				})
			}
		}
		for i, output := range outputs {
			harness.Eventually(t, harness.ReadyLimit, fmt.Sprint("the last line of ", watches[i]), func() error {
				if !strings.Contains(output.Text(), "last") {
					return harness.Wanted("%q", output.Text())
				}
				return nil
			})
			running[i].Process.Signal(os.Interrupt)
			running[i].Wait()
			told[number] = append(told[number], fmt.Sprintf("exit %d\n%s", running[i].ProcessState.ExitCode(), outputs[i].Text()))
		}
	}
	for number, name := range []string{"etcdctl at ours", "ours at etcd", "ours at ours"} {
		for i, words := range watches {
			if want, got := told[0][i], told[number+1][i]; got != want {
				t.Errorf("%s: etcdctl at etcd tells\n%s\n%s tells\n%s", words, want, name, got)
			}
		}
	}
}

func sides(pair [2]*harness.Server) []*harness.Server { return pair[:] }

// TestExecWatchAsksOnceForEachEvent counts the questions that exec-watch has for a server: a command's end is none of its
// business.
func TestExecWatchAsksOnceForEachEvent(t *testing.T) {
	t.Parallel()
	const events = 10
	server := harness.Single(t, harness.Programs(t).Server)
	for _, program := range []string{harness.Programs(t).OldControl, harness.Programs(t).Control} {
		output := &harness.Log{}
		running := exec.Command(program, "--debug", "exec-watch", "sh", "-c", "echo ran $ETCD_WATCH_VALUE.", "/a")
		running.Env = append(os.Environ(), "ETCDCTL_API=2", "ETCDCTL_ENDPOINTS="+server.ClientURL)
		running.Stdout, running.Stderr = output, output
		running.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := running.Start(); err != nil {
			t.Fatal(err)
		}
		defer running.Process.Kill()
		await := func(what string, condition func() bool) {
			t.Helper()
			harness.Eventually(t, harness.ReadyLimit, what, func() error {
				if !condition() {
					return harness.Wanted("%s", output.Text())
				}
				return nil
			})
		}
		await("the watch", func() bool {
			return strings.Contains(ask(server, request{method: "GET", path: "/v2/stats/store"}), `"watchers":1`)
		})
		for number := range events {
			ask(server, request{method: "PUT", path: "/v2/keys/a", form: fmt.Sprint("value=", number)})
			await("the command", func() bool { return strings.Contains(output.Text(), fmt.Sprintf("ran %d.", number)) })
		}
		running.Process.Kill()
		running.Wait()
		if asked := strings.Count(output.Text(), "wait=true"); asked > events+1 {
			t.Errorf("%s asked %d times for %d events", program, asked, events)
		}
		await("the watch's end", func() bool {
			ask(server, request{method: "PUT", path: "/v2/keys/a", form: "value=x"})
			return strings.Contains(ask(server, request{method: "GET", path: "/v2/stats/store"}), `"watchers":0`)
		})
	}
}
