package backup

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func (p *place) historySince(s *Server, since any, flags ...string) Output {
	return p.ctl(s, append([]string{"history", "web/", "--prefix", fmt.Sprint("--since=", since)}, flags...)...)
}

// expectRevisions checks that a command has succeeded, and has listed just these revisions.
func (p *place) expectRevisions(got Output, wanted ...int64) {
	p.t.Helper()
	var listed []int64
	for _, match := range regexp.MustCompile(`revision (\d+): `).FindAllStringSubmatch(got.Stdout, -1) {
		revision, err := strconv.ParseInt(match[1], 10, 64)
		Must(p.t, err)
		listed = append(listed, revision)
	}
	if got.Code != 0 || !slices.Equal(listed, wanted) {
		p.t.Errorf("instead of %v: %+v", wanted, got)
	}
}

func TestAHistoryBeginsAtARevisionOrATime(t *testing.T) {
	fromEachSource(t, func(a accident) {
		first := a.put("a", "")
		between := nextSecond(a.t, 1)
		nextSecond(a.t, 1)
		second, third := a.put("b", ""), a.delete("")
		var flags []string
		if a.isBackup {
			a.write(a.server, "uploaded")
			flags = []string{"--backup", a.path}
		}

		a.expectRevisions(a.historySince(a.server, first, flags...), first, second, third)
		a.expectRevisions(a.historySince(a.server, second, flags...), second, third)
		a.expectRevisions(a.historySince(a.server, third+1, flags...))
		if a.isEtcd {
			a.expect(a.historySince(a.server, between), 1, "give a revision in --since")
		} else {
			a.expectRevisions(a.historySince(a.server, between, flags...), second, third)
		}
	})
}

func TestAHistorySinceAPointIsCompleteOrFails(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	compacted := PutKey(t, s, "web/compacted", "")
	p.expectRevisions(p.historySince(s, "1h ago"), compacted)
	p.expect(p.ctl(s, "compaction", p.write(s, "uploaded")), 0, "compacted")

	// Without its upload thread, the backup lags behind the cluster for certain.
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	restart(s)
	newest := PutKey(t, s, "web/newest", "")
	for _, since := range []any{compacted, "1h ago"} {
		got := p.historySince(s, since)
		if p.expect(got, 1, "Add --backup=URL"); got.Stdout != "" {
			t.Errorf("a part of the list is printed: %s", got.Stdout)
		}
		p.expectRevisions(p.historySince(s, since, "--backup", p.path), compacted, newest)
	}
	p.expectRevisions(p.historySince(s, newest), newest)

	p.expect(p.ctl(s, "compaction", fmt.Sprint(PutKey(t, s, "later", ""))), 0, "compacted")
	p.expect(p.historySince(s, compacted, "--backup", p.path), 1, "this list is incomplete")
}

func TestAHistorySinceAPointRefusesALaterOrForeignBackup(t *testing.T) {
	p := newPlace(t)
	s, other := Single(t, Programs(t).Server), Single(t, Programs(t).Server)
	var lost int64
	for _, server := range []*Server{s, other} {
		lost = PutKey(t, server, "web/a", "")
		p.expect(p.ctl(server, "compaction", fmt.Sprint(PutKey(t, server, "web/a", ""))), 0, "compacted")
	}
	p.start(s)

	for _, since := range []any{lost, "1h ago"} {
		p.expect(p.historySince(s, since, "--backup", p.path), 1, "the backup may lack changes")
	}
	p.expect(p.historySince(other, lost, "--backup", p.path), 1, "belongs to cluster")
	p.expect(p.historySince(s, lost, "--backup", p.path, "--at=3"), 128, "--at does not apply")
	p.expect(p.ctl(s, "history", "web/a", "--since=2"), 128, "--since needs --prefix")
}
