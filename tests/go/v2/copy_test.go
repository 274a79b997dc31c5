package v2

import (
	"bufio"
	"context"
	"fmt"
	"math"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/tests/harness"
)

// What a copy has of its own.
var indexes = regexp.MustCompile(`,"(modified|created)Index":\d+`)

// TestCopy moves an etcd 3.4's keys to Quorate while both run, then follows what changes there. Refreshed keys push events out
// of the source's short history without an answer to those that wait, so one request must stay open the whole time.
func TestCopy(t *testing.T) {
	t.Parallel()
	servers := pair(t)
	source, target := servers[0], servers[1]
	checkOne := func(server *harness.Server, method, path, form string) string {
		t.Helper()
		answer := ask(server, request{method: method, path: path, form: form})
		if !strings.HasPrefix(answer, "20") {
			t.Fatalf("%s %s: %s", method, path, answer)
		}
		return answer
	}
	checkOne(source, "PUT", "/v2/keys/a", "value=x%26%3D%20y")
	checkOne(source, "PUT", "/v2/keys/ttl", "value=1&ttl=1000")
	checkOne(source, "PUT", "/v2/keys/d/e/f", "value=")
	checkOne(source, "PUT", "/v2/keys/empty", "dir=true&ttl=1000")
	checkOne(source, "POST", "/v2/keys/queue", "value=1")
	checkOne(source, "PUT", "/v2/keys/live", fmt.Sprint("value=1&ttl=", harness.SessionSeconds))
	checkOne(source, "PUT", "/v2/keys/file", "value=1")
	checkOne(source, "PUT", "/v2/keys/directory/x", "value=1")
	quorate := copying(t, source, target, "--follow")
	out, err := quorate.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	var failure strings.Builder
	quorate.Stderr = &failure
	if err := quorate.Start(); err != nil {
		t.Fatal(err)
	}
	defer quorate.Process.Kill()
	lines := bufio.NewScanner(out)
	await := func(beginning string) {
		t.Helper()
		for lines.Scan() {
			if strings.HasPrefix(lines.Text(), beginning) {
				return
			}
		}
		t.Fatalf("no line %q; %s", beginning, failure.String())
	}
	await("copied 7 keys and 5 directories")
	// Of a refresh the source tells no watcher. The key's owner refreshes it more often than the source remembers, and the copy must
	// get more time before it ends.
	pace := time.NewTicker(10 * time.Millisecond)
	defer pace.Stop()
	for refreshes, renewals, last := 0, 0, math.MaxInt; refreshes <= 1000 || renewals < harness.SessionRenewals; refreshes++ {
		checkOne(source, "PUT", "/v2/keys/live?prevExist=true", fmt.Sprint("refresh=true&ttl=", harness.SessionSeconds))
		var left int
		if _, err := fmt.Sscanf(ttl.FindString(checkOne(target, "GET", "/v2/keys/live", "")), `"ttl":%d`, &left); err != nil {
			t.Fatalf("the copy has no TTL: %v", err)
		}
		if left > last {
			renewals++
		}
		last = left
		<-pace.C
	}
	checkOne(source, "DELETE", "/v2/keys/live", "")
	checkOne(source, "PUT", "/v2/keys/file", "dir=true")
	checkOne(source, "PUT", "/v2/keys/file/below", "value=2")
	checkOne(source, "DELETE", "/v2/keys/directory?recursive=true", "")
	checkOne(source, "PUT", "/v2/keys/directory", "value=2")
	checkOne(source, "PUT", "/v2/keys/later", "value=2&ttl=500")
	checkOne(source, "PUT", "/v2/keys/a", "value=3&prevExist=true")
	checkOne(source, "DELETE", "/v2/keys/queue?recursive=true", "")
	checkOne(source, "PUT", "/v2/keys/last", "value=4")
	await("set /last")
	if err := quorate.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if err := quorate.Wait(); err != nil {
		t.Fatalf("%v: %s", err, failure.String())
	}
	alike(t, source, target)

	// While nobody follows, files and directories change places, and keys go.
	checkOne(source, "DELETE", "/v2/keys/file?recursive=true", "")
	checkOne(source, "PUT", "/v2/keys/file", "value=3")
	checkOne(source, "PUT", "/v2/keys/directory", "dir=true&ttl=1000")
	checkOne(source, "PUT", "/v2/keys/directory/y", "value=3")
	checkOne(source, "DELETE", "/v2/keys/d?recursive=true", "")
	checkOne(source, "DELETE", "/v2/keys/later", "")
	if out, err := copying(t, source, target, "--delete").CombinedOutput(); err != nil || !strings.Contains(string(out), "\ndeleted 2 that the source has not\n") {
		t.Fatalf("%v: %s", err, out)
	}
	alike(t, source, target)
}

// A cluster that followed itself would copy its own copies without end, and undo what others write.
func TestNoCopyOntoItself(t *testing.T) {
	t.Parallel()
	for _, server := range pair(t) {
		if answer := ask(server, request{method: "PUT", path: "/v2/keys/a", form: "value=1"}); !strings.HasPrefix(answer, "20") {
			t.Fatal(answer)
		}
		out, err := copying(t, server, server, "--follow").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "--from names the cluster that the keys are to be copied to") {
			t.Errorf("%v: %s", err, out)
		}
		if all := ask(server, request{method: "GET", path: "/v2/keys/?recursive=true"}); !strings.Contains(all, `"key":"/a","value":"1"`) {
			t.Errorf("the source is %s", all)
		}
	}
}

// copying is the command that copies, by the program's own name, which the harness's link is not. Its flags may stand anywhere.
func copying(t *testing.T, source, target *harness.Server, flags ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), 2*harness.ReadyLimit)
	t.Cleanup(cancel)
	words := append([]string{"ctl", "--endpoints", target.ClientURL, "--v2", "copy", "--from", source.ClientURL}, flags...)
	quorate := exec.CommandContext(ctx, harness.Programs(t).Control, words...)
	quorate.Args[0] = "quorate"
	return quorate
}

func alike(t *testing.T, source, target *harness.Server) {
	t.Helper()
	all := func(server *harness.Server) string {
		answer := ask(server, request{method: "GET", path: "/v2/keys?recursive=true&sorted=true"})
		answer = answer[strings.Index(answer, "{"):]
		return indexes.ReplaceAllString(ttl.ReplaceAllString(answer, `"ttl":N`), "")
	}
	if want, got := all(source), all(target); want != got {
		t.Errorf("the source has\n%s\nthe target has\n%s", want, got)
	}
}
