package tls

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// directory is a directory of `quorate init`.
type directory struct {
	t    *testing.T
	path string
}

func newDirectory(t *testing.T, words ...string) directory {
	d := directory{t, filepath.Join(t.TempDir(), "prod")}
	mustRun(t, append([]string{"init", d.path}, words...)...)
	return d
}

// shell runs commands in the directory, and returns what they print.
func (d directory) shell(commands string) string {
	d.t.Helper()
	command := exec.Command("bash", "-ec", commands)
	command.Dir = d.path
	said, err := command.CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v: %s", commands, err, said)
	}
	return string(said)
}

// state names every file with its inode, which changes whenever the file is written.
func (d directory) state() string { return d.shell("find . -printf '%p %i %s\\n' | sort") }

// settings returns the lines of a member's file without comments, in the order of the alphabet.
func (d directory) settings(name string) string {
	return d.shell("grep -v '^#\\|^$' " + name + "/quorate.yaml | sort")
}

func wantText(t *testing.T, text string, present, absent []string) {
	t.Helper()
	for _, part := range slices.Concat(present, absent) {
		if strings.Contains(text, part) != slices.Contains(present, part) {
			t.Errorf("want %q, and not %q, in:\n%s", present, absent, text)
			return
		}
	}
}

func TestEachStepOnADirectoryCanBeRepeated(t *testing.T) {
	onlyOnQuorate(t)
	d := newDirectory(t, "m1=10.0.0.1", "m2=10.0.0.2")
	for _, line := range []string{
		"init DIR m1=10.0.0.1 m2=10.0.0.2",
		"init DIR --backup-to=s3://bucket/prod",
		"cert member DIR a=10.0.0.3 --role=replica --priority=-3",
		"cert member DIR m1 --priority=2",
		"cert member DIR m4=10.0.0.4",
		"cert user DIR web",
	} {
		words := strings.Fields(strings.Replace(line, "DIR", d.path, 1))
		mustRun(t, words...)
		before := d.state()
		if mustRun(t, words...); d.state() != before {
			t.Errorf("%s changes files when it is repeated", line)
		}
	}

	wantText(t, d.settings("a"), []string{"quorate-replica: true", "priority: -3"}, nil)
	wantText(t, d.settings("m1"), []string{"priority: 2", "m4=https://10.0.0.4:2380"}, []string{"quorate-replica"})
	wantText(t, d.settings("m4"), []string{"s3://bucket/prod", "/etc/quorate/backup.key"}, []string{"quorate-replica", "priority"})
	d.shell("cmp backup.key m4/backup.key")

	if said, err := quorate(t, "init", d.path, "--backup-to=/b", "--backup-key="+d.path+"/root/password"); err == nil {
		t.Errorf("the key of the backup is replaced: %s", said)
	}
}

func TestADirectoryFollowsTheOperatorsChoices(t *testing.T) {
	onlyOnQuorate(t)
	prod := newDirectory(t, "m1=10.0.0.1", "--backup-to=/b")
	d := newDirectory(t, "m1=10.0.0.4", "--config-dir=/etc/kv", "--backup-key="+prod.path+"/backup.key")
	wantText(t, d.settings("m1"), []string{"quorate-backup-key-file: /etc/kv/backup.key"}, []string{"quorate-backup-to"})
	d.shell("cmp m1/backup.key " + prod.path + "/backup.key")

	d.shell("mv cluster.yaml ../linked.yaml; ln -s ../linked.yaml cluster.yaml")
	mustRun(t, "cert", "member", d.path, "m2=10.0.0.5")
	d.shell("test -L cluster.yaml; grep m2= ../linked.yaml")

	mustRun(t, "cert", "renew", d.path, "m1=kv.example.com")
	wantText(t, mustRun(t, "cert", "list", d.path), []string{"m1 at kv.example.com, 10.0.0.4\n", "m2 at 10.0.0.5\n"}, nil)
}

// Keys of existing CAs come in three forms, and an intermediate CA's certificates must be valid for those who trust only its root.
func TestAnExistingCASigns(t *testing.T) {
	onlyOnQuorate(t)
	for _, key := range []string{"genrsa -traditional", "genrsa", "ecparam -genkey -name secp384r1", "genpkey -algorithm ed25519"} {
		own := directory{t, t.TempDir()}
		own.shell(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout root.key -out root.crt -subj /CN=root
			openssl ` + key + ` > ca.key
			openssl req -x509 -key ca.key -CA root.crt -CAkey root.key -subj '/C=DE/O=Example/CN=issuing' | cat - root.crt > ca.crt`)
		flags := []string{"--ca-cert=" + own.path + "/ca.crt", "--ca-key=" + own.path + "/ca.key"}
		d := newDirectory(t, append(flags, "m1=10.0.0.1")...)
		mustRun(t, "cert", "renew", d.path)
		d.shell("openssl verify -CAfile " + own.path + "/root.crt -untrusted m1/server.crt m1/server.crt")
		d.shell("! openssl verify -CAfile " + own.path + "/ca.crt m1/peer.crt && test $(grep -c BEGIN m1/ca.crt) = 1")

		if said, err := quorate(t, "init", d.path, "--ca-cert="+own.path+"/root.crt", "--ca-key="+own.path+"/root.key"); err == nil {
			t.Errorf("another CA is accepted: %s", said)
		}
	}
}

func TestAnExistingCASignsForThePeerPort(t *testing.T) {
	onlyOnQuorate(t)
	own := directory{t, t.TempDir()}
	own.shell("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt -subj /CN=members")
	d := newDirectory(t, "--peer-ca-cert="+own.path+"/ca.crt", "--peer-ca-key="+own.path+"/ca.key", "m1=10.0.0.1")
	d.shell("openssl verify -CAfile " + own.path + "/ca.crt m1/peer.crt && cmp m1/peer-ca.crt " + own.path + "/ca.crt")
	d.shell("! openssl verify -CAfile " + own.path + "/ca.crt m1/server.crt")
}

// refuses wants that `quorate init` fails with this reason, and changes no file.
func (d directory) refuses(reason string) {
	d.t.Helper()
	state := d.state()
	if said, err := quorate(d.t, "init", d.path); err == nil || !strings.Contains(said, reason) || d.state() != state {
		d.t.Errorf("want %q and no change: %v: %s", reason, err, said)
	}
}

func TestAnEditOfAGeneratedFileIsNotOverwritten(t *testing.T) {
	onlyOnQuorate(t)
	d := newDirectory(t, "m1=10.0.0.1", "m2=10.0.0.2")
	d.shell("echo 'quota-backend-bytes: 7' >> m2/quorate.yaml")
	d.refuses("m2/quorate.yaml was edited, and differs in quota-backend-bytes from")

	d.shell("echo '<<: {quota-backend-bytes: 7}' >> cluster.yaml")
	mustRun(t, "init", d.path)
	wantText(t, d.settings("m1"), []string{"quota-backend-bytes: 7"}, []string{"<<"})

	// Release 0.4.0 wrote only the members' complete files.
	d.shell("rm m1/member.yaml")
	d.refuses("m1/member.yaml is missing")
	d.shell("rm cluster.yaml m2/member.yaml; sed -i 1d m?/quorate.yaml")
	d.refuses("run `quorate init` of release 0.7.0")
}

func TestTheEndpointsChangeOnlyWithTheMembers(t *testing.T) {
	onlyOnQuorate(t)
	d := newDirectory(t, "m1=10.0.0.1", "m2=10.0.0.2", "m3=10.0.0.3")
	d.shell("sed -i s/10.0.0.1/balancer/ env; echo 'snapshot-count: 7' >> cluster.yaml")
	mustRun(t, "init", d.path)
	d.shell("grep balancer env; rm -r m2")

	wantText(t, mustRun(t, "init", d.path), []string{"m2=https://10.0.0.2:2380 was removed"}, nil)
	wantText(t, d.shell("cat env m3/quorate.yaml"), []string{"'https://10.0.0.1:2379,https://10.0.0.3:2379'"}, []string{"10.0.0.2"})

	d.shell("sed -i s/:2379/:12379/ m3/member.yaml")
	mustRun(t, "init", d.path)
	d.shell("grep 10.0.0.3:12379 env")
}
