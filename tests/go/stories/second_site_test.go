package stories

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// hasRoles waits until the cluster has just these members, and each calls itself what the list calls it.
func (s site) hasRoles(voters, replicas string) {
	s.t.Helper()
	var wanted []string
	for number := 1; number <= 6; number++ {
		isReplica := strings.Contains(replicas, fmt.Sprint(number))
		if !isReplica && !strings.Contains(voters, fmt.Sprint(number)) {
			continue
		}
		wanted = append(wanted, fmt.Sprintf("started,m%d,%t", number, isReplica))
		metric := "quorate_is_replica 0"
		if isReplica {
			metric = "quorate_is_replica 1"
		}
		s.await(fmt.Sprintf("curl -s --noproxy '*' --cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY "+
			"https://10.0.0.%d:2379/metrics | grep ^quorate_is_replica", number), metric)
	}
	s.await("echo \"<$(quorate ctl member list | cut -d, -f2,3,6 | tr -d ' ' | sort)>\"", "<"+strings.Join(wanted, "\n")+">")
}

// Each section of sites.md runs as typed, with a round trip of 50 ms between the sites. The shell is at the first site.
func TestSites(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	section := func(heading string) {
		began := time.Now()
		s.followSection("sites.md", heading)
		t.Logf("%4.1f s  %s", time.Since(began).Seconds(), heading)
	}

	s.layLine("near", "far", 25*time.Millisecond)
	s.succeeds("ip link add second up type bridge && ip link set near master machines up && ip link set far master second up")
	s.succeeds("add_machines second 4 5 6")
	section("Add a read replica")
	s.hasRoles("1 2 3", "4 5 6")
	section("Leader priorities")

	section("Set up a second site")
	s.succeeds("ETCDCTL_ENDPOINTS=https://10.0.0.5:2379 etcdctl watch --prefix web/ --rev=1 > watch.out 2>&1 &")
	before := s.write("before")
	s.await("cat watch.out", "before")

	// The lost machines do not even refuse connections.
	s.succeeds("for n in 1 2 3; do ip link set port$n down; done")
	s.stop("1 2 3")
	section("Fail over to the second site")
	s.hasRoles("4 5 6", "")
	s.has("before")
	if after := s.write("after"); after <= before {
		t.Errorf("revision %d follows %d", after, before)
	}
	s.await("cat watch.out", "compacted")

	// Without the line, only the backup's place can tell the old members.
	s.succeeds("ip link set near down && for n in 1 2 3; do ip link set port$n up; done")
	section("The first site returns")
	for number := 1; number <= 3; number++ {
		put := fmt.Sprintf("ETCDCTL_ENDPOINTS=https://10.0.0.%d:2379 quorate ctl --dial-timeout=1s --command-timeout=1s put web/key old", number)
		if said := s.run(put); !strings.Contains(said, "refused") {
			t.Errorf("m%d answers a write with %q", number, said)
		}
	}

	// One machine of the first site is a new one.
	s.loseDisks("1")
	s.succeeds("ip link set near up && ssh 10.0.0.1 systemctl start quorate")
	lease := strings.Fields(s.succeeds("quorate ctl lease grant 600"))[1]
	section("Fail back to the first site")
	s.await("quorate ctl lease keep-alive --once "+lease, "keepalived")
	s.hasRoles("1 2 3", "4 5 6")
	s.has("after")
	s.succeeds("(for n in 2 3; do ssh 10.0.0.$n 'ls /var/lib/quorate/before-recovery-*' || exit; done)")
	s.write("back")
	s.await("ETCDCTL_ENDPOINTS=https://10.0.0.6:2379 quorate ctl get web/key", "back")
	s.await("quorate backup verify /mnt/backup --key-file=prod/backup.key", "The backup is whole")
	s.survivesReboot("m1 m2 m3 m4 m5 m6")
}
