package stories

import (
	"strings"
	"testing"
)

// deployed bootstraps the cluster of install.md. Its cluster.yaml is kept as first.yaml.
func deployed(t *testing.T) *shell {
	s := withMachines(t)
	s.followSection("install.md", "Bootstrap a cluster")
	s.succeeds(". prod/env; cp prod/cluster.yaml first.yaml; cp -a prod stale")
	return s
}

// set makes cluster.yaml the first one with this line.
func (s *shell) set(line string) {
	s.succeeds("{ cat first.yaml; echo '" + line + "'; } > prod/cluster.yaml")
}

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

// prints runs a command that must succeed, and must print these texts in their order.
func (s *shell) prints(command string, texts ...string) {
	s.t.Helper()
	said := s.succeeds(command)
	rest := said
	for _, text := range texts {
		var isFound bool
		if _, rest, isFound = strings.Cut(rest, text); !isFound {
			s.t.Fatalf("$ %s\n%s\nlacks %q at its place", command, said, text)
		}
	}
}

// survivesReboot cuts the power of all machines. Just these members must come back, with their data.
func (s *shell) survivesReboot(members string) {
	s.t.Helper()
	s.await("quorate ctl put reboot survived", "OK")
	s.succeeds("reboot_machines; urls=$(echo " + members + ` | sed 's|m\(.\)|https://10.0.0.\1:2379|g; s/ /,/g')`)
	s.await("ETCDCTL_ENDPOINTS=$urls quorate ctl health", "cluster is healthy")
	s.await("quorate ctl get reboot", "survived")
	s.await(`echo "<"$(quorate ctl member list | cut -d, -f3 | tr -d ' ' | sort)">"`, "<"+members+">")
	s.await(`echo "<"$(busy_machines)">"`, "<"+members+">")
}

func TestDeployRefusesMistakes(t *testing.T) {
	t.Parallel()
	s := deployed(t)
	for line, reason := range map[string]string{
		"election-timeout: soon":            "prod/cluster.yaml: election-timeout",
		"quorate-dns-listen: 10.0.0.1:8053": "10.0.0.1 is not an address of this machine",
		"auto-compaction-retension: 2h":     "m3 would ignore a key",
		"force-new-cluster: true":           "force-new-cluster is never deployed",
		"data-dir: /var/lib/quorate/new":    "/var/lib/quorate/new/member has no data",
		"quorate-backup-to: /nfs/a/backup":  "lacks /nfs/a",
		"wal-dir: /etc/systemd":             "may not write to /etc/systemd",
		"wal-dir: /var/lib/quorate/log":     "the wal-dir of m1 would change",
	} {
		s.set(line)
		s.refuses("quorate deploy prod", reason)
	}
	// Each machine has its own /var/lib.
	s.set("quorate-backup-to: /var/lib/backup")
	s.refuses("quorate deploy prod --wait=1s", "the machine of m2 does not see it")

	s.succeeds("head -c 900000 /dev/urandom | quorate ctl put large")
	s.set("quota-backend-bytes: 800000")
	s.refuses("ETCDCTL_WRITE_OUT=table ETCDCTL_USER=web:x quorate deploy prod m1", "m1 would refuse writes")
	s.set("quota-backend-bytes: 8000000000")
	s.refuses("quorate deploy prod m9", "m9 is not a member")
	s.refuses("quorate deploy prod --dry-run", "quota-backend-bytes: default -> 8000000000 (m1, m2, m3)\nstatus 2")
	s.refuses("command quorate deploy prod < /dev/null", "pass --yes")

	s.set("")
	s.succeeds("cp prod/m1/member.yaml m1.yaml && sed -i '/^listen-peer-urls/s/:2380/:12380/' prod/m1/member.yaml")
	s.refuses("quorate deploy prod --overwrite", "change one member at a time")
	s.succeeds("sed -i s/:2380/:12380/ prod/m1/member.yaml")
	s.refuses("quorate deploy prod --overwrite", "member update m1 --peer-urls=https://10.0.0.1:12380")
	s.succeeds("sed 's/^name: m1/name: first/' m1.yaml > prod/m1/member.yaml")
	s.refuses("quorate deploy prod", "Set `name: m1` again")
	s.succeeds("cp m1.yaml prod/m1/member.yaml; echo 'export A=b' > prod/environment")
	s.refuses("quorate deploy prod", "line 1 of the file environment")
	s.succeeds("rm prod/environment")

	// The member could start with this certificate, and would look healthy.
	s.succeeds("cp prod/m2/peer.* prod/m1")
	s.refuses("quorate deploy prod --overwrite", "valid for 10.0.0.2, not 10.0.0.1")
	s.succeeds("cp stale/m1/peer.* prod/m1; cp -a prod rotated")
	s.succeeds("for step in add renew; do quorate cert authority $step rotated members; done")
	s.refuses("quorate deploy rotated", "a step of a CA's rotation was not deployed")

	s.succeeds("echo 'max-txn-ops: 200' >> $MACHINES/10.0.0.3/etc/quorate/quorate.yaml")
	s.refuses("quorate deploy prod", "m3 was edited there, and differs in max-txn-ops.")
	s.set("max-txn-ops: 200")
	s.succeeds(shellBlock(t, "operations.md", "Change the configuration"))
	s.refuses("quorate deploy stale", "another copy of this one, and differs in max-txn-ops.")
	s.succeeds("quorate init staging m1=10.0.0.1")
	s.refuses("quorate deploy staging --bootstrap --overwrite", "belongs to another cluster")

	s.succeeds("openssl rand -hex 32 > $MACHINES/10.0.0.2/etc/quorate/backup.key")
	s.refuses("quorate deploy prod --overwrite", "backup.key on 10.0.0.2 differs")
	s.succeeds("cp prod/backup.key $MACHINES/10.0.0.2/etc/quorate")

	// Names and contents reach the machine as text.
	s.succeeds(`printf 'no end' > 'prod/m1/$(touch run); a*.crt' && quorate deploy prod && cmp prod/m1/*a\*.crt $MACHINES/*1/etc/quorate/*a\*.crt`)

	s.succeeds(`rm prod/m1/*a\*.crt; ssh 10.0.0.1 'cd /etc/quorate; cp ca.crt own.crt; echo "a: [" >> quorate.yaml'`)
	s.refuses("quorate deploy prod", "It was edited there")
	s.prints("quorate deploy prod --overwrite", "delete $(touch run); a*.crt; restart")
	s.succeeds("ssh 10.0.0.1 'ls /etc/quorate/own.crt && ! ls /etc/quorate/*run*'")

	s.await("quorate ctl member remove m3", "removed")
	s.await("ssh 10.0.0.3 systemctl show ActiveState quorate | grep -c ^active", "0")
	s.prints("cat 10.0.0.3.log", "must be removed before it can join again")
	s.refuses("quorate deploy prod", "the cluster has no such member")

	site{s}.loseDisks("1 2 3")
	s.refuses("quorate deploy prod --bootstrap", "no machine has its data")
	s.refuses("rm prod/cluster-id; quorate deploy prod", "pass --bootstrap")
	s.succeeds("rm -r /mnt/backup && quorate deploy prod --bootstrap")
	s.survivesReboot("m1 m2 m3")
}

func TestDeployKeepsTheQuorum(t *testing.T) {
	t.Parallel()
	s := deployed(t)
	before := s.succeeds(machineState)
	s.prints("quorate deploy prod", "unchanged", "unchanged", "unchanged", "Healthy with Quorate")
	if after := s.succeeds(machineState); after != before {
		t.Fatalf("a run without a difference has changed the machines from\n%s\nto\n%s", before, after)
	}

	// Release 0.6.0 wrote this drop-in.
	const dropIn = "$MACHINES/10.0.0.1/etc/systemd/system/quorate.service.d/deploy.conf"
	s.succeeds(`printf '[Service]\nReadWritePaths=-/mnt/backup\n' > ` + dropIn)
	s.prints("quorate deploy prod && ! grep /mnt "+dropIn+" && cat "+dropIn, "unit; no restart", "RequiresMountsFor=/var/lib/quorate")

	s.set("max-txn-ops: 200")
	s.succeeds("quorate ctl move-leader m1")
	s.prints("quorate deploy prod", "m2 is restarted", "m3 is restarted", "m1 is restarted")

	// The check takes no port, so it cannot see that the service may not have this one.
	s.set("listen-metrics-urls: http://0.0.0.0:80")
	s.fails("quorate deploy prod m1", "m1 is not healthy: its service has failed")
	s.set("")
	s.refuses("quorate deploy prod m2 --wait=1s", "m2 cannot be restarted, because m1 is not healthy")
	s.refuses("quorate deploy prod --skip=m1", "--interrupt-quorum")
	s.refuses("quorate retire prod m2", "would lose its quorum")
	s.fails("quorate ctl member may-stop m2", "m2 must not stop, because m1 is not healthy")
	s.prints("quorate ctl member may-stop m1 && quorate deploy prod", "m1 may stop", "m1 is started and healthy", "is restarted")

	// Files that are installed without a restart are not forgotten.
	s.set("max-txn-ops: 300")
	s.succeeds("quorate deploy prod --no-start")
	s.prints("quorate deploy prod", "restart for what was installed earlier", "is restarted")

	s.succeeds("add_machines machines 4 && quorate cert member prod m4=10.0.0.4")
	s.prints("quorate deploy prod", "m4 has joined", "is restarted", "Healthy with Quorate")
	site{s}.loseDisks("2")
	site{s}.stop("1 3 4")
	s.prints("quorate deploy prod", "m1 is started", "m2 has joined")
	s.prints("quorate ctl member list | grep -c 'started.*false'", "4")

	s.succeeds("mv $MACHINES/10.0.0.4 $MACHINES/away")
	s.prints("quorate retire prod m4", "m4 is removed", "Left on 10.0.0.4", "/etc/quorate/peer.key", "the members' CA", "the backup key")
	s.succeeds("mv $MACHINES/away $MACHINES/10.0.0.4")
	s.prints("quorate retire prod m4", "m4 is not a member", "is disabled", "The data is left")
	s.succeeds("ssh 10.0.0.4 'rmdir /etc/quorate && rm -r /var/lib/quorate/member'")
	s.survivesReboot("m1 m2 m3")
}

// Without a backup, members that have all lost their data bootstrap again by themselves, under the same cluster ID.
func TestDeployNoticesAClusterThatIsNotAsItLeftIt(t *testing.T) {
	t.Parallel()
	s := withMachines(t)
	s.succeeds("quorate init prod m1=10.0.0.1 && . prod/env && quorate deploy prod --no-start && ssh 10.0.0.1 systemctl start quorate")
	s.await("quorate ctl health", "cluster is healthy")
	s.fails("quorate deploy prod --bootstrap", "authentication is off")
	s.succeeds("quorate ctl auth apply prod/users.json && quorate deploy prod")

	site{s}.loseDisks("1")
	s.succeeds("ssh 10.0.0.1 systemctl start quorate")
	s.await("quorate ctl health", "cluster is healthy")
	s.refuses("quorate deploy prod", "had authentication enabled")
	s.prints("rm prod/cluster-id && quorate deploy prod", "Warning: authentication is off")
	s.survivesReboot("m1")
}

// The operator's own files can make the unit depend on the backup's storage. The member would then stop, and not start again.
func TestDeployStopsNoMemberWhoseUnitNeedsAMissingBackup(t *testing.T) {
	t.Parallel()
	s := withMachines(t)
	s.succeeds("quorate init prod m1=10.0.0.1 --backup-to=/mnt/backup && quorate deploy prod --bootstrap && . prod/env")
	s.succeeds("quorate ctl backup stop && rm -r /mnt/backup && cd $MACHINES/10.0.0.1/etc/systemd/system && units=$PWD && cd -")

	for _, file := range []string{"quorate.service.d/override.conf", "quorate.service"} {
		for _, directive := range []string{"RequiresMountsFor=/mnt", "ReadWritePaths=/mnt/backup"} {
			s.succeeds("echo " + directive + " /data > $units/" + file)
			s.refuses("quorate deploy prod --restart --interrupt-quorum", "storage is down, because its unit has "+directive+".")
		}
		s.succeeds("rm $units/" + file)
	}

	s.prints("quorate deploy prod --restart --interrupt-quorum", "m1 cannot write the backup", "m1 is restarted")
	s.survivesReboot("m1")
}

// With ControlMaster, the first connection to a machine ends only after the later ones.
const sharingSSH = `cat > sharing-ssh << 'END'
case $* in *-L/*) exec 8> tunnel && flock 8 && exec ssh "$@" ;; esac
ssh "$@"
flock --wait 30 tunnel true || touch hung
END`

// This dpkg finds its lock taken once.
const busyDpkg = `mkdir -p tools next package/{DEBIAN,usr/bin} && chmod 755 package/DEBIAN
printf '%s\n' '#!/bin/sh' 'echo installed 0.1.0' > tools/dpkg-query
printf '%s\n' '#!/bin/sh' '! mkdir /run/tried || { echo "dpkg frontend lock was locked by another process"; exit 2; }' > tools/dpkg
printf '%s\n' '#!/bin/sh' 'exec /run/netns/quorate "$@"' > package/usr/bin/quorate
printf '%s\n' 'Package: quorate' 'Version: 9.0.0' 'Architecture: all' > package/DEBIAN/control
chmod +x tools/* && dpkg-deb --build package next/quorate_9.0.0_$(dpkg --print-architecture).deb`

func TestDeployWaitsForDpkgAndClosesItsTunnelsFirst(t *testing.T) {
	t.Parallel()
	s := withMachines(t)
	s.succeeds(sharingSSH + "\n" + busyDpkg + " && quorate init prod m1=10.0.0.1 && . prod/env")
	s.succeeds("PATH=$PWD/tools:$PATH quorate deploy prod --no-start --release=next --tunnel --ssh='sh sharing-ssh'")
	s.succeeds("ls tunnel $MACHINES/10.0.0.1/run/tried && ! ls hung && quorate deploy prod --bootstrap")
	s.survivesReboot("m1")
}

func TestRestartsAndCertificatesAlone(t *testing.T) {
	t.Parallel()
	s := deployed(t)
	s.succeeds(`send() { quorate deploy prod --yes --certificates-only "$@"; }; rollout() { quorate deploy prod --yes --restart "$@"; }`)
	s.prints("rollout m2", "m2 is restarted and healthy")

	s.succeeds("quorate cert renew prod && mv $MACHINES/10.0.0.1 $MACHINES/away")
	s.fails("send", "did not get their certificates: m1.")
	s.fails("rollout", "pass --skip=m1")
	s.succeeds("mv $MACHINES/away $MACHINES/10.0.0.1 && send m1")
	s.succeeds("(for n in 1 2 3; do cmp prod/m$n/server.crt $MACHINES/10.0.0.$n/etc/quorate/server.crt || exit; done)")
	s.refuses("quorate deploy stale --yes --certificates-only m2", "server.crt on 10.0.0.2 was changed there, or comes from another directory")

	s.succeeds("cp -a prod/m1 m1 && cp prod/m2/peer.* prod/m1 && send --no-verify m1 && cp m1/peer.* prod/m1 && send m1")

	// Without client-cert-auth, a certificate names no user.
	s.succeeds("sed -i '0,/^  client-cert-auth/{/^  client-cert-auth/d}' prod/cluster.yaml")
	s.succeeds("export ETCDCTL_USER=root ETCDCTL_PASSWORD=$(cat prod/root/password); rollout m1")
	s.survivesReboot("m1 m2 m3")
}
