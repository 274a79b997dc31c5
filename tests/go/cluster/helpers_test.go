package cluster

import (
	"bytes"
	"context"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func start(t *testing.T, flags ...string) *Cluster {
	t.Helper()
	return StartCluster(t, Programs(t).Server, 3, flags...)
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
	t.Cleanup(cancel)
	return ctx
}

func stopInOrder(s *Server) {
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	s.CloseConn()
}

func compactAll(t *testing.T, client *clientv3.Client) {
	t.Helper()
	reply, err := client.Delete(within(t), "quota/", clientv3.WithPrefix())
	if err != nil {
		t.Fatalf("a delete under the alarm: %v", err)
	}
	if _, err := client.Compact(within(t), reply.Header.Revision, clientv3.WithCompactPhysical()); err != nil {
		t.Fatalf("a compaction under the alarm: %v", err)
	}
}

// control runs `quorate ctl` and gives what it printed and its exit code.
func control(t *testing.T, through *Server, args ...string) (string, int) {
	t.Helper()
	quorate := filepath.Join(filepath.Dir(Programs(t).Control), "quorate")
	process := exec.Command(quorate, append([]string{"ctl", "--endpoints", through.ClientURL}, args...)...)
	var shown bytes.Buffer
	process.Stdout, process.Stderr = &shown, &shown
	if err := process.Run(); err != nil && process.ProcessState == nil {
		t.Fatal(err)
	}
	return shown.String(), process.ProcessState.ExitCode()
}

// quorate runs the program, and gives what it prints.
func quorate(t *testing.T, words ...string) (string, error) {
	command := exec.Command(Programs(t).Control, words...)
	command.Args[0] = "quorate"
	said, err := command.CombinedOutput()
	return string(said), err
}
