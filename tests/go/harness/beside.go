package harness

import (
	"os/exec"
	"syscall"
	"testing"
)

// Beside runs another program until the test ends, and gives what it prints. A test that fails shows the end of it.
func Beside(t *testing.T, line ...string) *Log {
	t.Helper()
	said := &Log{}
	command := exec.Command(line[0], line[1:]...)
	command.Stdout, command.Stderr = said, said
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Must(t, launch(command))
	t.Cleanup(func() {
		command.Process.Kill()
		command.Wait()
		if t.Failed() {
			t.Logf("log of %v:\n%s", line, said.Tail(40))
		}
	})
	return said
}
