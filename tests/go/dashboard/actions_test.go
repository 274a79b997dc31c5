package dashboard

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// visit goes to a place such as "#keys?prefix=a/".
func (p *page) visit(place string) {
	p.t.Helper()
	do(p, chromedp.Evaluate[bool](fmt.Sprintf("location.hash = %q, true", place)))
}

// command returns the command in a box of the page, with its white space.
func (p *page) command(box string) string {
	p.t.Helper()
	p.await(box+" code", "quorate ")
	return do(p, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q).textContent", box+" code")))
}

// shell runs a command in a directory as a user does whose shell knows the member, and returns its output.
func shell(t *testing.T, s *Server, directory, command string) string {
	t.Helper()
	run := exec.CommandContext(within(t), "bash", "-c", command)
	run.Dir = directory
	run.Env = append(os.Environ(), "PATH="+filepath.Dir(Programs(t).Control)+":"+os.Getenv("PATH"), "ETCDCTL_ENDPOINTS="+s.ClientURL)
	output, err := run.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, output)
	}
	return string(output)
}

func keysBelow(t *testing.T, client *clientv3.Client, prefix string) map[string]string {
	t.Helper()
	reply, err := client.Get(within(t), prefix, clientv3.WithPrefix())
	Must(t, err)
	found := map[string]string{}
	for _, kv := range reply.Kvs {
		found[string(kv.Key)] = string(kv.Value)
	}
	return found
}

// TestActions shares one member and one browser among its parts, because starting them takes most of the time.
func TestActions(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	browser := open(t, s, "#keys")
	part := func(name string, test func(t *testing.T, p *page)) {
		t.Run(name, func(t *testing.T) { test(t, &page{t, browser.ctx}) })
	}

	part("diff", func(t *testing.T, p *page) {
		long := strings.Repeat("same\n", 2000)
		for _, value := range []string{long + "one\nkept\ntwo", long + "kept\n<b>\nthree", `{"a":1,"b":2}`, `{"a":1, "b":2}`, `{"a":1,"b":3}`} {
			put(t, client, "diff", value)
		}
		shows := func(from, to int, lines ...string) {
			t.Helper()
			do(p, chromedp.Evaluate[bool](fmt.Sprintf("$('diff-from').selectedIndex = %d; $('diff-to').selectedIndex = %d; $('diff-to').onchange(); true", from, to)))
			got := do(p, chromedp.Evaluate[[]string](`[...$("diff-lines").children].map(line => ({ DEL: "-", INS: "+", DIV: "" })[line.tagName] + line.textContent)`))
			if strings.Join(got, "\n") != strings.Join(lines, "\n") {
				t.Errorf("from version %d to %d: %q", from, to, got)
			}
		}

		p.visit("#keys?key=diff")
		p.press("Compare")
		p.await("#diff-summary", "1 line removed, 1 added")
		shows(2, 0, "{", `  "a": 1,`, `-  "b": 2`, `+  "b": 3`, "}")
		shows(2, 1, `-{"a":1,"b":2}`, `+{"a":1, "b":2}`)
		shows(4, 3, "1,997 unchanged lines", "same", "same", "same", "-one", "kept", "-two", "+<b>", "+three")
		shows(1, 1, "1 unchanged line")
		p.await("#diff-summary", "The values are identical")
		p.press("Close")
	})

	part("export", func(t *testing.T, p *page) {
		putMany(t, client, "out/many/%04d", 1100, "v")
		put(t, client, "out/bytes", "\x00\xff")
		put(t, client, "out/empty", "")
		put(t, client, "out/large", strings.Repeat("l", 400<<10))
		put(t, client, "out/ü \"", "text\n")
		wanted := keysBelow(t, client, "out/")
		put(t, client, "out/leased", "v", clientv3.WithLease(grant(t, client, 1)))
		put(t, client, "outside", "v")

		// The test takes the file in place of the browser's download.
		do(p, chromedp.Evaluate[bool](`{ const create = URL.createObjectURL;
			URL.createObjectURL = blob => (blob.text().then(text => window.saved = text), create(blob)); }
			HTMLAnchorElement.prototype.click = function () { this.download ? window.savedAs = this.download : HTMLElement.prototype.click.call(this); }; true`))
		p.visit("#keys?prefix=out/")
		p.await("#keys", "many/")
		p.press("Export")
		p.await("#result", "Exported 1,104 keys", "omits 1 key with a lease")
		p.awaitTrue("Boolean(window.saved)")
		directory := t.TempDir()
		Must(t, os.WriteFile(filepath.Join(directory, do(p, chromedp.Evaluate[string]("savedAs"))), []byte(do(p, chromedp.Evaluate[string]("saved"))), 0o600))

		for _, prefix := range []string{"out/b", "out/e", "out/la", "out/many/109", "out/ü"} {
			_, err := client.Delete(within(t), prefix, clientv3.WithPrefix())
			Must(t, err)
		}
		shell(t, s, directory, p.command("#result"))
		wanted["out/leased"] = "v"
		if got := keysBelow(t, client, "out/"); !maps.Equal(got, wanted) {
			t.Errorf("the import gave %d keys, which differ from the %d of the export", len(got), len(wanted))
		}

		put(t, client, "out/\xff", "v")
		p.press("Export")
		p.await("#result", "The export failed", `out/\xff`)
	})

	part("an import stays within the prefix", func(t *testing.T, p *page) {
		put(t, client, "/myapp/a", "v")
		put(t, client, "/myapp/b", "v")
		p.visit("#keys?prefix=/myapp")
		p.awaitTrue("listing?.prefix.length === 6")
		p.press("Export")
		p.await("#result", "Exported 2 keys")
		if command := p.command("#result"); !strings.HasPrefix(command, "quorate ctl config apply /myapp/ ") {
			t.Errorf("the import is %s", command)
		}

		put(t, client, "/myapp2", "v")
		p.press("Export")
		p.await("#result", "Exported 3 keys", "no import command")
		p.awaitTrue("!$('result-command').hasChildNodes() && exportName(utf8('a/b'), '1') !== exportName(utf8('a-b'), '1')")
	})

	part("no deletion during an export", func(t *testing.T, p *page) {
		put(t, client, "slow/a", "v")
		p.visit("#keys?prefix=slow/")
		p.awaitRows("#keys", "a")
		if !do(p, chromedp.Evaluate[bool]("$('export-prefix').click(), $('delete-prefix').click(), !$('removal').open")) {
			t.Fatal("the page offers the deletion before the file is saved")
		}
		p.await("#result", "Exported 1 key")
		p.press("Delete prefix")
		p.press("Delete 1 key")
		p.await("#result", "Deleted 1 key")
		rollback := p.command("#result")
		if !strings.Contains(rollback, " --only-cluster="+do(p, chromedp.Evaluate[string]("timeline"))) {
			t.Errorf("%s would run on any cluster", rollback)
		}

		put(t, client, "slow/b", "v")
		do(p, chromedp.Evaluate[bool]("exportPrefix(utf8('slow/')), true"))
		p.await("#result", "Exported 1 key")
		if kept := p.command("#earlier"); kept != rollback {
			t.Errorf("%s instead of %s", kept, rollback)
		}
		p.click("#earlier-close")
	})

	for name, prefix := range map[string]string{"quotes": "-it's $(false) <b>/", "bytes": "line\n\xff'/"} {
		part("deletion with "+name, func(t *testing.T, p *page) {
			putMany(t, client, prefix+"%02d", 20, "v")
			neighbour := strings.TrimSuffix(prefix, "/") + "0"
			put(t, client, neighbour, "stays")
			p.submit("#browse", map[string]string{"#prefix": strings.NewReplacer("\n", `\x0a`, "\xff", `\xff`).Replace(prefix)})
			p.await("#keys", "00", "19")

			// The buttons belong to the list, and not to a text that was only typed.
			p.write("#prefix", "out")
			p.press("Delete prefix")
			p.await("#removal", "This deletes 20 keys", "and 12 more")
			p.press("Cancel")
			p.press("Delete prefix")
			p.await("#removal", "This deletes 20 keys")
			put(t, client, prefix+"unseen", "new")
			wanted := keysBelow(t, client, prefix)
			p.press("Delete 20 keys")
			p.await("#removal", "Nothing was deleted", "This deletes 21 keys")
			if left := keysBelow(t, client, prefix); len(left) != 21 {
				t.Fatalf("%d keys are left before the confirmation", len(left))
			}

			p.press("Delete 21 keys")
			p.await("#result", "Deleted 21 keys")
			p.await("#keys", "no keys")
			if left := keysBelow(t, client, prefix); len(left) > 0 || valueOf(t, client, neighbour) != "stays" {
				t.Fatalf("left: %q", left)
			}
			shell(t, s, t.TempDir(), p.command("#result"))
			if got := keysBelow(t, client, prefix); !maps.Equal(got, wanted) {
				t.Errorf("rolled back: %q", got)
			}
			p.press("Close")
		})
	}

	part("no deletion of more than the list", func(t *testing.T, p *page) {
		put(t, client, "found/a", "v")
		put(t, client, "found/b", "v")
		p.visit("#keys")
		p.await("#keys", "found/ 2")
		p.awaitTrue("$('export-prefix').checkVisibility() && !$('delete-prefix').checkVisibility()")
		p.visit("#keys?prefix=found/&find=a")
		p.awaitRows("#keys", "a")
		p.awaitTrue("!$('export-prefix').checkVisibility() && !$('delete-prefix').checkVisibility()")
	})

	part("revocation", func(t *testing.T, p *page) {
		lease, other := grant(t, client, 0xabc), grant(t, client, -5)
		put(t, client, "held/a", "v", clientv3.WithLease(lease))
		put(t, client, "held/other", "v", clientv3.WithLease(other))
		p.visit("#leases")
		p.await("#leases", strings.Fields(shell(t, s, "", "quorate ctl lease list | tail -n +2"))...)

		p.visit("#keys?key=held/a")
		p.press("0000000000000abc")
		p.awaitTrue("$('leases').rows.length === 1")
		p.press("Revoke")
		p.await("#removal", "0000000000000abc", "This deletes 1 key", "held/a")
		put(t, client, "held/unseen", "v", clientv3.WithLease(lease))
		p.press("Revoke lease")
		p.await("#removal", "Nothing was deleted", "This deletes 2 keys", "held/unseen")
		if left := keysBelow(t, client, "held/"); len(left) != 3 {
			t.Fatalf("left before the confirmation: %q", left)
		}

		p.press("Revoke lease")
		p.await("#lease-result", "0000000000000abc was revoked")
		p.await("#leases", "has expired, was revoked")
		if left := keysBelow(t, client, "held/"); !maps.Equal(left, map[string]string{"held/other": "v"}) {
			t.Errorf("left: %q", left)
		}
		p.submit("#lease-form", map[string]string{"#lease-id": "-000000000000005"})
		p.await("#leases", "held/other")
		p.submit("#lease-form", map[string]string{"#lease-id": "xyz"})
		p.await("#leases", "hexadecimal digits")
	})

	part("hidden rows", func(t *testing.T, p *page) {
		putMany(t, client, "rows/%02d", 40, "v")
		do(p, chromedp.EmulateViewport(390, 844))
		p.visit("#keys?prefix=rows/")
		p.await(".high + .rest", "more rows")
		p.click(".high + .rest")
		p.awaitTrue("(box => box.scrollHeight === box.clientHeight && box.nextSibling.hidden)($('keys').closest('.scroll'))")
	})
}
