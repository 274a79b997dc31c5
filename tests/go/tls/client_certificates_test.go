// Package tls holds the server's TLS against real etcd's: who is let in, over what, and how a start fails.
package tls

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func TestClientsAreJudgedByTheirCertificates(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority, strangers := NewAuthority(t, "authority"), NewAuthority(t, "strangers")
		revoked := authority.Issue("revoked", nil)
		list := authority.Revoke("list.crl", revoked)
		s := server(t, binary, authority, "--client-cert-auth", "--trusted-ca-file", authority.File, "--client-crl-file", list)
		good := authority.Issue("good", nil)
		s.TLS = authority.Trusting(good)
		s.Start("", "new")
		s.AwaitReady()
		client := Client(t, s)
		if _, err := client.Put(within(t), "key", "value"); err != nil {
			t.Errorf("a good certificate: %v", err)
		}
		for _, old := range []*tls.Config{{MinVersion: tls.VersionTLS12, MaxVersion: tls.VersionTLS12}, {MinVersion: tls.VersionTLS13}} {
			judge := func(name string, wanted string, shown ...Certificate) {
				t.Helper()
				config := authority.Trusting(shown...)
				config.MinVersion, config.MaxVersion = old.MinVersion, old.MaxVersion
				if len(shown) > 0 {
					// Also one that the server did not ask for.
					pair := shown[0].Pair()
					config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
				}
				var err error
				if wanted == "" {
					_, err = letIn(s, config)
				} else {
					err = refusal(s, config)
				}
				switch {
				case wanted == "" && err != nil:
					t.Errorf("%s: %v", name, err)
				case wanted != "" && (err == nil || !strings.Contains(err.Error(), wanted)):
					t.Errorf("%s: %v, wanted %q", name, err, wanted)
				}
			}
			judge("good", "", good)
			judge("for servers only", "remote error: tls: ", authority.Issue("x", func(c *x509.Certificate) {
				c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
			}))
			judge("from anywhere", "", authority.Issue("elsewhere", For("10.9.8.7:1", "nowhere.test:1")))
			judge("a stranger's", "remote error: tls: ", strangers.Issue("good", nil))
			judge("expired", "remote error: tls: expired certificate", authority.Issue("late", func(c *x509.Certificate) {
				c.NotAfter = time.Now().Add(-time.Hour)
			}))
			judge("revoked", "EOF", revoked)
			if old.MaxVersion == 0 {
				judge("none", "remote error: tls: certificate required")
			} else {
				judge("none", "remote error: tls: ")
			}
		}
		Eventually(t, ReadyLimit, "the log's lines", func() error {
			for _, wanted := range []string{
				`rejected connection on client endpoint`,
				`tls: client didn't provide a certificate`,
				`x509: certificate signed by unknown authority`,
				fmt.Sprintf(`transport: certificate serial %x revoked`, revoked.Serial.Bytes()),
			} {
				if !strings.Contains(s.LogText(), wanted) {
					return Wanted("%s", wanted)
				}
			}
			return nil
		})
	})
}

func TestEtcdctlOverTLS(t *testing.T) {
	programs := Programs(t)
	OnBoth(t, func(t *testing.T, binary string) {
		authority, strangers := NewAuthority(t, "authority"), NewAuthority(t, "strangers")
		good, bad := authority.Issue("good", nil), strangers.Issue("bad", nil)
		s := server(t, binary, authority, "--client-cert-auth", "--trusted-ca-file", authority.File)
		s.TLS = authority.Trusting(good)
		s.Start("", "new")
		s.AwaitReady()
		run := func(arguments ...string) (string, int) {
			arguments = append([]string{"--endpoints", s.ClientURL, "--command-timeout", "2s", "--dial-timeout", "1s"}, arguments...)
			command := exec.Command(programs.PeerControl, arguments...)
			out, _ := command.CombinedOutput()
			return string(out), command.ProcessState.ExitCode()
		}
		shows := func(c Certificate) []string {
			return []string{"--cacert", authority.File, "--cert", c.CertFile, "--key", c.KeyFile}
		}
		if out, code := run(append(shows(good), "put", "key", "value")...); out != "OK\n" || code != 0 {
			t.Errorf("put: %d %s", code, out)
		}
		if out, code := run(append(shows(good), "get", "key")...); out != "key\nvalue\n" || code != 0 {
			t.Errorf("get: %d %s", code, out)
		}
		for name, arguments := range map[string][]string{
			"a stranger":        append(shows(bad), "get", "key"),
			"nothing shown":     {"--cacert", authority.File, "get", "key"},
			"unknown authority": {"--cacert", strangers.File, "--cert", good.CertFile, "--key", good.KeyFile, "get", "key"},
		} {
			if out, code := run(arguments...); code == 0 || !strings.Contains(out, "context deadline exceeded") {
				t.Errorf("%s: %d %s", name, code, out)
			}
		}
	})
}

// A monitor's certificate may name no user. With auth on it sees whether the cluster is healthy, as at etcd, and no key.
func TestAMonitorNeedsNoUser(t *testing.T) {
	programs := Programs(t)
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		s := server(t, binary, authority, "--client-cert-auth", "--trusted-ca-file", authority.File, "--bcrypt-cost=4")
		root := authority.Issue("root", nil)
		s.TLS = authority.Trusting(root)
		s.Start("", "new")
		s.AwaitReady()
		check := func(shown Certificate, wantedCode int, wanted string, arguments ...string) {
			t.Helper()
			access := []string{"--endpoints", s.ClientURL, "--cacert", authority.File, "--cert", shown.CertFile, "--key", shown.KeyFile}
			command := exec.Command(programs.PeerControl, append(access, arguments...)...)
			out, _ := command.CombinedOutput()
			if code := command.ProcessState.ExitCode(); code != wantedCode || !strings.Contains(string(out), wanted) {
				t.Errorf("%s: %d %s, wanted %d and %q", strings.Join(arguments, " "), code, out, wantedCode, wanted)
			}
		}
		check(root, 0, "created", "user", "add", "root:p")
		check(root, 0, "granted", "user", "grant-role", "root", "root")
		check(root, 0, "Enabled", "auth", "enable")
		for _, monitor := range []Certificate{
			authority.Issue("monitor", nil),
			authority.Issue("nameless", func(c *x509.Certificate) { c.Subject.CommonName = "" }),
		} {
			check(monitor, 0, "is healthy", "endpoint", "health")
			check(monitor, 0, s.Endpoint(), "endpoint", "status")
			check(monitor, 0, s.Endpoint(), "member", "list")
			check(monitor, 0, "", "alarm", "list")
			check(monitor, 1, "permission denied", "get", "key")
			check(monitor, 1, "permission denied", "put", "key", "value")
		}
	})
}
