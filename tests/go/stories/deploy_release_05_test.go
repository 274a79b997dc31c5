package stories

import (
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// fails runs commands that must fail, and must print the reason.
func (s *shell) fails(commands, reason string) {
	s.t.Helper()
	if said := s.run(commands + "\necho status $?"); strings.Contains(said, "status 0") || !strings.Contains(said, reason) {
		s.t.Fatalf("$ %s\n%s\ndoes not fail with %q", commands, said, reason)
	}
}

// refuses wants that a command fails with this reason, and leaves the machines' processes and files as they were.
func (s *shell) refuses(command, reason string) {
	s.t.Helper()
	before := s.succeeds(machineState)
	s.fails(command, reason)
	if after := s.succeeds(machineState); after != before {
		s.t.Fatalf("%s has changed the machines from\n%s\nto\n%s", command, before, after)
	}
}

const machineState = `for n in 1 2 3; do ip netns pids 10.0.0.$n; cksum $MACHINES/10.0.0.$n/etc/quorate/*; done
	ls -A $MACHINES/*/{home,lib,etc/quorate}`

// Directories of release 0.5.0 keep the machines.sh that it wrote. Its functions must go on working, also under mistakes.
func TestTheRolloutOfRelease05(t *testing.T) {
	t.Parallel()
	s := withMachines(t)
	s.followSection("install.md", "Bootstrap a cluster")
	script, err := filepath.Abs("machines-0.5.0.sh")
	Must(t, err)
	s.succeeds("cp " + script + " prod/machines.sh")
	s.succeeds(". prod/env; . prod/machines.sh; cp prod/cluster.yaml first.yaml; cp -a prod stale")
	set := func(line string) { s.succeeds("{ cat first.yaml; echo '" + line + "'; } > prod/cluster.yaml") }
	refuses := s.refuses

	set("election-timeout: 7")
	refuses("rollout", "--election-timeout")
	set("quorate-dns-listen: 10.0.0.1:8053")
	refuses("rollout", "10.0.0.1 is not an address of this machine")
	refuses("rollout m9", "m9 is not a member")
	set("auto-compaction-retension: 2h")
	refuses("rollout", "m3 would ignore the unknown key")
	set("force-new-cluster: true")
	refuses("rollout --overwrite m1", "force-new-cluster is never rolled out")
	set("wal-dir: /var/lib/quorate/log")
	refuses("rollout m1", "the wal-dir of m1 would change")
	s.succeeds("head -c 900000 /dev/urandom | quorate ctl put large")
	set("quota-backend-bytes: 800000")
	refuses("rollout m1", "m1 would refuse writes")
	refuses("ETCDCTL_WRITE_OUT=table ETCDCTL_USER=web:x rollout m1", "m1 would refuse writes")
	s.succeeds("install -m 600 prod/ca.key $MACHINES/10.0.0.1/etc/only-root.key")
	set("quorate-backup-key-file: /etc/only-root.key")
	refuses("rollout m1", "ermission denied")

	set("")
	s.succeeds("cp prod/m1/member.yaml m1.yaml && sed -i '/^listen-peer-urls/s/:2380/:12380/' prod/m1/member.yaml")
	refuses("rollout m1", "the listen-peer-urls of m1 would change")
	refuses("rollout --overwrite", "change one member at a time")
	s.succeeds("sed -i s/:2380/:12380/ prod/m1/member.yaml")
	refuses("rollout --overwrite", "member update m1 --peer-urls=https://10.0.0.1:12380")
	s.succeeds("quorate ctl member update m1 --peer-urls=https://10.0.0.1:12380 && rollout m1")
	s.succeeds("cp m1.yaml prod/m1/member.yaml && quorate ctl member update m1 --peer-urls=https://10.0.0.1:2380 && rollout m1")

	// The member could start with this certificate, and would look healthy.
	s.succeeds("cp prod/m2/peer.* prod/m1")
	refuses("rollout --overwrite", "valid for 10.0.0.2, not 10.0.0.1")
	refuses("send --overwrite m1", "valid for 10.0.0.2, not 10.0.0.1")
	s.succeeds("quorate_verify=no send m1 && cp stale/m1/peer.* prod/m1 && send m1")

	// A warning about the backup does not mean that the member is down.
	s.succeeds(`(quorate() { echo "$ETCDCTL_ENDPOINTS is unhealthy: NOSPACE"; echo 'Warning: backup: connection refused'; false; }
		! quorate_is_out https://10.0.0.1:2379)`)

	s.succeeds("cp prod/m1/peer.crt prod/m1/server.crt")
	refuses("rollout m1", "client TLS")
	refuses("send m1", "client TLS")
	s.succeeds("cp stale/m1/server.crt prod/m1")

	s.succeeds("echo A=old > prod/environment; echo A=rotated > $MACHINES/10.0.0.1/etc/quorate/environment")
	refuses("rollout m1", "environment on 10.0.0.1 was changed there")
	s.succeeds("rollout --overwrite m1 && cmp prod/environment $MACHINES/10.0.0.1/etc/quorate/environment")

	s.succeeds("echo 'quota-backend-bytes: 8000000000' >> $MACHINES/10.0.0.3/etc/quorate/quorate.yaml")
	refuses("rollout", "m3 was edited there, and differs in quota-backend-bytes.")

	set("quota-backend-bytes: 8000000000")
	s.succeeds("rollout m3")
	s.await("quorate ctl health", "the members differ in quota-backend-bytes")
	s.succeeds("rollout")
	if said := s.succeeds("quorate ctl health"); strings.Contains(said, "Warning") {
		t.Errorf("after the rollout: %s", said)
	}

	refuses("(. stale/machines.sh; rollout)", "another copy of this one, and differs in quota-backend-bytes.")
	s.succeeds("quorate init staging m1=10.0.0.1 && cp prod/machines.sh staging")
	refuses("(. staging/machines.sh; rollout)", "initial-cluster-token")
	refuses("(. staging/machines.sh; send)", "send --overwrite m1")

	s.succeeds("openssl rand -hex 32 > $MACHINES/10.0.0.2/etc/quorate/backup.key")
	refuses("rollout --overwrite", "backup.key on 10.0.0.2 differs")
	s.succeeds("cp prod/backup.key $MACHINES/10.0.0.2/etc/quorate")

	// The check takes no port, so it cannot see that the service may not have this one.
	set("listen-metrics-urls: http://0.0.0.0:80")
	s.fails("quorate_patience=1 rollout", "m1 is not healthy after its restart")
	set("")
	refuses("quorate_patience=1 rollout m2", "m2 was not restarted, because m1 is not healthy")

	// Nothing listens at a member's new client URL, and yet the member is not down.
	s.succeeds("cp prod/m2/member.yaml m2.yaml && sed -i s/:2379/:12379/ prod/m2/member.yaml")
	refuses("quorate_patience=1 rollout m2", "m2 was not restarted, because m1 is not healthy")
	s.succeeds("cp m2.yaml prod/m2/member.yaml")

	// The cluster's members count, also those that the directory lacks. A member that is down may always restart.
	s.succeeds("mv prod/m1 m1.away")
	refuses("quorate_patience=1 rollout m2", "m2 was not restarted, because m1 is not healthy")
	s.succeeds("mv m1.away prod/m1 && ssh 10.0.0.3 systemctl stop quorate && rollout m1 && rollout m3")

	// The first machine cannot be reached.
	s.succeeds("quorate cert renew prod && mv $MACHINES/10.0.0.1 $MACHINES/away")
	s.fails("send", "run: send m1\n")
	s.succeeds("mv $MACHINES/away $MACHINES/10.0.0.1 && send m1")
	s.succeeds("(for n in 1 2 3; do cmp prod/m$n/server.crt $MACHINES/10.0.0.$n/etc/quorate/server.crt || exit; done)")
	refuses("(. stale/machines.sh; send m2)", "server.crt on 10.0.0.2 was changed there, or comes from another directory")

	// Without client-cert-auth, a certificate names no user.
	s.succeeds("sed -i '0,/^  client-cert-auth/{/^  client-cert-auth/d}' prod/cluster.yaml")
	s.succeeds("export ETCDCTL_USER=root ETCDCTL_PASSWORD=$(cat prod/root/password); rollout m1")
	s.survivesReboot("m1 m2 m3")
}
