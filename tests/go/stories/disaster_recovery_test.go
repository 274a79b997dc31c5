package stories

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// site is the cluster of install.md with a backup, and the ways in which it can be lost.
type site struct{ *shell }

// newSite follows install.md, which also starts the backup.
func newSite(t *testing.T) site {
	s := site{withMachines(t)}
	s.follow("install.md")
	s.succeeds(". prod/env; quorate ctl backup start --keep=99h")
	return s
}

// stop kills the members on some machines.
func (s site) stop(numbers string) {
	s.succeeds("for n in " + numbers + "; do power_off 10.0.0.$n; done")
}

func (s site) loseDisks(numbers string) {
	s.stop(numbers)
	s.succeeds("for n in " + numbers + "; do ssh 10.0.0.$n 'rm -rf /var/lib/quorate/*'; done")
}

// write puts a value, waits until the backup has it, and returns its revision.
func (s site) write(value string) int64 {
	s.t.Helper()
	s.await("quorate ctl health", "cluster is healthy")
	var reply struct{ Header struct{ Revision int64 } }
	Must(s.t, json.Unmarshal([]byte(s.succeeds("quorate ctl put web/key "+value+" -w json")), &reply))
	s.await("quorate ctl backup status", "Everything is uploaded")
	return reply.Header.Revision
}

// has wants three voters with this value, the users, and a backup with its retention.
func (s site) has(value string) {
	s.t.Helper()
	s.await("quorate ctl member list | grep -c 'started.*false'", "3")
	s.await("quorate ctl get web/key --print-value-only", value)
	s.await("quorate ctl auth status", "Authentication Status: true")
	s.await("quorate ctl backup status", "everything for 99h")
}

// findFenceID sets the variable id to what a refusal prints.
func (s site) findFenceID() {
	s.succeeds("id=$(ssh 10.0.0.1 quorate recover --to=$then 2>&1 | sed -n 's/.*--fence=\\([0-9a-f]*\\).*/\\1/p')")
}

// Each section of disaster-recovery.md runs as typed, after its disaster.
func TestDisasters(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	section := func(heading string) { s.followSection("disaster-recovery.md", heading) }

	s.write("first")
	if said := s.run("ssh 10.0.0.1 quorate recover --yes; echo $?"); !strings.Contains(said, "needs no recovery") ||
		!strings.HasSuffix(said, "Nothing was changed\n1\n\n") {
		t.Errorf("while a quorum serves: %q", said)
	}

	s.loseDisks("3")
	section("One disk is lost")
	s.has("first")

	s.loseDisks("2 3")
	client := "--initial-cluster=m1=https://10.0.0.1:2380 --peer-trusted-ca-file=prod/peer-ca.crt --peer-cert-file=prod/web/client.crt " +
		"--peer-key-file=prod/web/client.key --initial-cluster-token=$(sed -n 's/^initial-cluster-token: //p' prod/m1/quorate.yaml | tr -d '\"')"
	if said := s.run("quorate recover --yes --lost=m2,m3 " + client); !strings.Contains(said, "no member answers") {
		t.Errorf("with a client's certificate: %s", said)
	}
	section("Most disks are lost")
	s.has("first")

	s.write("second")
	s.stop("2 3")
	s.await("ssh 10.0.0.1 quorate recover --yes", "add --lost=m2,m3")
	section("Most machines are lost")
	s.has("second")

	// The backup lacks the last write, and the lock of a session that it knows.
	s.succeeds("quorate ctl lease revoke 7061757365 2> /dev/null; true")
	s.write("third")
	s.succeeds("etcdctl watch --prefix web/ > watch.out 2>&1 &")
	s.succeeds("(quorate ctl lock --ttl=9 kept sleep 600; echo holder ended) > kept.out 2>&1 &")
	s.await("quorate ctl get --prefix kept/ --keys-only", "kept/")
	lease := strings.Fields(s.succeeds("quorate ctl lease grant 600"))[1]
	s.write("fourth")
	s.succeeds("chmod 0 /mnt/backup; quorate ctl put lost/lock held --lease=" + lease)
	var last struct{ Header struct{ Revision int64 } }
	Must(t, json.Unmarshal([]byte(s.succeeds("quorate ctl put web/key lost -w json")), &last))
	s.await("cat watch.out", "lost")
	s.loseDisks("1 2 3")
	s.succeeds("chmod 700 /mnt/backup")

	section("All disks are lost")
	s.succeeds("quorate ctl put instance up --lease=$(quorate ctl lease grant 60 | cut -d' ' -f2)")
	s.await("ETCDCTL_CERT=prod/web/client.crt ETCDCTL_KEY=prod/web/client.key quorate ctl lease revoke 7061757365", "permission denied")
	if said := s.run("timeout 3 etcdctl lock lost echo taken"); strings.Contains(said, "taken") {
		t.Error("a lock is granted while its holder may not have noticed")
	}
	s.has("fourth")
	s.await("cat watch.out", "compacted")
	s.await("cat kept.out", "holder ended")
	s.await("quorate ctl lease keep-alive --once "+lease, "not found")
	s.succeeds("quorate ctl lease revoke 7061757365 && quorate ctl lock kept true")
	before := s.write("fifth")
	if before <= last.Header.Revision {
		t.Errorf("revision %d follows %d", before, last.Header.Revision)
	}

	s.write("mistake")
	s.succeeds(fmt.Sprint("then=", before))
	s.findFenceID()
	section("The data is wrong")
	s.has("fifth")
	s.findFenceID()
	section("Undo a recovery or a fence")
	s.has("mistake")

	s.write("copied")
	s.succeeds("add_machines machines 4 5 6")
	section("Drills and staging")
	s.await("(. staging/env; quorate ctl get web/key --print-value-only)", "copied")
	s.stop("4 5 6")
	s.succeeds("for n in 4 5 6; do ssh 10.0.0.$n systemctl disable quorate; done")

	s.write("sixth")
	s.loseDisks("1 2 3")
	s.succeeds("quorate init new m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --backup-to=/mnt/backup --backup-key=prod/backup.key && . new/env")
	s.succeeds("rm $MACHINES/10.0.0.[123]/etc/quorate/*")
	section("The site is lost")
	s.has("sixth")
	s.write("seventh")
	s.await("quorate backup verify /mnt/backup --key-file=prod/backup.key", "The backup is whole")
	s.survivesReboot("m1 m2 m3")
}
