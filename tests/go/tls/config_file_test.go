package tls

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// A server that has its settings from a file lets in the clients and members that a server with the same settings as flags
// lets in. `allowed-cn` for clients has no flag.
func TestSecurityInAConfigurationFile(t *testing.T) {
	for name, setting := range map[string]struct {
		keys           string
		allowed, other []string
	}{
		// The port for members also asks that a certificate leads to the address that it comes from.
		"names":      {"allowed-cn: [good, better]", []string{"127.0.0.1"}, []string{"127.0.0.1"}},
		"hosts":      {"allowed-hostname: [good.test, better.test]", []string{"better.test", "127.0.0.1"}, []string{"other.test", "127.0.0.1"}},
		"everywhere": {"skip-client-san-verification: true", []string{"10.9.8.7"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			OnBoth(t, func(t *testing.T, binary string) {
				authority := NewAuthority(t, "authority")
				s := fromFile(t, binary, authority, setting.keys)
				s.TLS = authority.Trusting(authority.Issue("client", func(c *x509.Certificate) {
					c.Subject.CommonName, c.DNSNames = "good", []string{"good.test"}
				}))
				s.Start("", "new")
				s.AwaitReady()
				for port, ask := range map[string]func(*tls.Config) error{
					"clients": func(config *tls.Config) error { _, err := letIn(s, config); return err },
					"members": func(config *tls.Config) error { return pageAt(s.PeerURL, config) },
				} {
					if err := ask(authority.Trusting(authority.Issue("better", For(setting.allowed...)))); err != nil {
						t.Errorf("%s: an allowed certificate: %v", port, err)
					}
					if setting.other != nil && ask(authority.Trusting(authority.Issue("other", For(setting.other...)))) == nil {
						t.Errorf("%s: another certificate of the authority is let in", port)
					}
					if ask(authority.Trusting()) == nil {
						t.Errorf("%s: a client without a certificate is let in", port)
					}
				}
			})
		})
	}
}

// fromFile prepares a member whose settings, with TLS on both ports, stand in a file.
func fromFile(t *testing.T, binary string, authority *Authority, keys string) *Server {
	s := NewServer(t, binary, "m0")
	s.SecurePeers()
	own := authority.Issue("good", For("good.test", s.Endpoint(), strings.TrimPrefix(s.PeerURL, "https://")))
	s.Secure(nil)
	section := fmt.Sprintf("{cert-file: %q, key-file: %q, client-cert-auth: true, trusted-ca-file: %q, %s}", own.CertFile, own.KeyFile, authority.File, keys)
	text := fmt.Sprintf("name: m0\ndata-dir: %q\nlisten-client-urls: %q\nadvertise-client-urls: %[2]q\nlisten-peer-urls: %[3]q\n"+
		"initial-advertise-peer-urls: %[3]q\ninitial-cluster: %[4]q\nclient-transport-security: %[5]s\npeer-transport-security: %[5]s\n",
		s.DataDir, s.ClientURL, s.PeerURL, "m0="+s.PeerURL, section)
	path := filepath.Join(t.TempDir(), "settings.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s.AddFlags("--config-file", path)
	return s
}

// A misspelt key in a section about security would leave a door open, so that a server does not start with it. Real etcd does.
func TestAnUnknownKeyOfSecurityEndsTheStart(t *testing.T) {
	authority := NewAuthority(t, "authority")
	s := fromFile(t, Programs(t).Server, authority, "allowed-hostnme: [good.test]")
	s.Start("", "new")
	if code := s.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(s.LogText(), "transport-security.allowed-hostnme: unknown key") {
		t.Errorf("exit code %d", code)
	}
}
