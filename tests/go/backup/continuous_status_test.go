package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// noticeLimit is how long status may take to notice what happened to a backup.
const noticeLimit = 2 * time.Minute

// place is a folder for continuous backups, and the commands that look at it.
type place struct {
	t       *testing.T
	path    string
	quorate string
}

func newPlace(t *testing.T) *place {
	t.Parallel()
	p := &place{t: t, path: t.TempDir(), quorate: filepath.Join(t.TempDir(), "quorate")}
	Must(t, os.Symlink(Programs(t).Control, p.quorate))
	return p
}

func (p *place) ctl(s *Server, words ...string) Output {
	return RunTool(p.t, "", p.quorate, append([]string{"ctl", "--endpoints", s.ClientURL}, words...)...)
}

func (p *place) backup(command string, words ...string) Output {
	return RunTool(p.t, "", p.quorate, append([]string{"backup", command, p.path}, words...)...)
}

func (p *place) expect(got Output, code int, words string) {
	p.t.Helper()
	if got.Code != code || !strings.Contains(got.Stdout+got.Stderr, words) {
		p.t.Errorf("%+v, not code %d and %q", got, code, words)
	}
}

// await waits until status has this code and these words.
func (p *place) await(s *Server, code int, words string) string {
	p.t.Helper()
	var status Output
	Eventually(p.t, noticeLimit, words, func() error {
		if status = p.ctl(s, "backup", "status"); status.Code != code || !strings.Contains(status.Stdout+status.Stderr, words) {
			return Wanted("%+v", status)
		}
		return nil
	})
	return status.Stdout
}

// write puts the key "k", and waits until status calls it safe.
func (p *place) write(s *Server, value string) string {
	p.t.Helper()
	revision := PutKey(p.t, s, "k", value)
	p.await(s, 0, "Everything is uploaded.")
	return fmt.Sprint(revision)
}

func (p *place) start(s *Server, flags ...string) {
	p.t.Helper()
	p.expect(p.ctl(s, append([]string{"backup", "start", p.path}, flags...)...), 0, "running since")
	p.await(s, 0, "Everything is uploaded.")
}

// value reads the key "k" from the backup.
func (p *place) value(flags ...string) Output {
	return RunTool(p.t, "", p.quorate, append([]string{"ctl", "get", "k", "--print-value-only", "--backup", p.path}, flags...)...)
}

func (p *place) objects(kind string) []string {
	names, err := filepath.Glob(filepath.Join(p.path, "*", kind, "*"))
	Must(p.t, err)
	return names
}

func keyFile(t *testing.T, letter string) string {
	path := filepath.Join(t.TempDir(), "key")
	Must(t, os.WriteFile(path, []byte(strings.Repeat(letter, 32)), 0o600))
	return path
}

func restart(s *Server, flags ...string) {
	Stop(s)
	s.AddFlags(flags...)
	s.Start("", "new")
	s.AwaitReady()
}

func TestLostObjectsAreToldAndMadeUpFor(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	first, second := p.write(s, "first"), p.write(s, "second")
	p.write(s, "third")
	Stop(s)

	logs := p.objects("log")
	Must(t, os.Remove(logs[len(logs)-1]))
	p.expect(p.backup("verify"), 1, "--to="+second+" restores that")
	Must(t, os.Truncate(logs[len(logs)-2], 40))
	p.expect(p.value("--at", second), 1, "leads only to revision "+first)
	p.expect(p.value("--at", first), 0, "first")

	s.Start("", "new")
	p.await(s, 0, "missing or damaged")
	p.expect(p.value(), 0, "third")
	Eventually(t, noticeLimit, "that the member knows of the cut object", func() error {
		if verified := p.backup("verify"); verified.Code != 0 || !strings.Contains(verified.Stdout, "gap between revision "+first) {
			return Wanted("%+v", verified)
		}
		return nil
	})

	// The place goes in one step, since the member may write to it meanwhile.
	Must(t, os.Rename(p.path, filepath.Join(t.TempDir(), "gone")))
	PutKey(t, s, "k", "fourth")
	p.await(s, 1, "No such file")
	if _, metrics := Page(t, s.ClientURL+"/metrics"); !strings.Contains(metrics, "\nquorate_backup_problem 1\n") {
		t.Error("the metric shows no problem")
	}
	Must(t, os.Mkdir(p.path, 0o700))
	p.await(s, 0, "Everything is uploaded.")
	p.expect(p.value(), 0, "fourth")
}

func TestAKeyChangesOnlyWhenAsked(t *testing.T) {
	p := newPlace(t)
	old, newer := keyFile(t, "a"), keyFile(t, "b")
	s := Single(t, Programs(t).Server)
	p.start(s, "--keep-daily=87600h")

	restart(s, "--quorate-backup-key-file", old)
	p.await(s, 1, "but the backup is not encrypted")
	p.start(s, "--keep=240h")
	before := p.write(s, "before")
	oldID := regexp.MustCompile(`key [0-9a-f]{16}`).FindString(p.await(s, 0, "everything for 240h, each hour for 720h, each day for 87600h"))

	restart(s, "--quorate-backup-key-file", newer)
	PutKey(t, s, "k", "between")
	p.await(s, 1, "but the backup is encrypted with "+oldID)
	p.start(s)
	p.write(s, "after")
	p.await(s, 0, "Kept moments also need: "+oldID)
	p.expect(p.value("--key-file", newer), 0, "after")
	p.expect(p.value("--key-file", old, "--at", before), 0, "before")
	p.expect(p.value("--key-file", newer, "--at", before), 1, "it needs "+oldID)

	restart(s, "--quorate-backup-key-file=")
	p.expect(p.ctl(s, "backup", "start"), 1, "--unencrypted")
	p.start(s, "--unencrypted")
	p.expect(p.value(), 0, "after")
}

func TestEveryMemberMustProveThePlace(t *testing.T) {
	p := newPlace(t)
	cluster := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) { s.WorkDir = t.TempDir() })
	asked, other := cluster.Members[0], cluster.Members[2]
	// This path leads each member to its own working folder.
	p.expect(p.ctl(asked, "backup", "start", "/proc/self/cwd"), 1, "all members need the same directory")

	Stop(other)
	other.AddFlags("--quorate-backup-key-file", keyFile(t, "a"))
	cluster.Start(other)
	cluster.AwaitReady()
	p.expect(p.ctl(asked, "backup", "start", p.path), 1, "m0 has no key")
	p.expect(p.ctl(asked, "backup", "status"), 0, "There is no backup")

	Stop(other)
	p.expect(p.ctl(asked, "backup", "start", p.path), 1, "the backup runs, but m2 did not prove")
	cluster.Start(other)
	p.await(asked, 0, "Warning: member m2 could not take over")
}

func TestOtherClustersLeaveABackupAlone(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	p.write(s, "original")
	order := regexp.MustCompile(`Order: (.*)`).FindStringSubmatch(p.await(s, 0, "Order:"))[1]
	Stop(s)

	clone := NewServer(t, Programs(t).Server, s.Name)
	Must(t, os.CopyFS(clone.DataDir, os.DirFS(s.DataDir)))
	clone.Start("", "new")
	clone.AwaitReady()
	PutKey(t, clone, "k", "clone")
	s.Start("", "new")
	p.await(clone, 1, "another cluster writes to this backup")
	p.expect(p.value(), 0, "original")

	p.start(clone, "--keep=0s", "--keep-hourly=0s", "--keep-daily=0s")
	p.write(s, "still the original")
	p.expect(p.backup("verify"), 1, "several clusters")
	p.expect(p.backup("prune", "--keep=0s"), 1, "several clusters")
	p.expect(p.backup("prune"), 0, "Removed")
	p.expect(p.backup("verify", "--order", order), 0, "The backup is whole")
	p.expect(p.value("--backup-order", order), 0, "still the original")
}

func TestTheLastWritesAreUploadedAtTheEnd(t *testing.T) {
	p := newPlace(t)
	flagged := t.TempDir()
	s := Single(t, Programs(t).Server, "--quorate-backup-to", flagged)
	p.start(s)
	p.write(s, "early")
	PutKey(t, s, "k", "before the signal")
	Stop(s)
	p.expect(p.value(), 0, "before the signal")

	stopped := time.Now().Add(time.Second).Truncate(time.Second)
	Eventually(t, ReadyLimit, "the next second", func() error {
		if time.Now().Before(stopped) {
			return Wanted("%s", stopped)
		}
		return nil
	})
	s.Start("", "new")
	p.await(s, 0, "Backup to "+p.path)
	p.write(s, "early")
	p.expect(p.value("--at", stopped.Format(time.RFC3339)), 0, "before the signal")
	PutKey(t, s, "k", "before the stop")
	p.expect(p.ctl(s, "backup", "stop"), 0, "stopped")
	p.expect(p.value(), 0, "before the stop")
	p.expect(p.value("--at", time.Now().Add(time.Hour).Format(time.RFC3339)), 1, "the backup leads only to")
}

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

func TestABackupOfAnEarlierReleaseGoesOn(t *testing.T) {
	t.Parallel()
	OnEachEarlier(t, backupGoesOn)
}

func backupGoesOn(t *testing.T, earlier string) {
	p := newPlace(t)
	key := keyFile(t, "a")
	s := Single(t, earlier, "--quorate-backup-to", p.path, "--quorate-backup-key-file", key)
	PutKey(t, s, "k", "older")
	p.await(s, 0, "Everything is uploaded.")
	old := p.write(s, "old")

	s.Install(Programs(t).Server)
	restart(s, "--quorate-backup-key-file", keyFile(t, "b"))
	p.await(s, 1, "but the backup is encrypted with ")
	restart(s, "--quorate-backup-key-file", key)
	p.write(s, "new")

	if list := p.backup("list"); strings.Count(list.Stdout, "any moment from") != 1 {
		t.Errorf("%+v", list)
	}
	p.expect(p.value("--key-file", key, "--at", old), 0, "old")
	p.expect(p.value("--key-file", key), 0, "new")
}

// nextSecond waits until so many whole seconds have begun, and returns the last.
func nextSecond(t *testing.T, count int) string {
	second := time.Now().Truncate(time.Second).Add(time.Duration(count) * time.Second)
	Eventually(t, ReadyLimit, "the clock", func() error {
		if time.Now().Before(second) {
			return Wanted("not yet")
		}
		return nil
	})
	return second.UTC().Format(time.RFC3339)
}

func TestAMemberThatLagsVouchesForNoTime(t *testing.T) {
	p := newPlace(t)
	c := StartCluster(t, Programs(t).Server, 3)
	leader, lagging := c.Leader(), c.Followers()[0]
	p.start(leader)
	Must(t, os.Rename(p.path, p.path+".away"))
	PutKey(t, leader, "k", "old")
	p.expect(p.ctl(lagging, "get", "k"), 0, "old")
	nextSecond(t, 2)

	Stop(lagging)
	PutKey(t, leader, "k", "new")
	moment := nextSecond(t, 3)
	for _, s := range c.Members {
		s.Kill()
	}
	Must(t, os.Rename(p.path+".away", p.path))
	c.Start(lagging)
	lagging.AwaitLog("there is no leader: clients are served what this member has, which may be old")
	p.expect(p.ctl(lagging, "revision", "--at", moment, "--command-timeout=1s"), 1, "")
	Stop(lagging)

	p.expect(p.value("--at=2"), 0, "old")
	if got := p.value("--at", moment); got.Code == 0 && !strings.Contains(got.Stderr, "It lacks whatever changed") {
		t.Errorf("%+v", got)
	}
}

func TestACopyOfAStoppedBackupBeginsItsOwnHistory(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	revision := p.write(s, "original")
	order := regexp.MustCompile(`Order: (.*)`).FindStringSubmatch(p.await(s, 0, "Order:"))[1]
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	Stop(s)

	clone := NewServer(t, Programs(t).Server, s.Name)
	Must(t, os.CopyFS(clone.DataDir, os.DirFS(s.DataDir)))
	nextSecond(t, 2)
	p.start(Begun(clone), "--keep=0s", "--keep-hourly=0s", "--keep-daily=0s")
	p.expect(p.backup("prune"), 0, "Removed 0")
	p.expect(p.value("--at", revision, "--backup-order", order), 0, "original")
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
	p.start(s)
	p.write(s, "own")
	p.expect(p.ctl(s, "rollback", "k", "--to", revision, "--backup", p.path), 1, "--backup-order=")
	p.expect(p.ctl(s, "get", "k"), 0, "own")
}

func TestPruningByHandKeepsTheOnlyCopy(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	revision := p.write(s, "kept")
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	first := p.objects("base")
	nextSecond(t, 2)
	p.start(s)
	s.Kill()
	for _, name := range p.objects("base")[len(first):] {
		Must(t, os.Remove(name))
	}

	p.expect(p.backup("prune", "--keep=0s", "--keep-hourly=0s", "--keep-daily=0s"), 0, "Removed")
	p.expect(p.value("--at", revision), 0, "kept")
}
