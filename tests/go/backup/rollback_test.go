package backup

import (
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestARollbackBringsBackAValueOfTheLargestSize(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server, "--max-request-bytes=20000")
	c, ctx := Connect(t, s)
	large := strings.Repeat("v", 20_000)
	for _, err := c.Put(ctx, "app/a", large); err != nil && large != ""; _, err = c.Put(ctx, "app/a", large) {
		large = large[1:]
	}
	good := PutKey(t, s, "app/b", "small")

	p.expect(p.ctl(s, "del", "app/", "--prefix"), 0, "2")
	p.expect(p.ctl(s, "rollback", "app/", "--to", fmt.Sprint(good)), 0, "Rolled back 2 keys")
	p.expect(p.ctl(s, "get", "app/a"), 0, large)
}

func TestARollbackSkipsAKeyThatChangesWhileItRuns(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	// There are more keys than one list of comparisons holds, and their plan is larger than a pipe's buffer.
	name := func(number int) string { return fmt.Sprintf("app/%04000d", number) }
	var good int64
	for number := range 300 {
		good = PutKey(t, s, name(number), "old")
	}
	p.expect(p.ctl(s, "del", "app/", "--prefix"), 0, "300")

	command := exec.CommandContext(t.Context(), p.quorate, "ctl", "--endpoints", s.ClientURL, "rollback", "app/", fmt.Sprint("--to=", good))
	plan, err := command.StdoutPipe()
	Must(t, err)
	Must(t, command.Start())
	_, err = plan.Read(make([]byte, 1))
	Must(t, err)
	PutKey(t, s, name(200), "meanwhile")

	rest, err := io.ReadAll(plan)
	Must(t, err)
	if err := command.Wait(); err == nil || !strings.Contains(string(rest), "Rolled back 299 keys") {
		t.Errorf("%v: %s", err, rest[max(0, len(rest)-200):])
	}
	p.expect(p.ctl(s, "get", name(200)), 0, "meanwhile")
}

func TestARollbackTakesNoOtherClustersValuesUnasked(t *testing.T) {
	p := newPlace(t)
	other := Single(t, Programs(t).Server)
	p.start(other)
	PutKey(t, other, "k", "first")
	revision := p.write(other, "of the other")
	p.expect(p.ctl(other, "backup", "stop"), 0, "")
	nextSecond(t, 2)

	s := Single(t, Programs(t).Server)
	p.expect(p.ctl(s, "rollback", "k", "--to", revision, "--backup", p.path), 1, "--backup-order=")
	p.start(s)
	p.write(s, "own")
	p.expect(p.ctl(s, "rollback", "k", "--to", revision, "--backup", p.path), 1, "--backup-order=")
	p.expect(p.ctl(s, "get", "k"), 0, "own")
}

func TestARollbackWritesOnlyKeysThatWereClearlyNamed(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	to := fmt.Sprint("--to=", PutKey(t, s, "app/db", "good"))
	for _, key := range []string{"app/db", "app/db-password", "app/db/pool", "orders/1"} {
		PutKey(t, s, key, "later")
	}

	for _, name := range []string{"app/db", "app/d", "ap", ""} {
		p.expect(p.ctl(s, "rollback", name, to), 128, "--prefix")
	}
	p.expect(p.ctl(s, "rollback", "", "--exact", to), 128, "the name is empty")
	p.expect(p.ctl(s, "rollback", "app/db", "--exact", to), 0, "Rolled back 1 key")
	p.expect(p.ctl(s, "rollback", "app/db", "--prefix", to), 0, "Rolled back 2 keys")
	p.expect(p.ctl(s, "rollback", "orders", to, "--dry-run"), 0, "1 key to write")
	p.expect(p.ctl(s, "rollback", "", "--prefix", to), 0, "Rolled back 1 key")
}

func TestOneRollbackTakesSeveralNamesOrPatternsOrANamespace(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	own := []string{"/r/namespaces/shop", "/r/pods/shop/a", "/r/services/specs/shop/a", "/r/x.io/widgets/shop/a"}
	others := []string{"/r/clusterroles/shop", "/r/namespaces/shop2", "/r/pods/a/shop", "/r/pods/shop2/a", "/r/x.io/widgets/shop", "/r2/pods/shop/a"}
	for _, key := range slices.Concat(own, others) {
		PutKey(t, s, key, "secret")
	}
	to := "--to=" + p.write(s, "uploaded")

	for _, line := range []string{
		"/r/namespaces/shop /r/pods/shop /r/pods/shop/ /r/services/specs/shop/ /r/x.io/widgets/shop/",
		"--pattern /r/namespaces/shop /r/*/shop/* /r/*/*/shop/*",
		"/r --kubernetes-namespace=shop",
		"/r --kubernetes-namespace=shop --backup=" + p.path,
	} {
		p.expect(p.ctl(s, "del", "/r", "--prefix"), 0, "")
		got := p.ctl(s, append([]string{"rollback", to, "-w", "json"}, strings.Fields(line)...)...)
		var report struct {
			Changes   []struct{ Action, Key string }
			Written   int
			Revisions []int64 `json:"written_revisions"`
		}
		Must(t, json.Unmarshal([]byte(got.Stdout), &report))
		if got.Code != 0 || len(report.Changes) != 4 || report.Written != 4 || len(report.Revisions) != 1 || strings.Contains(got.Stdout, "secret") {
			t.Errorf("%s: %+v", line, got)
		}
		p.expect(got, 0, "4 keys to write")
		if keys := strings.Fields(p.ctl(s, "get", "/r", "--prefix", "--keys-only").Stdout); !slices.Equal(keys, own) {
			t.Errorf("%s restored %v", line, keys)
		}
	}
	p.expect(p.ctl(s, "rollback", "/r/*/shop/", to), 0, "only with --pattern")
	p.expect(p.ctl(s, "rollback", "/r", "--kubernetes-namespace=", to), 128, "one namespace")
	p.expect(p.ctl(s, "rollback", "/r", "", "--prefix", to), 128, "the name is empty")
}

func TestARollbackNeedsNoLargeResponseForTheValuesThatItLeavesAlone(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	for number := range 40 {
		PutKey(t, s, fmt.Sprint("app/", number), strings.Repeat("v", 50_000))
	}
	to := fmt.Sprint("--to=", PutKey(t, s, "app/small", "good"))
	PutKey(t, s, "app/small", "bad")
	p.expect(p.ctl(s, "rollback", "app/", to, "--max-recv-bytes=20000"), 0, "Rolled back 1 key")
}
