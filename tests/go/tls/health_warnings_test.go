package tls

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// m2 runs the last release, which must read the generated file, and must cause no warning of its own.
func TestHealthWarnsAndSucceeds(t *testing.T) {
	onlyOnQuorate(t)
	// Any two members may found the cluster, and one of them must hold its feature level down.
	programs := []string{Programs(t).Server, LastRelease(t), LastRelease(t)}
	hosts, backup := []string{hostOf(Address(t)), hostOf(Address(t)), hostOf(Address(t))}, t.TempDir()
	d := newDirectory(t, "m0="+hosts[0], "m1="+hosts[1], "m2="+hosts[2], "--config-dir=.", "--data-dir=data", "--backup-to="+backup)
	d.shell("echo 'bcrypt-cost: 4' >> cluster.yaml; echo 'max-txn-ops: 200' >> m1/member.yaml; echo 'quota-backend-bytes: 9000000' >> m2/member.yaml")
	d.shell("echo 'auto-compaction-retention: 60m' >> m1/member.yaml")
	mustRun(t, "init", d.path)
	mustRun(t, "cert", "renew", d.path, "m2", "--days=2")
	mustRun(t, "cert", "user", d.path, "web", "--days=3")

	var urls []string
	for number, name := range []string{"m0", "m1", "m2"} {
		Beside(t, "env", "--chdir", filepath.Join(d.path, name), "bash", "-c", `exec -a etcd "$0" --config-file=quorate.yaml`, programs[number])
		urls = append(urls, "https://"+hosts[number]+":2379")
	}
	as := func(user string, words ...string) []string {
		own := filepath.Join(d.path, user)
		return append([]string{"ctl", "--endpoints", strings.Join(urls, ","), "--cacert", own + "/ca.crt", "--cert", own + "/client.crt",
			"--key", own + "/client.key"}, words...)
	}
	// The leader must start the backup, although the others run the last release.
	Eventually(t, ReadyLimit, "m0 as the leader", func() error {
		if said, err := quorate(t, as("root", "move-leader", "m0")...); err != nil {
			return Wanted("%s", said)
		}
		return nil
	})
	Eventually(t, 2*ReadyLimit, "a healthy cluster with a backup", func() error {
		said, err := quorate(t, as("root", "health")...)
		if status, _ := quorate(t, as("root", "backup", "status")...); err != nil || !strings.Contains(status, "Everything is uploaded") {
			return Wanted("%s\n%s", said, status)
		}
		return nil
	})
	mustRun(t, as("root", "auth", "apply", d.path+"/users.json")...)
	mustRun(t, as("root", "user", "add", "web", "--no-password")...)
	mustRun(t, as("root", "backup", "stop")...)

	forAll := []string{"cluster is healthy", "9000000 at " + urls[2], "Warning for " + urls[2] + ": the certificate of the peer port expires"}
	forRoot := []string{"max-txn-ops: 128 at " + urls[0], "; 200 at " + urls[1], "the backup to " + backup + " is stopped"}
	said := mustRun(t, as("root", "health")...)
	wantText(t, said, slices.Concat(forAll, forRoot), []string{"client.crt"})
	if count := strings.Count(said, "differ"); count != 2 {
		t.Errorf("%d settings differ: %s", count, said)
	}
	wantText(t, mustRun(t, as("web", "health")...), append(forAll, "web/client.crt expires"), forRoot)

	password, err := os.ReadFile(d.path + "/root/password")
	Must(t, err)
	wantText(t, mustRun(t, as("web", "health", "--user=root:"+strings.TrimSpace(string(password)))...), forRoot, nil)
}
