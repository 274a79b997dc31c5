package etcdctl

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// unread is the writing end of a pipe that is full and that nobody reads.
func unread(t *testing.T) *os.File {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { reader.Close(); writer.Close() })
	if err := writer.SetWriteDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	for filling := make([]byte, 4096); err == nil; {
		_, err = writer.Write(filling)
	}
	return writer
}

// `lease keep-alive` and `lock` renew their lease on a thread of its own. It must go on while nobody reads the output: behind a
// pager, or in a stopped terminal.
func TestLeasesOutliveUnreadOutput(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	client := Client(t, server)
	ttl := fmt.Sprint(SessionSeconds)
	var leases []clientv3.LeaseID
	for number, binary := range []string{programs.PeerControl, programs.Control} {
		granted, err := client.Grant(t.Context(), SessionSeconds)
		Must(t, err)
		lock := fmt.Sprint("unread", number)
		for _, words := range [][]string{{"lease", "keep-alive", fmt.Sprintf("%x", granted.ID)}, {"lock", "--ttl", ttl, lock}} {
			command := exec.Command(binary, append([]string{"--endpoints", server.ClientURL}, words...)...)
			command.Stdout = unread(t)
			Must(t, command.Start())
			t.Cleanup(func() { command.Process.Kill(); command.Wait() })
		}
		Eventually(t, ReadyLimit, "the lock", func() error {
			got, err := client.Get(t.Context(), lock, clientv3.WithPrefix())
			if err != nil || got.Count != 1 {
				return Wanted("a holder: %v, %v", got, err)
			}
			t.Logf("%s keeps the leases %x and %x", binary, granted.ID, got.Kvs[0].Lease)
			leases = append(leases, granted.ID, clientv3.LeaseID(got.Kvs[0].Lease))
			return nil
		})
	}

	// The first renewals may precede the output, or find room in a queue before it.
	AwaitRenewals(t, client, SessionRenewals+2, leases...)
	if got, err := client.Get(t.Context(), "unread", clientv3.WithPrefix()); err != nil || got.Count != 2 {
		t.Errorf("the locks: %v, %v", got, err)
	}
}

func TestAClosedPipeEndsEveryToolSilently(t *testing.T) {
	t.Parallel()
	reader, closed, err := os.Pipe()
	Must(t, err)
	defer closed.Close()
	Must(t, reader.Close())

	for _, line := range []string{
		"--help", "version", "server --help", "server --version", "recover --help", "gateway --help", "grpc-proxy start --help",
		"demo --help", "man --help", "backup --help", "init --help", "cert --help", "ctl version", "utl version", "__complete c",
	} {
		process, said := calledAs(t, "quorate", line), &Log{}
		process.Stdout, process.Stderr = closed, said
		if err := process.Run(); process.ProcessState.ExitCode() != 141 || said.Text() != "" {
			t.Errorf("quorate %s: %v\n%s", line, err, said.Text())
		}
	}

	// Under this name, the usage goes to the standard error.
	process := calledAs(t, "etcd", "--help")
	process.Stderr = closed
	if err := process.Run(); process.ProcessState.ExitCode() != 141 {
		t.Errorf("etcd --help: %v", err)
	}
}

// A reader that is gone ends the program without a word.
func TestOurToolsLoseTheirReader(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Peer)
	run := func(onlyOutput bool, binary string, arguments ...string) string {
		reader, writer, err := os.Pipe()
		Must(t, err)
		Must(t, reader.Close())
		defer writer.Close()
		// The shell tells the end by a signal as a number.
		process := exec.Command("sh", append([]string{"-c", `"$0" "$@"; exit $?`, binary}, arguments...)...)
		process.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+server.ClientURL)
		shown := &Log{}
		process.Stdout, process.Stderr = writer, shown
		if !onlyOutput {
			process.Stderr = writer
		}
		process.Run()
		return fmt.Sprintf("exit %d\n%s", process.ProcessState.ExitCode(), clientLogs.ReplaceAllString(shown.Text(), ""))
	}
	for _, line := range []string{"put a b", "get a", "get a -w json", "member list", "--help", "nosuch"} {
		for _, onlyOutput := range []bool{true, false} {
			expected, got := run(onlyOutput, programs.PeerControl, strings.Fields(line)...), run(onlyOutput, programs.Control, strings.Fields(line)...)
			if expected != got {
				t.Errorf("etcdctl %s\n--- expected:\n%s\n--- got:\n%s", line, expected, got)
			}
		}
	}
	for _, line := range []string{"version", "--help", "nosuch"} {
		if expected, got := run(false, programs.PeerUtility, line), run(false, programs.Utility, line); expected != got {
			t.Errorf("etcdutl %s\n--- expected:\n%s\n--- got:\n%s", line, expected, got)
		}
	}
}
