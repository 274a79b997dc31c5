package tls

import (
	"crypto/elliptic"
	"crypto/tls"
	"crypto/x509"
	"os/exec"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// Every side signs and verifies here: the authority, members among each other, and both command lines.
func TestKeysOnP521(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthorityOn(t, "p521", elliptic.P521())
		client := authority.Issue("client", nil)
		stranger := NewAuthorityOn(t, "p521", elliptic.P521()).Issue("client", nil)
		for _, version := range []string{"TLS1.2", "TLS1.3"} {
			c := StartClusterOf(t, binary, 2, func(s *Server) {
				own := authority.Issue(s.Name+version, For(s.Endpoint(), s.PeerURL[len("http://"):], "127.0.0.1"))
				s.Secure(authority.Trusting(client), "--cert-file", own.CertFile, "--key-file", own.KeyFile,
					"--trusted-ca-file", authority.File, "--tls-max-version", version)
				s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File)
			})
			for _, control := range []string{Programs(t).PeerControl, Programs(t).Control} {
				said, err := exec.Command(control, "--endpoints", c.Members[0].ClientURL, "--cacert", authority.File,
					"--cert", client.CertFile, "--key", client.KeyFile, "put", "a", "b").CombinedOutput()
				if err != nil {
					t.Errorf("%s over %s: %s", control, version, said)
				}
			}
			stolen := tls.Certificate{Certificate: client.Pair().Certificate, PrivateKey: stranger.Pair().PrivateKey}
			for name, shown := range map[string]tls.Certificate{"a forged certificate": stranger.Pair(), "a wrong key": stolen} {
				c.Members[0].TLS = authority.Trusting()
				c.Members[0].TLS.Certificates = []tls.Certificate{shown}
				if _, err := c.Members[0].HTTP().Get(c.Members[0].ClientURL + "/version"); err == nil {
					t.Errorf("%s is accepted over %s", name, version)
				}
			}
		}
	})
}

// The proxy has no flag for the versions of TLS towards members, so it must offer both.
func TestTheProxyReachesMembersThatInsistOnTLS13(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "members")
		s, proxy := server(t, binary, authority, "--tls-min-version=TLS1.3"), NewServer(t, binary, "proxy")
		s.Start("", "new")
		s.AwaitReady()
		own := authority.Issue("", nil)
		Beside(t, binary, "grpc-proxy", "start", "--listen-addr", proxy.Endpoint(), "--advertise-client-url", proxy.Endpoint(),
			"--endpoints", s.ClientURL, "--cacert", authority.File, "--cert", own.CertFile, "--key", own.KeyFile, "--data-dir", t.TempDir())
		_, err := Client(t, proxy).Put(within(t), "a", "b")
		Must(t, err)
	})
}

// openssl signs with SHA-256 on any curve unless it is told otherwise.
func TestAuthoritiesSignWithAnyHash(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384(), elliptic.P521()} {
			authority := NewAuthorityOn(t, "any", curve)
			s := server(t, binary, authority, "--trusted-ca-file", authority.File)
			s.Start("", "new")
			for _, hash := range []x509.SignatureAlgorithm{x509.ECDSAWithSHA256, x509.ECDSAWithSHA384, x509.ECDSAWithSHA512} {
				s.TLS = authority.Trusting(authority.Issue("client", func(c *x509.Certificate) { c.SignatureAlgorithm = hash }))
				s.AwaitReady()
			}
		}
	})
}

func TestVersionsAndSuites(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		handshake := func(s *Server, version uint16, suites ...uint16) error {
			config := authority.Trusting()
			config.MinVersion, config.MaxVersion, config.CipherSuites = version, version, suites
			conn, err := tls.Dial("tcp", s.Endpoint(), config)
			if err == nil {
				conn.Close()
			}
			return err
		}
		check := func(s *Server, name, wanted string, version uint16, suites ...uint16) {
			t.Helper()
			err := handshake(s, version, suites...)
			if (wanted == "") != (err == nil) || (err != nil && !strings.HasPrefix(err.Error(), wanted)) {
				t.Errorf("%s: %v, wanted %q", name, err, wanted)
			}
		}
		const version, suite = "remote error: tls: protocol version not supported", "remote error: tls: handshake failure"
		// Only etcd has the last suite; it must not keep us from starting.
		s := server(t, binary, authority, "--cipher-suites",
			"TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_256_GCM_SHA384")
		s.Start("", "new")
		s.AwaitReady()
		check(s, "1.1", "remote error: tls: ", tls.VersionTLS11)
		check(s, "1.2 with the suite", "", tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)
		check(s, "1.2 with another", suite, tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384)
		check(s, "1.3", "", tls.VersionTLS13)
		s = server(t, binary, authority, "--tls-min-version", "TLS1.3")
		s.Start("", "new")
		s.AwaitReady()
		check(s, "1.2 where 1.3 is the oldest", version, tls.VersionTLS12)
		check(s, "1.3 where it is the oldest", "", tls.VersionTLS13)
		s = server(t, binary, authority, "--tls-max-version", "TLS1.2")
		s.Start("", "new")
		s.AwaitReady()
		check(s, "1.2 where it is the newest", "", tls.VersionTLS12)
		check(s, "1.3 where 1.2 is the newest", version, tls.VersionTLS13)
	})
}
