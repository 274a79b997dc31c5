package tls

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func TestFilesAreReadAgain(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		good := authority.Issue("good", nil)
		list := authority.Revoke("list.crl")
		s := server(t, binary, authority, "--client-cert-auth", "--trusted-ca-file", authority.File, "--client-crl-file", list)
		s.TLS = authority.Trusting(good)
		s.Start("", "new")
		s.AwaitReady()
		first := authority.Issue("server", For(s.Endpoint())) // in the same place
		serial := func() (shown string) {
			conn, err := tls.Dial("tcp", s.Endpoint(), s.TLS)
			if err != nil {
				return err.Error()
			}
			defer conn.Close()
			return conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
		}
		Eventually(t, ReadyLimit, "the new certificate", func() error {
			if shown := serial(); shown != first.Serial.String() {
				return Wanted("%s, not %s", shown, first.Serial)
			}
			return nil
		})
		authority.Revoke("list.crl", good)
		Eventually(t, ReadyLimit, "the revocation", func() error {
			if _, err := letIn(s, s.TLS); err == nil {
				return Wanted("still let in")
			}
			return nil
		})
	})
}

// Each file is read again by itself, so a renewal that went wrong lets no revoked client in.
func TestABrokenFileHoldsBackNoRevocation(t *testing.T) {
	for _, broken := range []string{"certificate", "key", "authority"} {
		t.Run(broken, func(t *testing.T) {
			authority := NewAuthority(t, "authority")
			good, revoked := authority.Trusting(authority.Issue("good", nil)), authority.Issue("revoked", nil)
			s := NewServer(t, Programs(t).Server, "m0")
			own := authority.Issue("server", For(s.Endpoint()))
			s.Secure(authority.Trusting(revoked), "--cert-file", own.CertFile, "--key-file", own.KeyFile, "--client-cert-auth",
				"--trusted-ca-file", authority.File, "--client-crl-file", authority.Revoke("list.crl"))
			s.Start("", "new")
			s.AwaitReady()

			files := map[string]string{"certificate": own.CertFile, "key": own.KeyFile, "authority": authority.File}
			Must(t, os.WriteFile(files[broken], []byte("half a file"), 0o600))
			authority.Revoke("list.crl", revoked)
			Eventually(t, ReadyLimit, "the revocation", func() error {
				if _, err := letIn(s, s.TLS); err == nil {
					return Wanted("still let in")
				}
				return nil
			})
			if _, err := letIn(s, good); err != nil {
				t.Errorf("another client: %v", err)
			}
		})
	}
}

// A certificate that is replaced by an expired one is in use, and both the log and a metric tell of it before a client does.
func TestAnExpiredCertificateIsTold(t *testing.T) {
	authority := NewAuthority(t, "authority")
	pages := Address(t)
	s := server(t, Programs(t).Server, authority, "--listen-metrics-urls=http://"+pages)
	s.Start("", "new")
	s.AwaitReady()
	end := func() float64 {
		_, text := Page(t, "http://"+pages+"/metrics")
		_, line, _ := strings.Cut(text, "quorate_certificate_not_after_seconds{shown_to=\"client\"} ")
		var end float64
		if _, err := fmt.Sscan(line, &end); err != nil {
			t.Fatal(err)
		}
		return end
	}
	if first := end(); first < float64(time.Now().Unix()) {
		t.Errorf("a good certificate ends at %v", first)
	}
	past := time.Now().Add(-time.Hour)
	authority.Issue("server", func(c *x509.Certificate) { c.NotAfter = past }) // in the same place
	Eventually(t, ReadyLimit, "the end of the expired one", func() error {
		if shown := end(); shown != float64(past.Unix()) {
			return Wanted("%d, not %v", past.Unix(), shown)
		}
		return nil
	})
	if !s.Logs("not valid now") {
		t.Error("the log does not tell of it")
	}
}
