package cluster

import (
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// automatic is a cluster whose members always start with the same flags.
type automatic struct {
	*Cluster
	t     *testing.T
	first string
}

func newAutomatic(t *testing.T, size int, flags ...string) *automatic {
	t.Parallel()
	needsQuorate(t)
	var members []*Server
	for _, name := range []string{"m0", "m1", "m2", "m3", "m4"}[:size] {
		members = append(members, NewServer(t, Programs(t).Server, name, flags...))
	}
	return &automatic{ClusterOf(t, members...), t, initial(members...)}
}

func (a *automatic) start(members ...*Server) {
	for _, s := range members {
		s.Start(a.first, "auto")
	}
}

// found starts all members, and waits until they serve.
func (a *automatic) found() {
	a.start(a.Members...)
	a.AwaitReady()

	// A first member that is late joins as a learner, and the quorum may need its vote next.
	var names []string
	for _, s := range a.Members {
		names = append(names, s.Name)
	}
	a.awaitVoters(a.Members[0], names...)
}

// wipe kills members and takes their folders.
func (a *automatic) wipe(members ...*Server) {
	for _, s := range members {
		s.Kill()
		s.CloseConn()
		Must(a.t, os.RemoveAll(s.DataDir))
	}
}

// awaitVoters waits until exactly the members of these names are in the cluster, each with a vote.
func (a *automatic) awaitVoters(through *Server, names ...string) {
	a.t.Helper()
	client := Client(a.t, through)
	Eventually(a.t, 2*ReadyLimit, "the voters", func() error {
		if status, err := through.Status(); err != nil || status.IsLearner {
			return Wanted("%s cannot list the members yet: %v", through.Name, err)
		}
		if found := voters(a.t, client); !slices.Equal(found, names) || learner(a.t, client) != "" {
			return Wanted("they are %v", found)
		}

		// A member applies its promotion a moment after the leader, and refuses calls until then.
		for _, s := range a.Members {
			if !slices.Contains(names, s.Name) || s.Ended() {
				continue
			}
			if status, err := s.Status(); err == nil && status.IsLearner {
				return Wanted("%s has not applied its promotion", s.Name)
			}
		}
		return nil
	})
}

// waitsFor waits until a member says why it has no place, and wants that it has made no store.
func waitsFor(t *testing.T, s *Server, words ...string) {
	t.Helper()
	Eventually(t, ReadyLimit, s.Name+" to say what it waits for", func() error {
		last := s.LogText()
		last = last[strings.LastIndex(last, "starting an etcd server")+1:]
		for _, word := range words {
			if !strings.Contains(last, word) {
				return Wanted("no %q in its log", word)
			}
		}
		return nil
	})
	if _, err := os.Stat(s.DataDir + "/member/store"); err == nil || s.Ended() {
		t.Fatalf("%s has begun or ended", s.Name)
	}
}

func TestAutoFoundsOnlyWithAllFirstMembers(t *testing.T) {
	a := newAutomatic(t, 3)
	probes := "http://" + Address(t)
	a.Members[0].AddFlags("--listen-metrics-urls", probes)
	a.start(a.Members[:2]...)
	for _, s := range a.Members[:2] {
		waitsFor(t, s, "m2="+a.Members[2].PeerURL+": no answer")
	}
	if code, _ := Page(t, probes+"/livez"); code != http.StatusOK {
		t.Errorf("/livez of a member that waits: %d", code)
	}
	if code, text := Page(t, probes+"/readyz"); code != http.StatusServiceUnavailable || !strings.Contains(text, "m2=") {
		t.Errorf("/readyz of a member that waits: %d %s", code, text)
	}

	a.start(a.Members[2])
	a.AwaitReady()
	for _, s := range a.Members {
		if strings.Contains(s.LogText(), "joining a running cluster") {
			t.Errorf("%s was replaced in a plain first start", s.Name)
		}
	}
}

func TestAutoBringsBackEveryMemberThatLosesItsFolder(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	writing := startLoad(t, Client(t, a.Members...), 2)
	leader := a.Leader()
	for _, s := range append([]*Server{leader}, a.Followers()...) {
		writing.goesOn(t, "a return", 20)
		old := hex(t, s)
		a.wipe(s)
		a.start(s)
		s.AwaitReady()
		other := a.Members[(slices.Index(a.Members, s)+1)%3]
		a.awaitVoters(other, "m0", "m1", "m2")
		if hex(t, s) == old {
			t.Fatalf("%s came back under its old id", s.Name)
		}
	}
	writing.end()

	for _, s := range a.Members {
		s.Kill()
	}
	a.start(a.Members...)
	a.AwaitReady()
	holdsAll(t, leader, writing.writes)
	a.Equal()
}

func TestAutoBringsBackTwoOfFiveAtOnce(t *testing.T) {
	a := newAutomatic(t, 5)
	a.found()
	a.wipe(a.Members[3:]...)
	a.start(a.Members[3:]...)
	a.AwaitReady()
	a.awaitVoters(a.Members[0], "m0", "m1", "m2", "m3", "m4")
}

func TestAutoLetsNoEmptyMajorityOutvoteTheData(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	a.wipe(a.Members[1:]...)
	a.start(a.Members[1:]...)
	for _, s := range a.Members[1:] {
		waitsFor(t, s, "it has data, but no leader")
	}

	a.Members[0].Kill()
	for _, s := range a.Members[1:] {
		waitsFor(t, s, "m0="+a.Members[0].PeerURL+": no answer")
	}

	a.Members[0].AddFlags("--force-new-cluster")
	a.start(a.Members[0])
	a.AwaitReady()
	a.awaitVoters(a.Members[0], "m0", "m1", "m2")
}

// The flags name only the first member. The others are found because they connect to it.
func TestAutoGrowsAndTheOnlyFirstMemberFindsItsClusterAgain(t *testing.T) {
	a := newAutomatic(t, 1)
	a.found()
	first := a.Members[0]
	Must(t, put(t, first, "", "kept"))
	a.Members = append(a.Members, NewServer(t, Programs(t).Server, "m1"), NewServer(t, Programs(t).Server, "m2"))
	a.start(a.Members[1:]...)
	a.AwaitReady()
	a.awaitVoters(first, "m0", "m1", "m2")

	// With another token, the flags give another cluster id than the one that runs.
	for _, s := range a.Members {
		s.Kill()
		s.AddFlags("--initial-cluster-token=secret")
	}
	a.start(a.Members...)
	a.AwaitReady()
	a.wipe(first)
	a.start(first)
	first.AwaitReady()
	a.awaitVoters(a.Members[1], "m0", "m1", "m2")
	a.Equal()

	if text, code := control(t, a.Members[2], "member", "keep", "m0", "m7"); code == 0 || !strings.Contains(text, "Nothing was removed") {
		t.Errorf("a mistyped name: %d %s", code, text)
	}
	if text, code := control(t, first, "member", "keep", "m0", "--only-pods-of=m,quorate"); code != 0 {
		t.Errorf("members that are no pods: %d %s", code, text)
	}
	a.awaitVoters(first, "m0", "m1", "m2")

	for range 2 {
		if text, code := control(t, first, "member", "keep", "m0"); code != 0 {
			t.Fatalf("%d %s", code, text)
		}
	}
	a.awaitVoters(first, "m0")
}

func TestAutoRefusesStrangersAndTwins(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	stranger := NewServer(t, Programs(t).Server, "m9", "--initial-cluster-token=guessed")
	a.start(stranger)
	twin := NewServer(t, Programs(t).Server, "m1")
	twin.Start(initial(a.Members[0], twin, a.Members[2]), "auto")

	waitsFor(t, stranger, "neither its --initial-cluster-token nor a trusted peer certificate")
	waitsFor(t, twin, "has this name and still answers")
	a.awaitVoters(a.Members[0], "m0", "m1", "m2")

	a.Members[1].Kill()
	twin.AwaitReady()
	a.awaitVoters(a.Members[0], "m0", "m1", "m2")
}

func TestAClusterWithoutAutoAddsNobodyByItself(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	first, second := Single(t, Programs(t).Server), NewServer(t, Programs(t).Server, "m1")
	second.Start(initial(first, second), "auto")
	waitsFor(t, second, "runs without --initial-cluster-state=auto")

	// The new voter is needed for the quorum, so it must start without a leader.
	if text, code := control(t, first, "member", "add", "m1", "--peer-urls", second.PeerURL); code != 0 {
		t.Fatalf("%d %s", code, text)
	}
	second.AwaitReady()
}

func TestAutoFoundsNoEmptyClusterBesideItsBackup(t *testing.T) {
	place := t.TempDir()
	flags := []string{"--quorate-backup-to", place, "--initial-cluster-token=etcd-cluster"}
	a := newAutomatic(t, 3, flags...)
	// With a well-known token, "auto" admits no first member that has missed the first election.
	for _, s := range a.Members {
		s.Start(a.first, "new")
	}
	a.AwaitReady()
	Eventually(t, ReadyLimit, "the backup", func() error {
		if text, code := control(t, a.Members[0], "backup", "status"); code != 0 || !strings.Contains(text, "Everything is uploaded") {
			return Wanted("%s", text)
		}
		return nil
	})
	a.wipe(a.Members...)
	a.start(a.Members...)
	for _, s := range a.Members {
		waitsFor(t, s, "holds this cluster's data")
	}

	// The token tells the cluster, whatever its members are by now.
	smaller := NewServer(t, Programs(t).Server, "m0", flags...)
	smaller.Start("", "auto")
	waitsFor(t, smaller, "holds this cluster's data")

	other := NewServer(t, Programs(t).Server, "m0", "--quorate-backup-to", place, "--initial-cluster-token=other")
	other.Start("", "auto")
	other.AwaitReady()
}

func TestAWellKnownTokenAdmitsNobody(t *testing.T) {
	for _, token := range []string{"etcd-cluster", "etcd-cluster-1", "restored-1"} {
		t.Run(token, func(t *testing.T) {
			a := newAutomatic(t, 1, "--initial-cluster-token="+token)
			a.found()
			stranger := NewServer(t, Programs(t).Server, "m1", "--initial-cluster-token="+token)
			stranger.Start(initial(a.Members[0], stranger), "auto")
			waitsFor(t, stranger, "neither a secret --initial-cluster-token nor peer certificates")

			if text, code := control(t, a.Members[0], "member", "allow", "m1"); code != 0 {
				t.Fatalf("%d %s", code, text)
			}
			stranger.AwaitReady()
		})
	}
}
