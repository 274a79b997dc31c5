package cluster

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	. "quorate/tests/harness"
)

const fenced = "a recovery has replaced this member's cluster; it keeps its data, and serves nobody"

// addReplicas starts replicas, and waits until they serve.
func (a *automatic) addReplicas(names []string, flags ...string) (replicas []*Server) {
	for _, name := range names {
		replicas = append(replicas, NewServer(a.t, Programs(a.t).Server, name, append(slices.Clone(flags), "--quorate-replica")...))
	}
	a.start(replicas...)
	ClusterOf(a.t, replicas...).AwaitReady()
	return replicas
}

// awaitKinds waits until the cluster has exactly these voters, and so many learners.
func awaitKinds(t *testing.T, through *Server, learners int, names ...string) {
	t.Helper()
	Eventually(t, 2*ReadyLimit, "the members", func() error {
		said, _ := control(t, through, "member", "list", "-w", "json")
		if strings.Count(said, `"isReplica":true`) != learners || strings.Count(said, `"isLearner":true`) != learners ||
			strings.Count(said, `"name"`) != learners+len(names) {
			return Wanted("%s", said)
		}
		return nil
	})
	if found := voters(t, Client(t, through)); !slices.Equal(found, names) {
		t.Fatalf("the voters are %v", found)
	}
}

func gauge(t *testing.T, url, name string) float64 {
	t.Helper()
	_, page := Page(t, url+"/metrics")
	value, err := strconv.ParseFloat(Samples(page)[name], 64)
	Must(t, err)
	return value
}

func awaitBackup(t *testing.T, through *Server) {
	t.Helper()
	Eventually(t, 2*ReadyLimit, "the backup", func() error {
		if said, _ := control(t, through, "backup", "status"); !strings.Contains(said, "Everything is uploaded") {
			return Wanted("%s", said)
		}
		return nil
	})
}

func TestTheSecondSiteTakesOverAndTheFirstIsFencedAndComesBack(t *testing.T) {
	place := t.TempDir()
	flags := []string{"--initial-cluster-token=recovery", "--quorate-backup-to=" + place}
	a := newAutomatic(t, 3, flags...)
	probes := "http://" + Address(t)
	a.Members[0].AddFlags("--listen-metrics-urls", probes)
	a.found()
	first, second := a.Members, a.addReplicas([]string{"r0", "r1", "r2", "r3"}, flags...)
	lease, err := Client(t, second[1]).Grant(within(t), 600)
	Must(t, err)
	a.put(second[0], "key/1")
	awaitBackup(t, second[0])

	for _, s := range first {
		s.Kill()
	}
	own := []string{"--name=r0", "--initial-advertise-peer-urls=" + second[0].PeerURL, "--initial-cluster=" + a.first}
	recovers := func(wanted string, flags ...string) { a.recovers(wanted, append(flags, own...)...) }
	recovers("Votes: r0, r1, r2\n", "--dry-run", "--lost=m0,m1,m2", "--from=r0")
	recovers("Kept: every write that was acknowledged before", "--dry-run", "--lost=m0,m1,m2")
	recovers("Risk: a cluster that still runs or was recovered on m0, m1, m2 takes writes", "--dry-run", "--lost=m0,m1,m2")
	a.wipe(second[2])
	second[2].Start(initial(append(first, second...)...), "auto")
	waitsFor(t, second[2], "a leader must add this replica")
	recovers("The cluster serves again", "--yes", "--lost=m0,m1,m2", "--from=r0")
	awaitKinds(t, second[0], 1, "r0", "r1", "r2")
	a.put(second[3], "key/2")
	if _, err := Client(t, second[1]).KeepAliveOnce(within(t), lease.ID); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Errorf("the renewal of an old lease: %v", err)
	}
	awaitBackup(t, second[0])

	// A member that got its vote from the recovery keeps it, although its flag is still set.
	a.wipe(second[1])
	a.start(second[1])
	second[1].AwaitReady()
	awaitKinds(t, second[1], 1, "r0", "r1", "r2")

	// The first old member reaches only the backup's place. Then it has only its own memory, and the others have only it.
	for _, s := range second {
		s.Kill()
	}
	a.start(first[0])
	first[0].AwaitLog(fenced)
	Eventually(t, ReadyLimit, "the mark", func() error {
		_, err := os.Stat(filepath.Join(first[0].DataDir, "member", "replaced"))
		return err
	})
	first[0].Kill()
	Must(t, os.RemoveAll(filepath.Join(place, "replaced")))
	a.start(first...)
	for _, s := range first[1:] {
		s.AwaitLog(fenced)
	}
	if said, code := control(t, first[0], "--command-timeout=1s", "get", "--consistency=s", "key/1"); code == 0 {
		t.Errorf("it still answers: %s", said)
	}
	live, _ := Page(t, probes+"/livez")
	ready, _ := Page(t, probes+"/readyz")
	if live != http.StatusOK || ready == http.StatusOK || gauge(t, probes, "quorate_history_replaced") != 1 {
		t.Errorf("/livez gives %d and /readyz %d, or the metric is missing", live, ready)
	}

	// The old members' settings name no machine of the second site, and yet they find it, with or without their data.
	a.wipe(first[2])
	a.start(append(second, first[2])...)
	second[0].AwaitReady()
	recovers("The cluster serves again", "--yes")
	awaitKinds(t, second[0], 1, "m0", "m1", "m2", "r0", "r1", "r2")
	a.put(first[0], "key/3")
	if found := a.count(first[0], "key/"); found != 3 {
		t.Errorf("%d keys", found)
	}
}

// The quorum would otherwise need both sites, without anybody having asked for that.
func TestALostVoterThatReturnsEmptyTakesNoVoteByItself(t *testing.T) {
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery")
	a.found()
	old, replica := a.Members[0], a.addReplicas([]string{"r0"}, "--initial-cluster-token=recovery")[0]
	own := []string{"--yes", "--name=r0", "--initial-advertise-peer-urls=" + replica.PeerURL}
	a.wipe(old)
	a.recovers("The cluster serves again", append(own, "--lost=m0")...)

	old.Start(initial(old, replica), "auto")
	waitsFor(t, old, "has given this member's vote to a replica")
	a.recovers("needs no recovery", append(own, "--lost=m0")...)
	a.recovers("Votes: m0, r0", own...)
	awaitKinds(t, replica, 0, "m0", "r0")

	// Once it has been back, it is a member like any other.
	if said, code := changed(t, replica, "member", "remove", hex(t, old)); code != 0 {
		t.Fatal(said)
	}
	a.wipe(old)
	a.commands(replica, "member", "allow", "m0")
	old.Start(initial(old, replica), "auto")
	old.AwaitReady()
}

// The only voter needs nobody to stay in the lead, and a leader takes no step of a recovery.
func TestASoleVoterThatWasReplacedGivesWay(t *testing.T) {
	a := newAutomatic(t, 1, "--initial-cluster-token=recovery")
	a.found()
	old, replica := a.Members[0], a.addReplicas([]string{"r0"}, "--initial-cluster-token=recovery")[0]
	own := []string{"--yes", "--name=r0", "--initial-advertise-peer-urls=" + replica.PeerURL}

	old.Pause()
	a.recovers("The cluster serves again", append(own, "--lost=m0")...)
	old.Signal(syscall.SIGCONT)
	old.AwaitLog(fenced)
	a.recovers("m0 keeps its old data", own...)
	awaitKinds(t, replica, 0, "m0", "r0")
}
