package migration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// The log line of the import names the flags with which etcd serves its old data again.
func TestTheWayBackToEtcdsFiles(t *testing.T) {
	t.Parallel()
	onReleases(t, []string{Programs(t).Peer}, func(t *testing.T, binary string) {
		wal := "--wal-dir=" + filepath.Join(t.TempDir(), "log")
		s := etcdAlone(t, binary, wal, "--snapshot-count=5")
		for number := range 12 {
			PutKey(t, s, "key", fmt.Sprint(number))
		}
		wantIDs, want := ids(t, s), state(t, s)
		s.Kill()

		before := files(t, s.DataDir)
		s.AddFlags("--wal-dir=")
		if serves(t, s, Programs(t).Server) || !strings.Contains(s.LogText(), "--wal-dir") {
			t.Fatal("the member does not miss etcd's log")
		}
		SameText(t, "the files", files(t, s.DataDir), before)

		s.AddFlags(wal)
		SameText(t, "the data", state(t, become(s, Programs(t).Server)), want)
		PutKey(t, s, "key", "lost on the way back")
		Stop(s)

		goBack(t, s, strings.TrimPrefix(wal, "--wal-dir="))
		become(s, binary)
		SameText(t, "etcd's ids", ids(t, s), wantIDs)
		SameText(t, "etcd's data", state(t, s), want)

		PutKey(t, s, "key", "written between two moves")
		want = state(t, s)
		Stop(s)
		SameText(t, "the data of the second move", state(t, become(s, Programs(t).Server)), want)
	})
}

// goBack puts the kept files back with the commands of the manual, and wants that the log has named them.
func goBack(t *testing.T, s *Server, wal string) {
	t.Helper()
	name := filepath.Base(kept(t, s.DataDir))
	if !s.Logs(filepath.Join(s.DataDir, name)) || !s.Logs("put the kept files back") {
		t.Error("the log names no way back")
	}
	manual, err := os.ReadFile("../../../docs/migration.md")
	Must(t, err)
	commands := regexp.MustCompile("(?s)cd /var/lib/etcd; [^`]*").FindString(string(manual))
	if wal != "" {
		commands = strings.Replace(commands, "# with --wal-dir:", ";", 1)
	}
	Succeed(t, "", "sh", "-c", strings.NewReplacer("/var/lib/etcd", s.DataDir, "WAL-DIR", wal, "etcd-TIME", name).Replace(commands))
}

func TestAnUnfinishedReturnToEtcdBootstrapsNothing(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	Stop(s)
	Stop(become(s, Programs(t).Server))
	Succeed(t, s.DataDir, "sh", "-c", "mkdir aside && mv member/store aside && find member/ member/wal/ -maxdepth 1 -type f -exec mv -t aside {} +")
	if serves(t, s, Programs(t).Server) || !s.Logs("unfinished return to etcd") {
		t.Error("the member does not refuse the folder")
	}
}

// An operator returns two members to etcd, and forgets the third.
func TestWritesAfterAReturnToEtcdAreNotLostToAForgottenMember(t *testing.T) {
	t.Parallel()
	etcd := Programs(t).Peer
	c := StartCluster(t, etcd, 3)
	forgotten, returned, late := c.Members[0], c.Members[1], c.Members[2]
	change(t, c, forgotten, returned)
	forgotten.AwaitReady()
	returned.AwaitReady()

	Stop(returned)
	goBack(t, returned, "")
	c.Change(returned, syscall.SIGTERM, etcd)
	late.AwaitReady()
	PutKey(t, late, "key", "only in etcd")
	refuses(t, c, late, Programs(t).Server, "etcd has taken writes that Quorate lacks")
}

// The majority falls apart when one member has voted.
func TestAClosedDirectoryReturnsToEtcd(t *testing.T) {
	t.Parallel()
	etcd := Programs(t).Peer
	c := StartCluster(t, etcd, 3)
	voter, source, third := c.Followers()[0], c.Followers()[1], c.Leader()
	Stop(voter)
	PutKey(t, source, "key", "value")
	want := state(t, source)

	// A file in the place of the work directory makes the voter's vote fail.
	waits(t, c, voter)
	obstacle := filepath.Join(voter.DataDir, "etcd-import")
	Must(t, os.WriteFile(obstacle, nil, 0o600))
	change(t, c, source)
	if voter.AwaitExit(ReadyLimit) != 1 || !source.Logs(closedMessage) || !source.Logs("Return to etcd") {
		t.Fatal("the source is not left alone with a closed directory")
	}
	Must(t, os.Remove(obstacle))
	refuses(t, c, source, etcd, "")

	manual, err := os.ReadFile("../../../docs/migration.md")
	Must(t, err)
	Succeed(t, source.DataDir, "sh", "-c", regexp.MustCompile("mv etcd-import/[^`]*").FindString(string(manual)))
	c.Start(source)
	source.AwaitReady()
	SameText(t, "etcd's data", state(t, source), want)

	PutKey(t, third, "key", "written between two moves")
	want = state(t, third)
	change(t, c, source, voter, third)
	c.AwaitReady()
	SameText(t, "the data", state(t, voter), want)
}
