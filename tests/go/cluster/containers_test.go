package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// The kernel gives the first process of a container only the signals that it has a handler for.
func TestProcessOneEndsOnSIGTERM(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Server)
	client := Client(t, s)
	lease, err := client.Grant(within(t), 300)
	Must(t, err)
	Must(t, put(t, s, "", "key"))
	_, err = client.Put(within(t), "/_etcd/registry/t/_config/size", "3")
	Must(t, err)

	server := func(flags ...string) []string {
		own, peer := "http://"+Address(t), "http://"+Address(t)
		return append([]string{programs.Server, "--listen-client-urls", own, "--advertise-client-urls", own,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer}, flags...)
	}
	ctl := func(words ...string) []string {
		return append([]string{programs.Control, "--endpoints", s.ClientURL}, words...)
	}
	for begun, line := range map[string][]string{
		"ready to proxy":      {programs.Server, "gateway", "start", "--listen-addr", Address(t), "--endpoints", s.Endpoint()},
		"waiting for":         server("--data-dir", t.TempDir(), "--discovery-token=t", "--discovery-endpoints", s.Endpoint()),
		"uses this directory": server("--data-dir", s.DataDir),
		"PUT":                 ctl("watch", "key", "--rev=1"),
		"keepalived":          ctl("lease", "keep-alive", fmt.Sprintf("%x", lease.ID)),
	} {
		said := &Log{}
		process := exec.Command(line[0], line[1:]...)
		process.Stdout, process.Stderr = said, said
		process.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
		Must(t, process.Start())
		ended := make(chan error, 1)
		go func() { ended <- process.Wait() }()
		t.Cleanup(func() { process.Process.Kill() })

		Eventually(t, ReadyLimit, strings.Join(line, " "), func() error {
			if !strings.Contains(said.Text(), begun) {
				return Wanted("no %s in %s", strconv.Quote(begun), said.Text())
			}
			return nil
		})
		Must(t, process.Process.Signal(syscall.SIGTERM))
		select {
		case <-ended:
		case <-within(t).Done():
			t.Errorf("%v ignores SIGTERM", line)
		}
	}
}

// Start scripts take a folder without member/snap/db for empty, and backup scripts copy that file.
func TestScriptsSeeThatAFolderHasData(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server)
	mark := filepath.Join(s.DataDir, "member", "snap", "db")
	if info, err := os.Stat(mark); err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		t.Fatalf("%v %v", info, err)
	}

	restored, copied := filepath.Join(t.TempDir(), "restored"), filepath.Join(t.TempDir(), "db")
	Must(t, exec.Command("cp", mark, copied).Run())
	for _, words := range [][]string{{"status", mark}, {"restore", copied, "--skip-hash-check", "--data-dir", restored}} {
		said, err := exec.Command(Programs(t).Utility, append([]string{"snapshot"}, words...)...).CombinedOutput()
		if err == nil || !strings.Contains(string(said), "snapshot save") {
			t.Errorf("%v: %v %s", words, err, said)
		}
	}

	file := filepath.Join(t.TempDir(), "backup.db")
	if text, code := control(t, s, "snapshot", "save", file); code != 0 {
		t.Fatal(text)
	}
	Must(t, exec.Command(Programs(t).Utility, "snapshot", "restore", file, "--data-dir", restored).Run())
	_, err := os.Stat(filepath.Join(restored, "member", "snap", "db"))
	Must(t, err)
}
