package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestTheHistoryInABackupCrossesCompactionsAndSeries(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	compact := func() { p.expect(p.ctl(s, "compaction", "--physical", fmt.Sprint(PutKey(t, s, "other", ""))), 0, "") }
	history := func(expected string, flags ...string) Output {
		t.Helper()
		got := p.ctl(s, append([]string{"history", "k", "--backup", p.path}, flags...)...)
		var changes []string
		for line := range strings.Lines(got.Stdout) {
			changes = append(changes, strings.TrimSpace(line[strings.LastIndex(line, ": ")+1:]))
		}
		if strings.Join(changes, " ") != expected {
			t.Errorf("%+v, not %s", got, expected)
		}
		return got
	}

	p.start(s)
	PutKey(t, s, "k", "a")
	second := PutKey(t, s, "k", "b")
	p.expect(p.ctl(s, "del", "k"), 0, "1")
	compact()
	p.write(s, "c")
	history(`"a" "b" deleted "c"`)
	p.expect(p.ctl(s, "history", "absent", "--backup", p.path), 0, "add --at=TIME or --backup-order=NAME")

	uploaded := p.objects("log")
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	PutKey(t, s, "k", "not in the backup")
	PutKey(t, s, "k", "d")
	compact()
	p.start(s)
	p.write(s, "e")
	// The last upload of a series may include writes that closely follow its stop.
	for _, name := range p.objects("log") {
		if filepath.Dir(name) == filepath.Dir(uploaded[0]) && !slices.Contains(uploaded, name) {
			Must(t, os.Remove(name))
		}
	}
	p.expect(history(`"a" "b" deleted "c" "d" "e"`), 0, "may be missing")
	p.expect(history(`"A" "B"`, fmt.Sprint("--at=", second), "--decode=tr a-z A-Z"), 0, "")
	p.expect(history(`not decoded not decoded deleted not decoded not decoded not decoded`, "--decode=exit 3"), 1, "--decode failed for revision 2")
}
