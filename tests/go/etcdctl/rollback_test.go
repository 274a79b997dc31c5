package etcdctl

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// `ctl history` and `ctl rollback`: a wrong deployment wrote, changed and deleted keys, and its effects are taken back.
func TestRollback(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, of := range []struct{ name, server string }{{"Quorate", programs.Server}, {"etcd", programs.Peer}} {
		t.Run(of.name, func(t *testing.T) {
			t.Parallel()
			server := Single(t, of.server)
			client := Client(t, server)
			ctl := func(words ...string) string {
				t.Helper()
				command := exec.Command(programs.Control, append([]string{"ctl", "--endpoints", server.ClientURL}, words...)...)
				command.Args[0] = "quorate"
				text, err := command.CombinedOutput()
				if err != nil {
					return fmt.Sprintf("%v\n%s", err, text)
				}
				return string(text)
			}
			// Only Quorate knows the authors.
			history := func(key string) string {
				return regexp.MustCompile(`(?m)^\S+Z, from 127\S+, `).ReplaceAllString(ctl("history", key), "")
			}
			expect := func(got, expected string) {
				t.Helper()
				if got != expected {
					t.Errorf("--- expected:\n%s--- got:\n%s", expected, got)
				}
			}
			put := func(key, value string, options ...clientv3.OpOption) int64 {
				t.Helper()
				reply, err := client.Put(t.Context(), key, value, options...)
				Must(t, err)
				return reply.Header.Revision
			}
			first := put("config/a", "1")
			put("config/b", "1")
			for i := range 300 {
				put(fmt.Sprintf("config/many/%03d", i), "old")
			}
			good := put("other", "1")
			lease, err := client.Grant(t.Context(), 1000)
			Must(t, err)
			changed := put("config/a", "2\nline")
			Must(t, second(client.Delete(t.Context(), "config/b")))
			put("config/c", strings.Repeat("x", 100))
			put("config/worker", "", clientv3.WithLease(lease.ID))
			put("other", "2")
			for i := range 300 {
				put(fmt.Sprintf("config/many/%03d", i), "new")
			}
			expect(history("config/a"), fmt.Sprintf("revision %d: \"1\"\nrevision %d: \"2\\nline\"\n", first, changed))
			expect(history("config/b"), fmt.Sprintf("revision %d: \"1\"\nrevision %d: deleted\n", first+1, changed+1))
			expect(history("nosuch"), "")

			newest := fmt.Sprintln(changed + 304)
			expect(ctl("revision"), newest)
			if of.name == "Quorate" {
				Eventually(t, ReadyLimit, "the time of the newest revision", func() error {
					if got := ctl("revision", "--at=0s"); got != newest {
						return Wanted("%s", got)
					}
					return nil
				})
				if got := ctl("revision", "--at=1h ago"); !strings.Contains(got, "the oldest revision whose time is known is from 20") {
					t.Error(got)
				}
			} else if got := ctl("revision", "--at=0s"); !strings.Contains(got, "does not know when its revisions were written") {
				t.Error(got)
			}

			to := fmt.Sprintf("--to=%d", good)
			moment, shown, _ := strings.Cut(ctl("rollback", "config/", to, "--dry-run", "--show-values"), "\n")
			if !strings.HasPrefix(moment, fmt.Sprint("The values are those of revision ", good)) || !strings.Contains(moment, "of cluster") ||
				strings.Contains(moment, "as of 20") != (of.name == "Quorate") {
				t.Error(moment)
			}
			lines := strings.SplitAfter(shown, "\n")
			expect(strings.Join(lines[:3], ""), "change  \"config/a\": \"2\\nline\" -> \"1\"\nrestore \"config/b\": \"1\"\ndelete  \"config/c\": \""+
				strings.Repeat("x", 64)+"\"... (100 bytes)\n")
			const skipped = "skip    \"config/worker\": is or was on a lease\n"
			const left = "Left as they are, because on leases: 1 key. Restart a program that does not write its keys again by itself.\n"
			end := fmt.Sprintf("303 keys to write for revision %d%%s.\n%s", good, left)
			beforeHint := func(text string) string {
				before, _, _ := strings.Cut(text, "Besides restoring deleted keys")
				return before
			}
			expect(beforeHint(strings.Join(lines[303:], "")), skipped+fmt.Sprintf(end, "; nothing was written"))
			expect(ctl("get", "config/a", "--print-value-only"), "2\nline\n")

			written := beforeHint(ctl("rollback", "config/", to))
			expect(written[strings.Index(written, "303 keys"):], fmt.Sprintf(end, "")+"Rolled back 303 keys in 1 transaction.\n")
			then, err := client.Get(t.Context(), "config/", clientv3.WithPrefix(), clientv3.WithRev(good))
			Must(t, err)
			now, err := client.Get(t.Context(), "config/", clientv3.WithPrefix())
			Must(t, err)
			values := func(reply *clientv3.GetResponse) (texts []string) {
				for _, kv := range reply.Kvs {
					if string(kv.Key) != "config/worker" {
						texts = append(texts, fmt.Sprintf("%s=%s", kv.Key, kv.Value))
					}
				}
				return texts
			}
			expect(strings.Join(values(now), "\n"), strings.Join(values(then), "\n"))
			expect(ctl("get", "other", "--print-value-only"), "2\n")
			expect(ctl("rollback", "config/", to), moment+fmt.Sprintf("\n%s0 keys to write for revision %d.\n%s", skipped, good, left))

			// A key that has changed after the mistake is kept.
			deleted, err := client.Delete(t.Context(), "config/many/", clientv3.WithPrefix())
			Must(t, err)
			put("config/many/200", "later")
			if said := ctl("rollback", "config/many/", fmt.Sprint("--undo=", deleted.Header.Revision)); !strings.Contains(said, "Rolled back 299 keys in 1 transaction") ||
				!strings.Contains(said, `keep    "config/many/200"`) {
				t.Error(said)
			}
			expect(ctl("get", "config/many/200", "--print-value-only"), "later\n")

			Must(t, second(client.Compact(t.Context(), changed)))
			expect(history("config/a"), fmt.Sprintf("revision %d: \"2\\nline\"\nrevision %d: \"1\"\n", changed, now.Kvs[0].ModRevision))
			if refused := ctl("rollback", "config/", to); !strings.Contains(refused, "only a backup still has these keys (--backup=URL)") {
				t.Error(refused)
			}
		})
	}
}

// The test acts as a garbage collector that is too late for every pause.
func TestRollbackFailsIfRestoredObjectsVanish(t *testing.T) {
	t.Parallel()
	server := Single(t, Programs(t).Server)
	client := Client(t, server)
	const object = `{"apiVersion":"v1","kind":"K","metadata":{"uid":"1"}}`
	var good int64
	for _, key := range []string{"r/deleted", "r/ending", "r/kept", "r/replaced", "r/services/specs/shop/web", "r/updated"} {
		reply, err := client.Put(t.Context(), key, object)
		Must(t, err)
		good = reply.Header.Revision
	}
	deleted, err := client.Delete(t.Context(), "r/", clientv3.WithPrefix())
	Must(t, err)

	var said strings.Builder
	command := exec.Command(Programs(t).Control, "ctl", "--endpoints", server.ClientURL, "rollback", "r/", fmt.Sprint("--to=", good))
	command.Args[0], command.Stderr = "quorate", &said
	restored := client.Watch(t.Context(), "r/deleted", clientv3.WithRev(deleted.Header.Revision+1))
	Must(t, command.Start())
	<-restored
	Must(t, second(client.Txn(t.Context()).Then(clientv3.OpDelete("r/deleted"), clientv3.OpDelete("r/replaced"),
		clientv3.OpPut("r/ending", `{"apiVersion":"v1","kind":"K","metadata":{"uid":"1","deletionTimestamp":"2027-01-01T00:00:00Z"}}`),
		clientv3.OpPut("r/updated", `{"apiVersion":"v1","kind":"K","metadata":{"uid":"1"},"status":{}}`)).Commit()))
	Must(t, second(client.Put(t.Context(), "r/replaced", `{"apiVersion":"v1","kind":"K","metadata":{"uid":"2"}}`)))

	err = command.Wait()
	if err == nil || !strings.HasSuffix(said.String(), `Missing: "r/deleted", "r/ending", "r/replaced"`+"\n") ||
		!strings.Contains(said.String(), "node ports") || !strings.Contains(said.String(), "Restart kube-controller-manager") {
		t.Errorf("%v: %s", err, &said)
	}
}
