package etcdctl

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Copies that fall among what is copied were copied again, without end.
func TestAMirrorDoesNotCopyItsCopies(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	client := Client(t, server)
	Must(t, second(client.Put(t.Context(), "p/1", "")))
	mirror := func(flags ...string) *exec.Cmd {
		ctx, cancel := context.WithTimeout(t.Context(), commandLimit)
		t.Cleanup(cancel)
		return exec.CommandContext(ctx, programs.Control, append([]string{"--endpoints", server.ClientURL, "make-mirror", server.ClientURL}, flags...)...)
	}
	for _, flags := range [][]string{{}, {"--dest-prefix=q/"}, {"--prefix=p/"}, {"--prefix=p/", "--dest-prefix=p/q/"}} {
		text, err := mirror(flags...).CombinedOutput()
		if err == nil || !strings.Contains(string(text), "are the same cluster") {
			t.Errorf("make-mirror %v: %v, %s", flags, err, text)
		}
	}
	if got := content(t, client); got != "\"p/1\"=\"\" version 1\n" {
		t.Errorf("something was copied: %s", got)
	}
	// Beside them and above them is room, until a copy would take the place of another key.
	shown := &Log{}
	for _, flags := range [][]string{{"--prefix=p/", "--dest-prefix=q/"}, {"--prefix=p/", "--no-dest-prefix"}} {
		beside := mirror(flags...)
		beside.Stderr = shown
		Must(t, beside.Start())
		defer func() { beside.Process.Kill(); beside.Wait() }()
	}
	Eventually(t, ReadyLimit, "the copies", func() error {
		reply, err := client.Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil || len(reply.Kvs) != 3 {
			return Wanted("%v, %v: %s", reply, err, shown.Text())
		}
		return nil
	})
	Must(t, second(client.Put(t.Context(), "p/p/1", "another")))
	holds(t, shown, "are the same cluster", 1)
	if reply, err := client.Get(t.Context(), "p/1"); err != nil || string(reply.Kvs[0].Value) != "" {
		t.Errorf("the source was changed: %v, %v", reply, err)
	}
}

// A destination may take less at once than the source did.
func TestAMirrorDividesWhatIsTooMuch(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	source, destination := Single(t, programs.Server), Single(t, programs.Peer, "--max-request-bytes=50000", "--max-txn-ops=20")
	from, to := Client(t, source), Client(t, destination)
	_, said, _ := started(t, programs.Control, "--endpoints", source.ClientURL, "make-mirror", "--max-txn-ops=0", destination.ClientURL)
	Must(t, second(from.Put(t.Context(), "begun", "")))
	count := func(wanted int64) {
		t.Helper()
		Eventually(t, ReadyLimit, "the copies", func() error {
			reply, err := to.Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err != nil || reply.Count != wanted {
				return Wanted("%v, %v: %s", reply, err, said.Text())
			}
			return nil
		})
	}
	count(1)
	var puts []clientv3.Op
	for n := range 100 {
		puts = append(puts, clientv3.OpPut(fmt.Sprint("k", n), strings.Repeat("v", 10_000)))
	}
	Must(t, second(from.Txn(t.Context()).Then(puts...).Commit()))
	count(101)
}
