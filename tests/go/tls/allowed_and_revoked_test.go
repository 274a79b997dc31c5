package tls

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	. "quorate/tests/harness"
)

// pageAt asks for a page that every listener for HTTP has.
func pageAt(url string, config *tls.Config) error {
	client := &http.Client{Timeout: CallLimit, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	reply, err := client.Get(url + "/version")
	if err != nil {
		return err
	}
	reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		return Wanted("%s", reply.Status)
	}
	return nil
}

// Of the certificates that a client may have, only those for a host that is allowed are good.
func TestClientsOfAllowedHosts(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		of := func(hosts ...string) *tls.Config { return authority.Trusting(authority.Issue("a.test", For(hosts...))) }
		s := server(t, binary, authority, "--client-cert-auth", "--trusted-ca-file", authority.File, "--client-cert-allowed-hostname", "a.test,b.test")
		s.TLS = of("a.test")
		s.Start("", "new")
		s.AwaitReady()
		for name, config := range map[string]*tls.Config{"the second": of("x.test", "b.test"), "any of a domain": of("*.test")} {
			if _, err := letIn(s, config); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		for name, config := range map[string]*tls.Config{"another": of("c.test"), "a name alone": of(), "an address": of("127.0.0.1")} {
			if err := refusal(s, config); err == nil || !strings.Contains(err.Error(), "remote error: tls: bad certificate") {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

// A revoked certificate is refused on every port for clients, also where gRPC and pages have one each (GHSA-3wh4-j44w-pg92).
func TestARevokedCertificateIsRefusedOnEveryClientPort(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		good, revoked := authority.Issue("good", nil), authority.Issue("revoked", nil)
		s := NewServer(t, binary, "m0")
		s.PagesURL = "https://" + Address(t)
		own := authority.Issue("server", For(s.Endpoint(), strings.TrimPrefix(s.PagesURL, "https://")))
		s.Secure(authority.Trusting(good), "--cert-file", own.CertFile, "--key-file", own.KeyFile, "--client-cert-auth",
			"--trusted-ca-file", authority.File, "--client-crl-file", authority.Revoke("list.crl", revoked), "--listen-client-http-urls", s.PagesURL)
		s.Start("", "new")
		s.AwaitReady()
		call := func(config *tls.Config) error {
			conn, err := grpc.NewClient(s.Endpoint(), grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithDisableRetry())
			if err != nil {
				return err
			}
			defer conn.Close()
			_, err = pb.NewKVClient(conn).Range(within(t), &pb.RangeRequest{Key: []byte("a")})
			return err
		}
		if err := call(authority.Trusting(good)); err != nil {
			t.Errorf("a call with a good certificate: %v", err)
		}
		if err := call(authority.Trusting(revoked)); err == nil || !strings.HasPrefix(RenderError(err), "Unavailable") {
			t.Errorf("a call with a revoked certificate: %v", err)
		}
		if err := pageAt(s.PagesURL, authority.Trusting(revoked)); err == nil {
			t.Error("a page for a revoked certificate")
		}
	})
}

// Whoever comes to the port for members with a revoked certificate is turned away, and the log says why.
func TestARevokedMember(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		good, revoked := authority.Issue("good", nil), authority.Issue("revoked", func(c *x509.Certificate) { c.Subject.CommonName = "m1" })
		s := NewServer(t, binary, "m0")
		own := authority.Issue("m0", For(strings.TrimPrefix(s.PeerURL, "http://")))
		s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-client-cert-auth",
			"--peer-trusted-ca-file", authority.File, "--peer-crl-file", authority.Revoke("list.crl", revoked))
		s.Start("", "new")
		s.AwaitReady()
		if err := pageAt(s.PeerURL, authority.Trusting(good)); err != nil {
			t.Errorf("a good certificate: %v", err)
		}
		if err := pageAt(s.PeerURL, authority.Trusting(revoked)); err == nil {
			t.Error("a revoked certificate is let in")
		}
		Eventually(t, ReadyLimit, "the log's line", func() error {
			for line := range strings.Lines(s.LogText()) {
				if strings.Contains(line, "rejected connection on peer endpoint") &&
					strings.Contains(line, fmt.Sprintf("certificate serial %x revoked", revoked.Serial.Bytes())) {
					return nil
				}
			}
			return Wanted("a refusal")
		})
	})
}

func TestARevocationEndsOpenConnections(t *testing.T) {
	t.Parallel()
	authority := NewAuthority(t, "authority")
	good, leaked := authority.Issue("good", nil), authority.Issue("leaked", nil)
	s := server(t, Programs(t).Server, authority, "--trusted-ca-file", authority.File, "--client-crl-file", authority.Revoke("list.crl"))
	s.TLS = authority.Trusting(good)
	s.Start("", "new")
	s.AwaitReady()

	// Each client has one connection, and cannot open another unnoticed.
	asker := func(certificate Certificate) func() error {
		conn, err := tls.Dial("tcp", s.Endpoint(), authority.Trusting(certificate))
		Must(t, err)
		t.Cleanup(func() { conn.Close() })
		replies := bufio.NewReader(conn)
		return func() error {
			fmt.Fprint(conn, "HEAD /metrics HTTP/1.1\r\nHost: member\r\n\r\n")
			_, err := http.ReadResponse(replies, &http.Request{Method: "HEAD"})
			return err
		}
	}
	askGood, askLeaked := asker(good), asker(leaked)
	Must(t, askLeaked())
	authority.Revoke("list.crl", leaked)
	Eventually(t, ReadyLimit, "the end of the connection", func() error {
		if askLeaked() == nil {
			return Wanted("it is still served")
		}
		return nil
	})
	Must(t, askGood())
}

func TestARevokedMemberGetsNoFurtherData(t *testing.T) {
	t.Parallel()
	authority := NewAuthority(t, "authority")
	list, certificates := authority.Revoke("list.crl"), map[*Server]Certificate{}
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		own := authority.Issue(s.Name, For(strings.TrimPrefix(s.PeerURL, "http://"), "127.0.0.1"))
		certificates[s] = own
		s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File,
			"--peer-crl-file", list)
	})
	leader, revoked := c.Leader(), c.Followers()[0]
	authority.Revoke("list.crl", certificates[revoked])
	Eventually(t, ReadyLimit, "the isolation", func() error {
		if status, err := revoked.Status(); err == nil && status.Leader != 0 {
			return Wanted("it still hears a leader")
		}
		return nil
	})
	_, err := Client(t, leader).Put(t.Context(), "later", "secret")
	Must(t, err)
}
