package etcdctl

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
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

// `make-mirror` repeats a failed write until it succeeds. If it ended, or skipped the write, the destination would lack what
// was written during its restart.
func TestAMirrorOutlivesItsDestinationsRestart(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.PeerControl, programs.Control} {
		source, destination := Single(t, programs.Server), Single(t, programs.Server)
		client := Client(t, source)
		mirror := exec.Command(binary, "--endpoints", source.ClientURL, "make-mirror", "--prefix", "m", destination.ClientURL)
		var said strings.Builder
		mirror.Stderr = &said
		if err := mirror.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { mirror.Process.Kill(); mirror.Wait() })
		put := func(key string) {
			t.Helper()
			if _, err := client.Put(t.Context(), key, ""); err != nil {
				t.Fatal(err)
			}
		}
		await := func(count int64) {
			t.Helper()
			Eventually(t, ReadyLimit, "what was mirrored", func() error {
				got, err := Client(t, destination).Get(t.Context(), "m", clientv3.WithPrefix())
				if err != nil || got.Count != count {
					return Wanted("%d keys: %v, %v; %s", count, got, err, said.String())
				}
				return nil
			})
		}
		put("m1")
		await(1)
		destination.Signal(syscall.SIGTERM)
		destination.AwaitExit(ReadyLimit)
		put("m2")
		destination.Start("", "new")
		destination.AwaitReady()
		put("m3")
		await(3)
	}
}
