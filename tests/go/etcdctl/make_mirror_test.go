package etcdctl

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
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

func TestAMirrorKeepsARevisionWholeOrWarns(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	source, destination := Single(t, programs.Server), Single(t, programs.Peer, "--max-request-bytes=50000")
	from, to := Client(t, source), Client(t, destination)
	putMany := func(prefix, value string) {
		var puts []clientv3.Op
		for n := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint(prefix, n), value))
		}
		Must(t, second(from.Txn(t.Context()).Then(puts...).Commit()))
	}
	_, said, _ := started(t, programs.Control, "--endpoints", source.ClientURL, "make-mirror", destination.ClientURL)
	// await returns the destination's revision once it has that many keys.
	await := func(count int64) (revision int64) {
		t.Helper()
		Eventually(t, ReadyLimit, "the mirror", func() error {
			reply, err := to.Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err != nil || reply.Count != count {
				return Wanted("%d keys: %v, %v: %s", count, reply, err, said.Text())
			}
			revision = reply.Header.Revision
			return nil
		})
		return revision
	}
	Must(t, second(from.Put(t.Context(), "begun", "")))
	await(1)

	// With the long names, the deletions exceed the destination's request size.
	long := strings.Repeat("k", 300)
	for _, name := range []string{"", long} {
		putMany("p/a"+name, "")
		putMany("p/c"+name, "")
		before := await(201)
		Must(t, second(from.Delete(t.Context(), "p/", clientv3.WithPrefix())))
		if after := await(1); after != before+1 || strings.Contains(said.Text(), "Warning") {
			t.Errorf("the deletion took %d revisions: %s", after-before, said.Text())
		}
	}

	putMany("p/a"+long, "")
	putMany("p/c"+long, "")
	Must(t, second(to.Put(t.Context(), "p/b", "only at the destination")))
	await(202)
	Must(t, second(from.Delete(t.Context(), "p/", clientv3.WithPrefix())))
	putMany("large", strings.Repeat("v", 1_000))
	Must(t, second(from.Put(t.Context(), "last", "")))
	Eventually(t, ReadyLimit, "the last key and two warnings", func() error {
		reply, err := to.Get(t.Context(), "last")
		if err != nil || reply.Count != 1 || strings.Count(said.Text(), "accept such splits with --max-txn-ops=0") != 2 {
			return Wanted("%v, %v: %s", reply, err, said.Text())
		}
		return nil
	})
	await(103)
	if reply, err := to.Get(t.Context(), "p/b"); err != nil || reply.Count != 1 {
		t.Errorf("the destination's own key: %v, %v", reply, err)
	}
}

// content is every key and value, and at which version each is.
func content(t *testing.T, client *clientv3.Client) string {
	t.Helper()
	reply, err := client.Get(t.Context(), "", clientv3.WithPrefix())
	Must(t, err)
	var text strings.Builder
	for _, kv := range reply.Kvs {
		fmt.Fprintf(&text, "%q=%q version %d\n", kv.Key, kv.Value, kv.Version)
	}
	return text.String()
}

// A mirror by etcdctl and one by ours hold the same, whatever the flags.
func TestOurMirrorIsTheSame(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, flags := range []string{"", "--prefix p/", "--prefix p/ --dest-prefix q/", "--prefix p/ --no-dest-prefix", "--dest-prefix all/", "--rev 4", "--prefix p/ --rev 4", "--max-txn-ops 2"} {
		t.Run(strings.ReplaceAll(flags, "/", "_"), func(t *testing.T) {
			t.Parallel()
			mirror := func(binary string) string {
				source, destination := Single(t, programs.Peer), Single(t, programs.Peer)
				from, to := Client(t, source), Client(t, destination)
				for i := range 5 {
					Must(t, second(from.Put(t.Context(), fmt.Sprintf("p/%d", i), "before")))
				}
				Must(t, second(from.Put(t.Context(), "other", "before")))
				Must(t, second(from.Delete(t.Context(), "p/0")))
				arguments := append(append([]string{"--endpoints", source.ClientURL, "make-mirror"}, strings.Fields(flags)...), destination.ClientURL)
				process := exec.Command(binary, arguments...)
				var shown bytes.Buffer
				process.Stdout, process.Stderr = &shown, &shown
				process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
				Must(t, process.Start())
				defer func() { process.Process.Kill(); process.Wait() }()
				var ops []clientv3.Op
				for i := range 3 {
					ops = append(ops, clientv3.OpPut(fmt.Sprintf("p/%d", i), "after"))
				}
				Must(t, second(from.Txn(t.Context()).Then(append(ops, clientv3.OpDelete("p/4"))...).Commit()))
				Must(t, second(from.Put(t.Context(), "p/last", "after")))
				last := map[bool]string{true: "q/", false: "p/"}[strings.Contains(flags, "q/")] + "last"
				if strings.Contains(flags, "--no-dest-prefix") || flags == "--prefix p/ --rev 4" {
					last = "last"
				}
				if strings.Contains(flags, "all/") {
					last = "all/p/last"
				}
				Eventually(t, ReadyLimit, "the last key in the mirror", func() error {
					reply, err := to.Get(t.Context(), last)
					if err == nil && len(reply.Kvs) == 0 {
						err = Wanted("%s has it not: %s", last, shown.String())
					}
					return err
				})
				// How often a key was written depends on whether the first copy saw the second write.
				versions := strings.NewReplacer("version 1\n", "\n", "version 2\n", "\n", "version 3\n", "\n")
				return versions.Replace(content(t, to))
			}
			if expected, got := mirror(programs.PeerControl), mirror(programs.Control); expected != got {
				t.Errorf("expected\n%s\ngot\n%s", expected, got)
			}
		})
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
