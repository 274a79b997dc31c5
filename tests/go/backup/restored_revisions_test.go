package backup

import (
	"fmt"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// expectCompacted resumes a watch whose last event had this revision, and expects it to be told to read again.
func expectCompacted(t *testing.T, s *Server, seen int64) {
	t.Helper()
	c, ctx := Connect(t, s)
	watch := c.Watch(ctx, "k", clientv3.WithRev(seen+1))
	if revision := PutKey(t, s, "k", "next"); revision <= seen {
		t.Fatalf("revision %d follows %d", revision, seen)
	}
	if reply := <-watch; reply.CompactRevision == 0 {
		t.Errorf("a watcher that has seen revision %d gets %+v", seen, reply)
	}
}

func TestNoRestoreRepeatsARevisionEvenOfTheSameInput(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	point := p.write(s, "saved")
	file := Save(t, t.TempDir(), "s.db", s)
	PutKey(t, s, "k", "lost")
	seen := PutKey(t, s, "k", "lost too")
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	Stop(s)

	for _, way := range []struct{ command, start []string }{
		{command: []string{"utl", "snapshot", "restore", file}},
		{command: []string{"utl", "snapshot", "restore", file}, start: []string{"--force-new-cluster"}},
		{command: []string{"ctl", "snapshot", "restore", file}},
		{command: []string{"backup", "restore", p.path, "--to", point}},
	} {
		restored := NewServer(t, Programs(t).Server, "restored", way.start...)
		p.expect(RunTool(t, "", p.quorate, append(way.command, RestoreFlags(restored)...)...), 0, "raises the revision")
		p.expect(p.ctl(Begun(restored), "get", "k"), 0, "saved")
		expectCompacted(t, restored, seen)

		// The revision is raised only once.
		seen = PutKey(t, restored, "k", "before a restart")
		restored.Kill()
		if next := PutKey(t, Begun(restored), "k", "after it"); next != seen+1 {
			t.Errorf("%v: revision %d follows %d", way, next, seen)
		}
		seen++
		Stop(restored)
	}
}

// etcd's flag adds far less than a jump by the clock has.
func TestAWatcherOfATimelineThatHadJumpedReadsAgain(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd's revisions do not jump")
	}
	s := Single(t, Programs(t).Server)
	c, ctx := Connect(t, s)
	if reply := <-c.Watch(ctx, "k", clientv3.WithRev(31_876_286_416_228)); reply.CompactRevision == 0 {
		t.Errorf("the watcher gets %+v", reply)
	}
}

func TestMembersThatRestoreSeparatelyRaiseTheRevisionAlike(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	PutKey(t, s, "k", "saved")
	file := Save(t, t.TempDir(), "s.db", s)
	seen := PutKey(t, s, "k", "lost")

	var members []*Server
	var peers []string
	for number := range 3 {
		member := NewServer(t, Programs(t).Server, fmt.Sprint("m", number))
		members, peers = append(members, member), append(peers, member.Name+"="+member.PeerURL)
	}
	initial := strings.Join(peers, ",")
	for _, member := range members {
		Succeed(t, "", p.quorate, "utl", "snapshot", "restore", file, "--data-dir", member.DataDir, "--name", member.Name,
			"--initial-cluster", initial, "--initial-advertise-peer-urls", member.PeerURL)
	}

	// The third member starts when the others have served writes.
	members[0].Start(initial, "new")
	members[1].Start(initial, "new")
	members[0].AwaitReady()
	expectCompacted(t, members[0], seen)
	members[2].Start(initial, "new")
	members[2].AwaitReady()
	expectCompacted(t, members[2], seen)
	ClusterOf(t, members...).Equal()
}

func TestARestoreKeepsTheRevisionIfAskedOrCalledAsEtcdutl(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	saved := PutKey(t, s, "k", "saved")
	file := Save(t, t.TempDir(), "s.db", s)

	asked := NewServer(t, Programs(t).Server, "asked")
	Succeed(t, "", p.quorate, append([]string{"utl", "snapshot", "restore", file, "--bump-revision=0"}, RestoreFlags(asked)...)...)
	for _, restored := range []*Server{Begun(asked), Restored(t, Programs(t).Utility, Programs(t).Server, file)} {
		if next := PutKey(t, restored, "k", "next"); next != saved+1 {
			t.Errorf("%s: revision %d follows %d", restored.Name, next, saved)
		}
	}
}
