package stories

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// shellBlocks gives the `sh` blocks below a heading of a page. There is at least one.
func shellBlocks(t *testing.T, page, heading string) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(docs, page))
	Must(t, err)
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")

	blocks := strings.Split(section, "\n```sh\n")[1:]
	if len(blocks) == 0 {
		t.Fatalf("%s has no commands below %q", page, heading)
	}
	for i, block := range blocks {
		blocks[i], _, _ = strings.Cut(block, "\n```")
	}
	return blocks
}

// shellBlock gives the first of those blocks.
func shellBlock(t *testing.T, page, heading string) string {
	t.Helper()
	return shellBlocks(t, page, heading)[0]
}

// succeeds runs commands, of which the last must end with 0, and gives what they print.
func (s *shell) succeeds(commands string) string {
	s.t.Helper()
	said, isGood := strings.CutSuffix(strings.TrimSpace(s.run(commands+"\necho status $?")), "status 0")
	if !isGood {
		s.t.Fatalf("$ %s\n%s", commands, said)
	}
	return strings.TrimSpace(said)
}

// await repeats a command until it prints the wanted text.
func (s *shell) await(command, wanted string) {
	s.t.Helper()
	Eventually(s.t, answerLimit, command, func() error {
		if said := s.run(command); !strings.Contains(said, wanted) {
			return Wanted("it prints %s", said)
		}
		return nil
	})
}

// withMachines starts a shell that has the machines 10.0.0.1 to 10.0.0.3. They share /mnt.
func withMachines(t *testing.T) *shell {
	machines, err := filepath.Abs("machines.sh")
	Must(t, err)
	s := withPrograms(t, Programs(t).Control)
	s.succeeds(". " + machines + " && make_machines && mount -t tmpfs none /mnt")
	return s
}

// The cluster of install.md is set up as typed. Then its certificates are renewed and both CAs are rotated, as security.md
// says. A member restarts after each step, because only new connections check certificates.
func TestInstalledCluster(t *testing.T) {
	t.Parallel()
	s := withMachines(t)
	s.follow("install.md")

	s.succeeds(". prod/env; cp -r prod old")
	if said := s.succeeds("quorate ctl health"); strings.Contains(said, "Warning") {
		t.Errorf("the new cluster has a warning: %s", said)
	}
	if public := s.succeeds("find prod -perm /077 ! -name '*.crt'; find prod/*/ -name '*ca.key'"); public != "" {
		t.Errorf("secrets are within reach of others: %s", public)
	}

	reconnects := func() {
		s.succeeds(`ssh 10.0.0.2 "systemctl stop quorate && systemctl start quorate"`)
		s.await("quorate ctl health", "cluster is healthy")
	}
	s.succeeds(shellBlock(t, "security.md", "Renew certificates"))
	reconnects()
	for step := range strings.Lines(shellBlock(t, "security.md", "Rotate the CA")) {
		s.succeeds(strings.TrimSuffix(step, " &&\n"))
		reconnects()
	}

	// The application gets its files after each step, so it must work with those of the step before.
	for _, step := range shellBlocks(t, "security.md", "Rotate the clients' CA") {
		s.succeeds("cp -rT prod/web application")
		s.succeeds(step)
		reconnects()
		s.succeeds("ETCDCTL_CACERT=application/ca.crt ETCDCTL_CERT=application/client.crt ETCDCTL_KEY=application/client.key " +
			"quorate ctl get web/greeting")
	}

	for _, port := range []struct{ trusted, shown, url string }{
		{"ca.crt", "root/client", "https://10.0.0.1:2379/version"},
		{"peer-ca.crt", "m1/peer", "https://10.0.0.1:2380/version"},
	} {
		ask := func(directory string) string {
			shown := "$PWD/" + directory + "/" + port.shown
			// The peer port checks the address that a certificate comes from.
			return s.run("nsenter --net=/run/netns/10.0.0.1 curl -s --noproxy '*' --cacert prod/" + port.trusted +
				" --cert " + shown + ".crt --key " + shown + ".key " + port.url)
		}
		if present, old := ask("prod"), ask("old"); !strings.Contains(present, "etcdserver") || strings.Contains(old, "etcdserver") {
			t.Errorf("%s answers the new CA with %q, and the old one with %q", port.url, present, old)
		}
	}
	s.survivesReboot("m1 m2 m3")
}
