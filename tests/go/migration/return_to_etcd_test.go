package migration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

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
		PutKey(t, s, "key", "lost, too")
		log := strings.TrimPrefix(wal, "--wal-dir=")
		s.AwaitLog(importedMessage)
		refusesReturn(t, s, log, "stop it first")
		Stop(s)

		before = outline(s.DataDir, true) + outline(log, true)
		refusesReturn(t, s, "", "--wal-dir")
		if said := Succeed(t, "", Programs(t).Utility, returnWords(s, log, "--dry-run")...); !strings.Contains(said, "revisions 14 to 15") {
			t.Errorf("the dry run does not name the writes: %s", said)
		}
		SameText(t, "the files", outline(s.DataDir, true)+outline(log, true), before)

		goBack(t, s, log)
		if serves(t, s, Programs(t).Server) || !s.Logs("Make the service start etcd's own program again") {
			t.Fatal("a service that still starts Quorate undoes the return")
		}
		become(s, binary)
		SameText(t, "etcd's ids", ids(t, s), wantIDs)
		SameText(t, "etcd's data", state(t, s), want)

		PutKey(t, s, "key", "written between two moves")
		want = state(t, s)
		Stop(s)
		SameText(t, "the data of the second move", state(t, become(s, Programs(t).Server)), want)
	})
}

func returnWords(s *Server, wal string, flags ...string) []string {
	return append([]string{"return-to-etcd", s.DataDir, "--wal-dir=" + wal}, flags...)
}

// goBack returns a stopped member to etcd's kept files.
func goBack(t *testing.T, s *Server, wal string) {
	t.Helper()
	Succeed(t, "", Programs(t).Utility, returnWords(s, wal)...)
}

// refusesReturn wants that the command fails with this text.
func refusesReturn(t *testing.T, s *Server, wal, text string) {
	t.Helper()
	if got := RunTool(t, "", Programs(t).Utility, returnWords(s, wal)...); got.Code != 1 || !strings.Contains(got.Stderr, text) {
		t.Fatalf("the return is not refused with %q: %+v", text, got)
	}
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
	goBack(t, s, "")
	become(s, Programs(t).Peer)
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
	refusesReturn(t, source, "", "stop it first")
	refuses(t, c, source, etcd, "")

	goBack(t, source, "")
	c.Start(source)
	source.AwaitReady()
	SameText(t, "etcd's data", state(t, source), want)

	PutKey(t, third, "key", "written between two moves")
	want = state(t, third)
	change(t, c, source, voter, third)
	c.AwaitReady()
	SameText(t, "the data", state(t, voter), want)
}

// The command is killed after each of its steps, and repeated.
func TestAReturnToEtcdSurvivesKills(t *testing.T) {
	t.Parallel()
	for name, hasWalDir := range map[string]bool{"one directory": false, "--wal-dir": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, wal := NewServer(t, Programs(t).Peer, "m", quickElection...), ""
			if hasWalDir {
				wal = filepath.Join(filepath.Dir(s.DataDir), "log")
				s.AddFlags("--wal-dir", wal)
			}
			PutKey(t, Begun(s), "key", "of etcd")
			want := state(t, s)
			Stop(s)
			PutKey(t, become(s, Programs(t).Server), "key", "of Quorate")
			later := state(t, s)
			s.Kill()

			name := strings.Replace(filepath.Base(kept(t, s.DataDir)), "etcd-", "before-return-", 1)
			aside, kills := filepath.Join(s.DataDir, name), 0
			for ; ; kills++ {
				// A repetition that has to make the lock file again would get no further, so it runs to the end.
				_, missesLock := os.Stat(filepath.Join(s.DataDir, "member", "lock"))
				command := exec.Command(Programs(t).Utility, returnWords(s, wal)...)
				traceSteps(t, s, command, "belongs to etcd", func(steps int) bool { return steps == 1 && missesLock == nil })
				if _, err := os.Stat(aside); err == nil {
					break
				}
				if kills > 50 || serves(t, s, Programs(t).Server) {
					t.Fatalf("after %d kills, the return does not end, or Quorate serves", kills)
				}
			}
			if kills < 6 {
				t.Errorf("only %d kills", kills)
			}
			goBack(t, s, wal)
			SameText(t, "etcd's data", state(t, become(s, Programs(t).Peer)), want)
			Stop(s)

			s.DataDir = aside
			if hasWalDir {
				s.AddFlags("--wal-dir", filepath.Join(wal, name))
			}
			SameText(t, "Quorate's data", state(t, become(s, Programs(t).Server)), later)
		})
	}
}

// One snapshot serves each release and its next upgrade, also if it is saved at once and a member is down.
func TestTheReturnBySnapshot(t *testing.T) {
	t.Parallel()
	programs, releases := Programs(t), Releases(t)
	c := StartCluster(t, programs.Server, 3)
	leader := c.Leader()
	c.Followers()[0].Kill()
	Fill(t, leader, true)
	want, file := state(t, leader), filepath.Join(t.TempDir(), "quorate.db")
	Succeed(t, "", programs.Control, "--endpoints", leader.ClientURL, "downgrade", "enable", "3.6")
	Succeed(t, "", programs.Control, "--endpoints", leader.ClientURL, "snapshot", "save", file)

	for at, tool := range []string{programs.OldControl, Of35(t, "etcdutl"), Of36(t, "etcdutl"), programs.PeerUtility} {
		t.Run(filepath.Base(releases[at]), func(t *testing.T) {
			t.Parallel()
			s := Restored(t, tool, releases[at], file)
			SameText(t, "the data", state(t, s), want)
			Eventually(t, ReadyLimit, "the cluster's version", func() error {
				if said := ask(t, s, "GET", "/version"); !strings.Contains(said, fmt.Sprintf(`"etcdcluster":"3.%d.0"`, 4+at)) {
					return Wanted("%s", said)
				}
				return nil
			})
			Stop(s)
			SameText(t, "the data after an upgrade", state(t, become(s, releases[at+1])), want)
		})
	}
}
