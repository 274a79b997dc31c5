package tls

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// Envoy offers only this version and these curves by default, and then refuses a certificate on another curve.
func TestGeneratedCertificatesSuitAClientWithFewCurves(t *testing.T) {
	onlyOnQuorate(t)
	prod := filepath.Join(t.TempDir(), "prod")
	mustRun(t, "init", prod, "m1=10.0.0.1")

	for _, flags := range [][]string{{"--auto-tls"}, {"--cert-file", prod + "/m1/server.crt", "--key-file", prod + "/m1/server.key"}} {
		s := NewServer(t, Programs(t).Server, "m0")
		s.Secure(&tls.Config{InsecureSkipVerify: true}, flags...)
		s.Start("", "new")
		s.AwaitReady()

		client := exec.Command("openssl", "s_client", "-connect", s.Endpoint(), "-brief", "-tls1_2", "-groups", "X25519:P-256")
		if said, err := client.CombinedOutput(); err != nil {
			t.Errorf("%v: %v: %s", flags, err, said)
		}
	}
}

func TestSelfMadeCertificates(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		s := NewServer(t, binary, "m0")
		s.Secure(&tls.Config{InsecureSkipVerify: true}, "--auto-tls", "--self-signed-cert-validity", "2")
		s.SecurePeers("--peer-auto-tls")
		s.Start("", "new")
		s.AwaitReady()
		file := filepath.Join(s.DataDir, "fixtures", "client", "cert.pem")
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode(text)
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		if lasts := certificate.NotAfter.Sub(certificate.NotBefore).Round(time.Hour); lasts != 2*365*24*time.Hour {
			t.Errorf("valid for %s", lasts)
		}
		if certificate.Subject.String() != "O=etcd" {
			t.Error(certificate.Subject)
		}
		if _, err := os.Stat(filepath.Join(s.DataDir, "fixtures", "peer", "key.pem")); err != nil {
			t.Error(err)
		}
		trusting := &tls.Config{RootCAs: x509.NewCertPool()}
		trusting.RootCAs.AddCert(certificate)
		if _, err := letIn(s, trusting); err != nil {
			t.Error(err)
		}
		s.CloseConn()
		s.Kill()
		s.Start("", "new")
		s.AwaitReady()
		if again, err := os.ReadFile(file); err != nil || string(again) != string(text) {
			t.Errorf("another certificate after the restart: %v", err)
		}
	})
}

func TestMembersWithSelfMadeCertificates(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		c := StartClusterOf(t, binary, 3, func(s *Server) { s.SecurePeers("--peer-auto-tls") })
		for _, s := range c.Members {
			if _, err := Client(t, s).Put(within(t), "key", s.Name); err != nil {
				t.Errorf("through %s: %v", s.Name, err)
			}
		}
	})
}

func TestOurEtcdctlReachesEtcdsSelfMadeCertificate(t *testing.T) {
	s := NewServer(t, Programs(t).Peer, "m0")
	s.Secure(&tls.Config{InsecureSkipVerify: true}, "--auto-tls")
	s.Start("", "new")
	s.AwaitReady()
	command := exec.Command(Programs(t).Control, "--endpoints", s.ClientURL, "--cacert", s.DataDir+"/fixtures/client/cert.pem", "put", "a", "b")
	if said, err := command.CombinedOutput(); err != nil {
		t.Errorf("%s", said)
	}
}
