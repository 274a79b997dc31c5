package tls

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func TestTheStepsOfAReplacementKeepTheFolderWhole(t *testing.T) {
	onlyOnQuorate(t)
	pki := filepath.Join(t.TempDir(), "pki")
	Must(t, exec.Command("../../../deploy/certificates/make.sh", pki, "m1=10.0.0.1").Run())
	mustRun(t, "cert", "user", pki, "web", "--days=3")
	refuses := func(reason string, arguments ...string) {
		if said, err := quorate(t, append([]string{"cert"}, arguments...)...); err == nil || !strings.Contains(said, reason) {
			t.Errorf("%v: %v: %s", arguments, err, said)
		}
	}

	for _, whose := range []string{"members", "clients"} {
		mustRun(t, "cert", "authority", "add", pki, whose)
		mustRun(t, "cert", "authority", "renew", pki, whose)
	}
	if said := mustRun(t, "cert", "list", pki); !strings.Contains(said, " 2 days") {
		t.Errorf("a certificate has lost its date: %s", said)
	}
	refuses("could act as members", "authority", "retire", pki, "clients")
	mustRun(t, "cert", "authority", "retire", pki, "members")
	mustRun(t, "cert", "authority", "retire", pki, "clients")

	Must(t, os.Remove(pki+"/peer-ca.crt"))
	refuses("peer-ca.crt", "authority", "add", pki, "members")
}

// A forgotten renewal must cost one member, and not the quorum.
func TestTheMembersCertificatesExpireAMonthApart(t *testing.T) {
	onlyOnQuorate(t)
	prod, pki := filepath.Join(t.TempDir(), "prod"), filepath.Join(t.TempDir(), "pki")
	expect := func(folder string, days ...int) {
		t.Helper()
		list := mustRun(t, "cert", "list", folder)
		for number, valid := range days {
			// The list rounds down.
			line := regexp.MustCompile(fmt.Sprintf(` (%d|%d) days +m%d/(peer|server)\.crt`, valid-1, valid, number+1))
			if len(line.FindAllString(list, -1)) != 2 {
				t.Fatalf("m%d is not valid for %d days: %s", number+1, valid, list)
			}
		}
	}

	Must(t, exec.Command("../../../deploy/certificates/make.sh", pki, "m1=10.0.0.1", "m2=10.0.0.2").Run())
	expect(pki, 365, 395)

	mustRun(t, "init", prod, "m1=10.0.0.1", "m2=10.0.0.2", "m3=10.0.0.3")
	mustRun(t, "cert", "member", prod, "m4=10.0.0.4")
	expect(prod, 365, 395, 425, 455)
	mustRun(t, "cert", "renew", prod, "m3")
	expect(prod, 365, 395, 425, 455)
	mustRun(t, "cert", "renew", prod, "--days=90")
	expect(prod, 90, 90, 90, 90)
	if said := mustRun(t, "cert", "renew", prod); strings.Contains(said, "Warning") {
		t.Errorf("an ordinary renewal: %s", said)
	}
	expect(prod, 365, 395, 425, 455)

	Must(t, exec.Command("openssl", "x509", "-in", pki+"/ca.crt", "-key", pki+"/ca.key", "-days", "9", "-out", pki+"/ca.crt").Run())
	if said := mustRun(t, "cert", "renew", pki); !strings.Contains(said, "expire early, with their CA") {
		t.Errorf("a renewal that gains no time: %s", said)
	}
}

func TestInitAndCertOverwriteNothing(t *testing.T) {
	onlyOnQuorate(t)
	folder := filepath.Join(t.TempDir(), "prod")
	contents := func() string {
		text, err := exec.Command("sh", "-c", `find "$0" -type f | sort | xargs cat`, folder).Output()
		Must(t, err)
		return string(text)
	}
	mustRun(t, "init", folder, "m1=10.0.0.1", "m2=m2.example.com")
	mustRun(t, "cert", "user", folder, "web", "--days=3")
	before := contents()

	for line, reason := range map[string]string{
		"init FOLDER m3=10.0.0.3":              "exists",
		"init FOLDER a=10.0.0.3 b=10.0.0.3":    "the same host",
		"init FOLDER root=10.0.0.3":            "no member can be named root",
		"cert user FOLDER m1":                  "exists",
		"cert user FOLDER ../out":              "not a valid name",
		"cert user FOLDER app --days=0":        "--days",
		"cert member FOLDER m1=10.0.0.3":       "exists",
		"cert member FOLDER m3=10.0.0.1":       "the same host",
		"cert renew FOLDER m1 nobody":          "not the directory of a member",
		"cert renew FOLDER/m1":                 "ca.key is missing",
		"cert authority retire FOLDER members": "no old CA",
	} {
		said, err := quorate(t, strings.Fields(strings.Replace(line, "FOLDER", folder, 1))...)
		if err == nil || !strings.Contains(said, reason) || contents() != before {
			t.Errorf("%s: %v: %s", line, err, said)
		}
	}

	if lines := strings.Split(mustRun(t, "cert", "list", folder), "\n"); !strings.Contains(lines[1], "2 days") || !strings.Contains(lines[1], "web/client.crt") {
		t.Errorf("the list begins with %q", lines[:2])
	}
}

func TestAMemberOfCertJoinsAClusterOfInit(t *testing.T) {
	onlyOnQuorate(t)
	folder := filepath.Join(t.TempDir(), "prod")
	first, second := hostOf(Address(t)), hostOf(Address(t))
	start := func(name string) {
		Beside(t, "env", "--chdir", filepath.Join(folder, name), Programs(t).Server, "--config-file=quorate.yaml")
	}

	mustRun(t, "init", folder, "m1="+first, "--config-dir=.", "--data-dir=data")
	start("m1")
	mustRun(t, "cert", "member", folder, "m2="+second)
	start("m2")
	for _, file := range []string{"m1/quorate.yaml", "env"} {
		if text, _ := os.ReadFile(filepath.Join(folder, file)); !strings.Contains(string(text), second+":") {
			t.Errorf("%s does not name the new member", file)
		}
	}

	through := &Server{ClientURL: "https://" + second + ":2379", TLS: clientOf(t, folder+"/root")}
	Eventually(t, 2*ReadyLimit, "a write through the new member", func() error {
		client := Client(t, through)
		defer client.Close()
		_, err := client.Put(within(t), "key", "value")
		return err
	})
}
