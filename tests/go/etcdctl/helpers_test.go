package etcdctl

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// authority signs certificates.
type authority struct {
	t           *testing.T
	dir         string
	key         *ecdsa.PrivateKey
	certificate *x509.Certificate
	serial      int64
}

func (a *authority) path(name string) string { return filepath.Join(a.dir, name+".pem") }

// sign writes NAME.pem and NAME-key.pem; the first certificate signs itself and all others.
func (a *authority) sign(name string, template *x509.Certificate) {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	Must(a.t, err)
	a.serial++
	template.SerialNumber = big.NewInt(a.serial)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	parent, signer := a.certificate, a.key
	if parent == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	Must(a.t, err)
	if a.certificate == nil {
		a.certificate, err = x509.ParseCertificate(der)
		Must(a.t, err)
		a.key = key
	}
	der2, err := x509.MarshalPKCS8PrivateKey(key)
	Must(a.t, err)
	Must(a.t, os.WriteFile(a.path(name), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	Must(a.t, os.WriteFile(a.path(name+"-key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der2}), 0o600))
}

func (a *authority) signServer(name, address string) {
	host, _, err := net.SplitHostPort(address)
	Must(a.t, err)
	a.sign(name, &x509.Certificate{Subject: pkix.Name{CommonName: name}, IPAddresses: []net.IP{net.ParseIP(host)}, DNSNames: []string{"localhost"},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}})
}

func (a *authority) signClient(name string) {
	a.sign(name, &x509.Certificate{Subject: pkix.Name{CommonName: name}, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
}

func newAuthority(t *testing.T, name string) *authority {
	a := &authority{t: t, dir: t.TempDir()}
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature}
	a.sign("ca", template)
	return a
}

// protected starts a member of real etcd that speaks TLS.
func protected(t *testing.T, a *authority, flags ...string) *Server {
	t.Helper()
	server := NewServer(t, Programs(t).Peer, "m0", append(flags, "--cert-file", a.path("server"), "--key-file", a.path("server-key"))...)
	server.ClientURL = strings.Replace(server.ClientURL, "http://", "https://", 1)
	a.signServer("server", strings.TrimPrefix(server.ClientURL, "https://"))
	a.signClient("root")
	server.Start("", "new")
	Eventually(t, ReadyLimit, "the member with TLS", func() error {
		health := exec.Command(Programs(t).PeerControl, "--endpoints", server.ClientURL, "--cacert", a.path("ca"), "--cert", a.path("root"), "--key", a.path("root-key"), "endpoint", "health")
		if text, err := health.CombinedOutput(); err != nil {
			return Wanted("%v: %s", err, text)
		}
		return nil
	})
	return server
}

func second[Reply any](_ Reply, err error) error { return err }

// started runs a client that does not end by itself, and ends it with the test.
func started(t *testing.T, binary string, arguments ...string) (shown, said *Log, typed func(text string)) {
	t.Helper()
	process := exec.Command(binary, arguments...)
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	shown, said = &Log{}, &Log{}
	process.Stdout, process.Stderr = shown, said
	input, err := process.StdinPipe()
	Must(t, err)
	Must(t, process.Start())
	t.Cleanup(func() { process.Process.Kill(); process.Wait() })
	return shown, said, func(text string) { fmt.Fprint(input, text) }
}

// holds waits until a log has a text so many times.
func holds(t *testing.T, log *Log, text string, times int) {
	t.Helper()
	Eventually(t, ReadyLimit, text, func() error {
		if strings.Count(log.Text(), text) < times {
			return Wanted("%q %d times, have %q", text, times, log.Text())
		}
		return nil
	})
}
