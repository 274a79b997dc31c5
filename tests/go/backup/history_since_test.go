package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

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

func (p *place) expectRefusal(got Output, words string) {
	p.t.Helper()
	if p.expect(got, 1, words); got.Stdout != "" {
		p.t.Errorf("a part of the list is printed: %s", got.Stdout)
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
		for _, future := range []any{third + 100, time.Now().Add(time.Hour).Format(time.RFC3339)} {
			a.expectRefusal(a.historySince(a.server, future, flags...), "in the future")
		}
		if a.isEtcd {
			a.expectRefusal(a.historySince(a.server, between), "give a revision in --since")
			a.expect(a.ctl(a.server, "compaction", fmt.Sprint(second)), 0, "compacted")
			a.expectRefusal(a.historySince(a.server, between), "give a revision in --since")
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
		p.expectRefusal(p.historySince(s, since), "Add --backup=URL")
		p.expectRevisions(p.historySince(s, since, "--backup", p.path), compacted, newest)
	}
	p.expectRevisions(p.historySince(s, newest), newest)

	p.expect(p.ctl(s, "compaction", fmt.Sprint(PutKey(t, s, "later", ""))), 0, "compacted")
	p.expectRefusal(p.historySince(s, compacted, "--backup", p.path), "the backup ends at revision")
}

// Each copy of the store has the history since its last compaction.
func TestAHistorySinceAPointCrossesTheGapsThatACopyCovers(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	before := PutKey(t, s, "web/a", "")
	p.start(s)
	p.expect(p.ctl(s, "compaction", p.write(s, "uploaded")), 0, "compacted")
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	restart(s)
	between := PutKey(t, s, "web/a", "")
	p.start(s)
	after := PutKey(t, s, "web/a", "")
	p.expect(p.ctl(s, "compaction", p.write(s, "uploaded")), 0, "compacted")
	inBoth := PutKey(t, s, "web/a", "")
	p.write(s, "uploaded")

	for _, since := range []any{before, "1h ago"} {
		p.expectRevisions(p.historySince(s, since, "--backup", p.path), before, between, after, inBoth)
	}
}

func TestAHistorySinceATimeBeforeTheBackupNeedsNoOlderRevision(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	PutKey(t, s, "web/a", "")
	p.expect(p.ctl(s, "compaction", fmt.Sprint(PutKey(t, s, "web/a", ""))), 0, "compacted")
	s.AwaitTimeMark()
	since := nextSecond(t, 2)
	nextSecond(t, 1)
	wanted := PutKey(t, s, "web/a", "")
	p.start(s)
	p.expect(p.ctl(s, "compaction", p.write(s, "compacted")), 0, "compacted")
	p.write(s, "the compaction is uploaded")

	p.expectRevisions(p.historySince(s, since, "--backup", p.path), wanted)
}

func TestAHistorySinceAPointNeedsOnlyThePermissionForItsPrefix(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	wanted := PutKey(t, s, "web/a", "")
	for _, line := range []string{"user add root:r", "user grant-role root root", "user add web:w", "role add web",
		"role grant-permission web read web/ --prefix", "user grant-role web web", "auth enable"} {
		p.expect(p.ctl(s, strings.Fields(line)...), 0, "")
	}
	for _, since := range []any{wanted, "1h ago"} {
		p.expectRevisions(p.historySince(s, since, "--user=web:w"), wanted)
	}
}

// A data directory that is put back has the cluster's ID and timeline, and assigns the backup's revisions again.
func TestAHistorySinceAPointRefusesABackupWithOtherWrites(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	first, earlier := PutKey(t, s, "web/a", ""), filepath.Join(t.TempDir(), "data")
	Stop(s)
	Must(t, os.CopyFS(earlier, os.DirFS(s.DataDir)))
	p.start(Begun(s))
	PutKey(t, s, "web/lost", "")
	PutKey(t, s, "web/lost", "")
	p.write(s, "uploaded")
	Stop(s)

	s.DataDir = earlier
	compacted := PutKey(t, Begun(s), "other", "")
	p.expect(p.ctl(s, "compaction", fmt.Sprint(compacted)), 0, "compacted")
	PutKey(t, s, "other", "")
	p.expectRefusal(p.historySince(s, first, "--backup", p.path), "other writes than this cluster")
}

// Through the proxy, web/ stands for tenant/web/. The backup's web/ belongs to someone else.
func TestABackupIsNotCombinedWithTheNamespaceOfAProxy(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	PutKey(t, s, "web/foreign", "secret")
	good := PutKey(t, s, "tenant/web/a", "good")
	undo := fmt.Sprint("--undo=", PutKey(t, s, "tenant/web/a", "bad"))
	p.expect(p.ctl(s, "compaction", p.write(s, "uploaded")), 0, "compacted")
	series, err := filepath.Glob(filepath.Join(p.path, "2*"))
	Must(t, err)

	// A proxy runs the program that is installed for its server.
	for _, program := range []string{Programs(t).Peer, Programs(t).Server} {
		s.Install(program)
		proxy := s.StartProxy("--namespace=tenant/")
		p.expectRefusal(p.historySince(proxy, good, "--backup", p.path), "is a gRPC proxy")
		for _, point := range []string{fmt.Sprint("--to=", good), undo} {
			for _, order := range []string{"", filepath.Base(series[0])} {
				got := p.ctl(proxy, "rollback", "web/", point, "--backup", p.path, "--backup-order="+order)
				p.expectRefusal(got, "is a gRPC proxy")
			}
		}
	}

	p.expect(p.ctl(s, "rollback", "tenant/web/", undo, "--backup", p.path), 0, "Rolled back 1 key")
	if got := p.ctl(s, "get", "tenant/", "--prefix").Stdout; got != "tenant/web/a\ngood\n" {
		t.Errorf("the namespace has: %q", got)
	}
}

func TestAHistorySinceATimeDropsNoWriteWhoseTimeIsUnknown(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Peer)
	inEtcd := PutKey(t, s, "web/a", "")
	Stop(s)
	s.Install(Programs(t).Server)
	Begun(s).AwaitTimeMark()
	migrated := nextSecond(t, 2)
	nextSecond(t, 1)
	later := PutKey(t, s, "web/a", "")

	p.expectRefusal(p.historySince(s, "1h ago"), "give a revision in --since")
	p.expectRevisions(p.historySince(s, inEtcd), inEtcd, later)
	p.expectRevisions(p.historySince(s, migrated), later)
}

// The same flags give the same cluster ID.
func TestAHistoryAndARollbackRefuseTheBackupOfAnotherTimeline(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	first := PutKey(t, s, "web/lost", "")
	p.write(s, "uploaded")
	s.Kill()
	Must(t, os.RemoveAll(s.DataDir))

	PutKey(t, Begun(s), "web/new", "")
	p.expect(p.ctl(s, "compaction", fmt.Sprint(PutKey(t, s, "later", ""))), 0, "compacted")
	p.expectRefusal(p.historySince(s, first, "--backup", p.path), "from another cluster, or from before a recovery")

	rollback := []string{"rollback", "web/", fmt.Sprint("--to=", first), "--backup", p.path}
	refusal := p.ctl(s, rollback...)
	p.expectRefusal(refusal, "another cluster with the same ID")
	p.expect(p.ctl(s, "get", "web/", "--prefix"), 0, "web/new")
	advice := strings.Fields(refusal.Stderr)
	p.expect(p.ctl(s, append(rollback, advice[len(advice)-1])...), 0, "Rolled back 2 keys")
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
		p.expectRefusal(p.historySince(s, since, "--backup", p.path), "the backup lacks changes")
	}
	p.expectRefusal(p.historySince(other, lost, "--backup", p.path), "from another cluster")
	p.expect(p.historySince(s, lost, "--backup", p.path, "--at=3"), 128, "--at does not apply")
	p.expect(p.ctl(s, "history", "web/a", "--since=2"), 128, "--since needs --prefix")
}
