package cluster

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// manual is a cluster that has bootstrapped with the default, --initial-cluster-state=new.
func manual(t *testing.T, size int, flags ...string) *automatic {
	a := newAutomatic(t, size, append([]string{"--initial-cluster-token=recovery"}, flags...)...)
	a.startAs("new", a.Members...)
	a.awaitNewestLevel()
	return a
}

func (a *automatic) startAs(state string, members ...*Server) {
	for _, s := range members {
		s.Start(a.first, state)
	}
}

func (a *automatic) awaitNewestLevel() {
	a.AwaitReady()
	Eventually(a.t, ReadyLimit, "the feature level", func() error {
		if text, _ := control(a.t, a.Members[0], "member", "allow", "nobody"); !strings.Contains(text, "May join") {
			return Wanted("%s", text)
		}
		return nil
	})
}

func (a *automatic) commands(through *Server, words ...string) {
	a.t.Helper()
	Eventually(a.t, ReadyLimit, strings.Join(words, " "), func() error {
		if text, code := control(a.t, through, words...); code != 0 {
			return Wanted("%s", text)
		}
		return nil
	})
}

func exitsWith(t *testing.T, s *Server, text string) {
	t.Helper()
	if code := s.AwaitExit(ReadyLimit); code != 1 || !s.Logs(text) {
		t.Fatalf("%s ended with %d, or says nothing of %q:\n%s", s.Name, code, text, s.LogText())
	}
}

// The operator restarts the hung member, recovers from it, and starts the others with the flags that they have always had.
func TestWipedMembersWaitForAHungSurvivor(t *testing.T) {
	a := manual(t, 3)
	survivor, wiped := a.Members[0], a.Members[1:]
	a.put(survivor, "key/1")
	survivor.Pause()
	a.wipe(wiped...)
	a.startAs("new", wiped...)
	for _, s := range wiped {
		waitsFor(t, s, "m0="+survivor.PeerURL+": it has accepted a connection")
		if _, err := os.Stat(s.DataDir + "/member"); err == nil {
			t.Errorf("%s has written while it waits", s.Name)
		}
	}

	survivor.Kill()
	a.startAs("new", survivor)
	for _, s := range wiped {
		exitsWith(t, s, "has already been bootstrapped")
	}

	a.recovers("The cluster serves again", "--yes", "--lost=m1,m2")
	a.startAs("new", wiped[0])
	a.startAs("existing", wiped[1])
	a.AwaitReady()
	a.awaitVoters(survivor, "m0", "m1", "m2")
	if found := a.count(wiped[1], "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

func TestWipedMembersWaitBesideTheirBackupInEveryState(t *testing.T) {
	a := manual(t, 3, "--quorate-backup-to="+t.TempDir())
	a.put(a.Members[0], "key/1")
	awaitBackup(t, a.Members[0])
	a.wipe(a.Members...)
	a.startAs("new", a.Members[:2]...)
	a.startAs("existing", a.Members[2])
	for _, s := range a.Members {
		waitsFor(t, s, "holds this cluster's data")
	}

	a.recovers("The cluster serves again", "--yes")
	a.AwaitReady()
	a.awaitVoters(a.Members[0], "m0", "m1", "m2")
	if found := a.count(a.Members[2], "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

// The settings of the first member name only itself, as those of a cluster that has grown do.
func TestMembersWithoutAutoGiveUpTheirDataForARecovery(t *testing.T) {
	a := manual(t, 1)
	first := a.Members[0]
	second := join(t, a.Cluster, first, "m1")
	stopInOrder(second)
	second.AddFlags("--initial-cluster-token=recovery")
	second.Start(initial(a.Members...), "existing")
	second.AwaitReady()
	a.put(second, "key/1")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	a.commands(second, "snapshot", "save", file)
	a.put(second, "key/2")

	// The member on whose machine the command runs builds the new cluster.
	recovering := &automatic{ClusterOf(t, second, first), t, initial(second, first)}
	recovering.recovers("The cluster serves again", "--yes", "--from="+file, "--fence="+recovering.timeline())
	a.AwaitReady()
	a.awaitVoters(second, "m0", "m1")
	if found := a.count(first, "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

func TestWipedMembersOfAGrownClusterDoNotReplaceIt(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := StartCluster(t, Programs(t).Server, 1)
	added := join(t, c, c.Members[0], "m1")
	added.Kill()
	Must(t, os.RemoveAll(added.DataDir))
	added.Start(initial(c.Members...), "new")
	exitsWith(t, added, "it has grown or was restored")
}

func TestANewSiteWaitsBesideTheBackupOfItsKey(t *testing.T) {
	keys := t.TempDir()
	key := func(name, digit string) string {
		Must(t, os.WriteFile(filepath.Join(keys, name), []byte(strings.Repeat(digit, 64)), 0o600))
		return "--quorate-backup-key-file=" + filepath.Join(keys, name)
	}
	destination := "--quorate-backup-to=" + t.TempDir()
	a := manual(t, 1, destination, key("lost", "1"))
	a.put(a.Members[0], "key/1")
	awaitBackup(t, a.Members[0])
	a.wipe(a.Members...)

	for _, state := range []string{"auto", "new"} {
		replacement := NewServer(t, Programs(t).Server, "n0", destination, key("lost", "1"))
		replacement.Start("", state)
		waitsFor(t, replacement, "holds this cluster's data")
	}
	Single(t, Programs(t).Server, destination, key("other", "2"))
}

func TestARemovedNameStaysOutUntilItIsAllowed(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	a.awaitNewestLevel()
	removed := a.Members[2]
	a.commands(a.Members[0], "member", "remove", "m2")
	removed.AwaitExit(ReadyLimit)
	a.wipe(removed)

	for _, s := range a.Members[:2] {
		stopInOrder(s)
	}
	a.start(a.Members...)
	waitsFor(t, removed, "was removed from this cluster", "member allow m2")
	a.awaitVoters(a.Members[0], "m0", "m1")

	a.commands(a.Members[0], "member", "allow", "m2")
	removed.AwaitReady()
	a.awaitVoters(a.Members[0], "m0", "m1", "m2")
}

func TestARemovedNameDoesNotReturnWithARecovery(t *testing.T) {
	a := newAutomatic(t, 3, "--initial-cluster-token=recovery")
	a.found()
	a.awaitNewestLevel()
	a.commands(a.Members[0], "member", "remove", "m2")
	a.Members[2].AwaitExit(ReadyLimit)
	a.wipe(a.Members[1:]...)
	a.start(a.Members[1:]...)
	waitsFor(t, a.Members[1], "it has data, but no leader")

	a.recovers("The cluster serves again", "--yes")
	waitsFor(t, a.Members[2], "was removed from this cluster")
	a.awaitVoters(a.Members[0], "m0", "m1")
}

func TestAnAllowedMemberRejoinsAClusterWithoutAuto(t *testing.T) {
	a := manual(t, 3)
	lost := a.Members[2]
	a.wipe(lost)
	a.commands(a.Members[0], "member", "allow", "m2")
	a.startAs("new", lost)
	lost.AwaitReady()
	a.awaitVoters(a.Members[0], "m0", "m1", "m2")

	// The permission has ended with that start.
	a.wipe(lost)
	a.start(lost)
	waitsFor(t, lost, "runs without --initial-cluster-state=auto")
}

// forcedAndGrown returns a cluster that has grown around a member with --force-new-cluster in its settings.
func forcedAndGrown(t *testing.T, names ...string) (*automatic, *Server) {
	a := manual(t, 1)
	forced := a.Members[0]
	stopInOrder(forced)
	forced.AddFlags("--force-new-cluster")
	a.startAs("new", forced)
	forced.AwaitReady()
	for _, name := range names {
		join(t, a.Cluster, forced, name)
	}
	return a, forced
}

func TestAFirstMemberPassesTheProbeAfterWhichTheOthersStart(t *testing.T) {
	t.Parallel()
	metrics := "http://" + Address(t)
	first, second := NewServer(t, Programs(t).Server, "m0", "--listen-metrics-urls="+metrics), NewServer(t, Programs(t).Server, "m1")
	first.Start(initial(first, second), "new")
	Eventually(t, ReadyLimit, "the probe", func() error {
		reply, err := http.Get(metrics + "/health?serializable=true")
		if err == nil && reply.Body.Close() == nil && reply.StatusCode != http.StatusOK {
			return Wanted("it has the status %d", reply.StatusCode)
		}
		return err
	})
}

func TestAForceFlagThatWasLeftDropsNobody(t *testing.T) {
	a, forced := forcedAndGrown(t, "m1", "m2")
	forced.Kill()
	ClusterOf(t, a.Members[1:]...).AwaitReady()
	a.put(a.Members[1], "key/1")

	// After a power cut, the member with the flag is the first to start.
	for _, s := range a.Members[1:] {
		s.Kill()
	}
	a.startAs("new", forced)
	forced.AwaitLog("ignored --force-new-cluster, which is left from before the other members joined")
	a.startAs("existing", a.Members[1:]...)
	a.AwaitReady()
	a.awaitVoters(forced, "m0", "m1", "m2")
	a.Equal()
	if found := a.count(forced, "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

// The agents of two-node clusters never start a member without the flag between two failures of the other node.
func TestOneOfTwoMembersIsForcedAgainOnlyIfTheOtherIsGone(t *testing.T) {
	a, forced := forcedAndGrown(t, "m1")
	stopInOrder(forced)
	a.startAs("new", forced)
	a.AwaitReady()
	a.awaitVoters(forced, "m0", "m1")

	for _, s := range a.Members {
		s.Kill()
	}
	a.startAs("new", forced)
	forced.AwaitReady()
	a.awaitVoters(forced, "m0")
}

func TestAForceFlagSplitsNoClusterThatRuns(t *testing.T) {
	a := manual(t, 3)
	forced := a.Members[0]
	stopInOrder(forced)
	forced.AddFlags("--force-new-cluster")
	a.startAs("new", forced)
	exitsWith(t, forced, "there would be two clusters")
	a.put(a.Members[1], "key/1", "key/2")
	_, _, lost := header(t, a.Members[1])

	// A supervisor repeats the start during a power cut.
	for _, s := range a.Members[1:] {
		s.Kill()
	}
	a.startAs("new", forced)
	exitsWith(t, forced, "an earlier start has found other members running")

	Must(t, os.Remove(filepath.Join(forced.DataDir, "member", "forced")))
	a.startAs("new", forced)
	forced.AwaitReady()
	a.awaitVoters(forced, "m0")
	if _, _, revision := header(t, forced); revision <= lost {
		t.Errorf("the revision is %d, and clients have seen %d", revision, lost)
	}
}

// kubeadm gives the first member only its own name.
func TestAWipedFirstMemberNoticesTheMembersThatHaveJoinedIt(t *testing.T) {
	a := manual(t, 1)
	first := a.Members[0]
	join(t, a.Cluster, first, "m1")
	a.wipe(first)
	a.startAs("new", first)
	exitsWith(t, first, "has already been bootstrapped")
}

func TestAWipedFirstMemberGivesWayWhenItsClusterReturns(t *testing.T) {
	a := manual(t, 1)
	first := a.Members[0]
	second := join(t, a.Cluster, first, "m1")
	second.Kill()
	a.wipe(first)
	a.startAs("new", first)
	first.AwaitReady()

	second.Start(initial(a.Members...), "existing")
	Eventually(t, ReadyLimit, "the end of the empty cluster", func() error {
		if _, err := os.Stat(filepath.Join(first.DataDir, "member", "replaced")); err != nil || first.Healthy() == nil {
			return Wanted("it serves")
		}
		return nil
	})
	if !first.Logs("an older one with the same ID knows it") {
		t.Error("the member does not say why it stops")
	}
}

func TestALostFirstMemberFindsTheRecoveredCluster(t *testing.T) {
	a := manual(t, 1)
	first := a.Members[0]
	second := join(t, a.Cluster, first, "m1")
	a.put(second, "key/1")
	stopInOrder(second)
	second.AddFlags("--initial-cluster-token=recovery")
	a.wipe(first)
	second.Start(initial(a.Members...), "existing")
	recovering := &automatic{ClusterOf(t, second, first), t, initial(second, first)}
	recovering.recovers("The cluster serves again", "--yes", "--lost=m0")

	a.startAs("new", first)
	first.AwaitReady()
	a.awaitVoters(second, "m0", "m1")
	if found := a.count(first, "key/"); found != 1 {
		t.Errorf("%d keys", found)
	}
}

func TestAnEmptyFirstMemberNoticesPeersThatRunEtcd(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	first := Single(t, Programs(t).Peer)
	second := NewServer(t, Programs(t).Peer, "m1")
	_, err := Client(t, first).MemberAdd(within(t), []string{second.PeerURL})
	Must(t, err)
	second.Start(initial(first, second), "existing")
	second.AwaitReady()

	first.Kill()
	Must(t, os.RemoveAll(first.DataDir))
	first.Install(Programs(t).Server)
	first.Start(initial(first), "new")
	exitsWith(t, first, "has already been bootstrapped")
}

// Its vote would elect the member that lacks the write.
func TestAWipedMemberThatStartsFirstAfterAPowerCutDoesNotVote(t *testing.T) {
	a := manual(t, 3)
	wiped, stale := a.Members[0], a.Members[1]
	stopInOrder(stale)
	a.commands(wiped, "put", "key/1", "x")
	a.Members[2].Kill()
	a.wipe(wiped)

	a.startAs("new", wiped)
	waitsFor(t, wiped, "a quorum of --initial-cluster must run")
	a.startAs("new", stale)
	exitsWith(t, wiped, "has already been bootstrapped")
}
