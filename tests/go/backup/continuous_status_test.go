package backup

import (
	"os"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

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

	MoveAway(t, p.path)
	PutKey(t, s, "k", "fourth")
	p.await(s, 1, "No such file")
	if _, metrics := Page(t, s.ClientURL+"/metrics"); !strings.Contains(metrics, "\nquorate_backup_problem 1\n") {
		t.Error("the metric shows no problem")
	}
	Must(t, os.Remove(p.path))
	Must(t, os.Mkdir(p.path, 0o700))
	p.await(s, 1, lacksBackup)
	p.start(s, "--new-destination")
	p.expect(p.value(), 0, "fourth")
}

func TestAMemberThatLagsVouchesForNoTime(t *testing.T) {
	p := newPlace(t)
	c := StartCluster(t, Programs(t).Server, 3)
	leader, lagging := c.Leader(), c.Followers()[0]
	p.start(leader)
	bringBack := MoveAway(t, p.path)
	PutKey(t, leader, "k", "old")
	p.expect(p.ctl(lagging, "get", "k"), 0, "old")
	nextSecond(t, 2)

	Stop(lagging)
	PutKey(t, leader, "k", "new")
	moment := nextSecond(t, 3)
	for _, s := range c.Members {
		s.Kill()
	}
	bringBack()
	c.Start(lagging)
	lagging.AwaitLog("there is no leader: clients are served what this member has, which may be old")
	p.expect(p.ctl(lagging, "revision", "--at", moment, "--command-timeout=1s"), 1, "")
	Stop(lagging)

	p.expect(p.value("--at=2"), 0, "old")
	if got := p.value("--at", moment); got.Code == 0 && !strings.Contains(got.Stderr, "It lacks whatever changed") {
		t.Errorf("%+v", got)
	}
}
