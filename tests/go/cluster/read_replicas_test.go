package cluster

import (
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestAReplicaServesEveryCallAndNeverGetsAVote(t *testing.T) {
	a := newAutomatic(t, 3)
	a.found()
	replicas := a.addReplicas([]string{"r0", "r1"})
	client, voter := Client(t, replicas[0]), Client(t, a.Members[0])

	events := client.Watch(within(t), "key", clientv3.WithRev(1))
	lease, err := client.Grant(within(t), 60)
	Must(t, err)
	_, err = client.KeepAliveOnce(within(t), lease.ID)
	Must(t, err)
	_, err = client.Put(within(t), "key", "first", clientv3.WithLease(lease.ID))
	Must(t, err)
	if got := <-events; len(got.Events) != 1 {
		t.Fatalf("the watcher got %v", got)
	}
	for n := range 100 {
		_, err := voter.Put(within(t), "key", strconv.Itoa(n))
		Must(t, err)
		got, err := client.Get(within(t), "key")
		if Must(t, err); string(got.Kvs[0].Value) != strconv.Itoa(n) {
			t.Fatalf("read %s after the write of %d", got.Kvs[0].Value, n)
		}
	}
	if code, text := Page(t, replicas[0].ClientURL+"/readyz"); code != http.StatusOK {
		t.Errorf("/readyz: %s", text)
	}

	old := hex(t, replicas[0])
	for _, command := range [][]string{{"member", "promote", old}, {"member", "replace", old, "x", "--peer-urls", nowhere}} {
		if said, code := control(t, a.Members[0], command...); code == 0 || !strings.Contains(said, "--quorate-replica") {
			t.Errorf("%v: %s", command, said)
		}
	}

	// Neither a lost volume nor a lost flag makes a voter of it, and a voter still finds room to come back.
	a.wipe(replicas[0], a.Members[1])
	replicas[0].AddFlags("--quorate-replica=false")
	a.start(replicas[0], a.Members[1])
	replicas[0].AwaitReady()
	a.Members[1].AwaitReady()
	awaitKinds(t, replicas[0], 2, "m0", "m1", "m2")
	if hex(t, replicas[0]) == old {
		t.Error("it has come back under its old id")
	}

	a.wipe(a.Members[2])
	a.Members[2].AddFlags("--quorate-replica")
	a.start(a.Members[2])
	waitsFor(t, a.Members[2], "and is no replica")
}

func TestAReplicaThatIsCutOffServesWhatItHasAndShowsItsLag(t *testing.T) {
	a := newAutomatic(t, 1, "--election-timeout=500")
	a.found()
	voter, replica := a.Members[0], a.addReplicas([]string{"r0"}, "--election-timeout=500")[0]
	a.put(replica, "key/1")
	if said, _ := control(t, voter, "top", "--once"); !strings.Contains(said, "replica") {
		t.Errorf("top: %s", said)
	}

	voter.Pause()
	Eventually(t, ReadyLimit, "the lag", func() error {
		if lag := gauge(t, replica.ClientURL, "quorate_replica_lag_seconds"); lag < 2 {
			return Wanted("it is %v", lag)
		}
		return nil
	})
	if _, err := Client(t, replica).Get(clientv3.WithRequireLeader(within(t)), "key/1"); err == nil {
		t.Error("a linearizable read succeeds")
	}
	if code, _ := Page(t, replica.ClientURL+"/health"); code != http.StatusServiceUnavailable || a.count(replica, "key/") != 1 {
		t.Errorf("/health gives %d, or the key is not served", code)
	}

	voter.Signal(syscall.SIGCONT)
	Eventually(t, ReadyLimit, "the end of the lag", func() error {
		if lag := gauge(t, replica.ClientURL, "quorate_replica_lag_seconds"); lag >= 2 {
			return Wanted("it is %v", lag)
		}
		return nil
	})
}

func TestAReplicaFoundsNoCluster(t *testing.T) {
	a := newAutomatic(t, 2)
	a.Members[1].AddFlags("--quorate-replica")
	a.start(a.Members...)
	waitsFor(t, a.Members[0], "take it out of --initial-cluster until the cluster is bootstrapped")
	waitsFor(t, a.Members[1], "a leader must add this replica")
}
