package kubelet

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// stepLimit ends a command or a wait that hangs. A rollout on a busy machine takes minutes.
const stepLimit = 8 * time.Minute

// A workstation is the operator's shell. It has the repository's deploy/, and reaches each node with ssh.
type workstation struct {
	t    *testing.T
	home string
	// prelude has the variables and functions that earlier commands have defined.
	prelude string
}

func newWorkstation(t *testing.T) *workstation {
	home, err := os.MkdirTemp(os.Getenv(stateVariable), "")
	Must(t, err)
	t.Cleanup(func() { os.RemoveAll(home) })

	w := &workstation{t: t, home: home}
	Must(t, os.Symlink(absolute(t, "../../../deploy"), w.path("deploy")))
	w.install(absolute(t, "workstation/ssh"), "bin/ssh")
	w.install(Programs(t).Control, "bin/quorate")
	w.install(Of36(t, "etcdutl"), "bin/etcdutl")
	return w
}

func absolute(t *testing.T, path string) string {
	path, err := filepath.Abs(path)
	Must(t, err)
	return path
}

func (w *workstation) path(parts ...string) string {
	return filepath.Join(w.home, filepath.Join(parts...))
}

func (w *workstation) write(path, text string) {
	Must(w.t, os.MkdirAll(filepath.Dir(w.path(path)), 0o755))
	Must(w.t, os.WriteFile(w.path(path), []byte(text), 0o644))
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	Must(t, err)
	return string(text)
}

// install provides a file of the machine, or a program of its PATH. A hard link saves the copy where that is possible.
func (w *workstation) install(source, path string) {
	w.t.Helper()
	if !filepath.IsAbs(source) {
		source, _ = exec.LookPath(source)
	}
	source, err := filepath.EvalSymlinks(source)
	Must(w.t, err)

	Must(w.t, os.MkdirAll(filepath.Dir(w.path(path)), 0o755))
	if os.Link(source, w.path(path)) != nil {
		w.run("cp %q %q", source, path)
	}
}

// command has none of the machine's variables, so no proxy, credential or other cluster comes into play.
func (w *workstation) command(ctx context.Context, script string) *exec.Cmd {
	command := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", w.prelude+"\n"+script)
	command.Dir = w.home
	command.Env = []string{"PATH=" + w.path("bin") + ":" + os.Getenv("PATH"), "HOME=" + w.home, "NODES=" + w.path("nodes"),
		"KUBECONFIG=" + w.path("kubeconfig")}
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGKILL) }
	return command
}

// try runs a script, and returns its standard output. The error includes everything that it has printed.
func (w *workstation) try(format string, arguments ...any) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepLimit)
	defer cancel()

	script := fmt.Sprintf(format, arguments...)
	command := w.command(ctx, script)
	var output, errors Log
	command.Stdout, command.Stderr, command.WaitDelay = &output, &errors, CallLimit
	if err := command.Run(); err != nil {
		return output.Text(), fmt.Errorf("%s\n%w\n%s\n%s", script, err, output.Tail(40), errors.Tail(40))
	}
	return strings.TrimSpace(output.Text()), nil
}

// run is try for a script that must succeed.
func (w *workstation) run(format string, arguments ...any) string {
	w.t.Helper()
	output, err := w.try(format, arguments...)
	Must(w.t, err)
	return output
}

// expect runs a script that must print a text.
func (w *workstation) expect(text, script string) {
	w.t.Helper()
	if output := w.run("%s", script); !strings.Contains(output, text) {
		w.t.Fatalf("%s\nprints no %q:\n%s", script, text, output)
	}
}

// await repeats a script until it succeeds and prints a text.
func (w *workstation) await(text, script string) {
	w.t.Helper()

	// Each start of kubectl costs processor time that the cluster needs.
	pace := time.NewTicker(time.Second)
	defer pace.Stop()
	Eventually(w.t, stepLimit, script, func() error {
		output, err := w.try("%s", script)
		if err == nil && strings.Contains(output, text) {
			return nil
		}
		<-pace.C
		return Wanted("no %q in %q: %v", text, output, err)
	})
}

// serve runs a script until the test ends.
func (w *workstation) serve(name, script string) {
	ctx, stop := context.WithCancel(context.Background())
	command := w.command(ctx, fmt.Sprintf("exec &> %s.log\n%s", name, script))
	Must(w.t, command.Start())
	w.t.Cleanup(func() {
		stop()
		command.Wait()
	})
}
