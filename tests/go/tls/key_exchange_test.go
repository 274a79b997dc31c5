package tls

import (
	"crypto/tls"
	"net"
	"os/exec"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// Go's default groups, which are etcd's. The first three need TLS 1.3.
var (
	hybrids = []tls.CurveID{tls.X25519MLKEM768, tls.SecP256r1MLKEM768, tls.SecP384r1MLKEM1024}
	curves  = []tls.CurveID{tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}
)

// keyExchange is what one side of a handshake allows, and the group on which both must then agree.
type keyExchange struct {
	version uint16
	allowed []tls.CurveID
	agreed  tls.CurveID
}

func keyExchanges() []keyExchange {
	cases := []keyExchange{{tls.VersionTLS13, nil, tls.X25519MLKEM768}, {tls.VersionTLS13, curves, tls.CurveP384}, {tls.VersionTLS12, nil, tls.CurveP384}}
	for _, group := range hybrids {
		cases = append(cases, keyExchange{tls.VersionTLS13, []tls.CurveID{group}, group})
	}
	for _, group := range curves {
		cases = append(cases, keyExchange{tls.VersionTLS13, []tls.CurveID{group}, group}, keyExchange{tls.VersionTLS12, []tls.CurveID{group}, group})
	}
	return cases
}

func (k keyExchange) restrict(config *tls.Config) *tls.Config {
	config.MaxVersion, config.CurvePreferences = k.version, k.allowed
	return config
}

func (k keyExchange) check(t *testing.T, who string, conn *tls.Conn) {
	t.Helper()
	defer conn.Close()
	err := conn.HandshakeContext(within(t))
	if agreed := conn.ConnectionState().CurveID; err != nil || agreed != k.agreed {
		t.Errorf("%s with %s and %v: %v (%v), wanted %v", who, tls.VersionName(k.version), k.allowed, agreed, err, k.agreed)
	}
}

func awaitConnection(t *testing.T, address string) (conn net.Conn) {
	Eventually(t, ReadyLimit, "a connection to "+address, func() (err error) {
		conn, err = net.Dial("tcp", address)
		return err
	})
	return conn
}

func TestEveryPortAgreesOnEtcdsKeyExchange(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		s, proxy := server(t, binary, authority), NewServer(t, binary, "proxy")
		peerPort := strings.TrimPrefix(s.PeerURL, "http://")
		own := authority.Issue("", For(peerPort, proxy.Endpoint()))
		s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile)
		s.Start("", "new")
		s.AwaitReady()
		Beside(t, binary, "grpc-proxy", "start", "--listen-addr", proxy.Endpoint(), "--endpoints", s.ClientURL, "--data-dir", t.TempDir(),
			"--cacert", authority.File, "--cert", own.CertFile, "--key", own.KeyFile,
			"--cert-file", own.CertFile, "--key-file", own.KeyFile, "--trusted-ca-file", authority.File)

		for name, address := range map[string]string{"client port": s.Endpoint(), "peer port": peerPort, "proxy": proxy.Endpoint()} {
			for _, exchange := range keyExchanges() {
				config := exchange.restrict(authority.Trusting(own))
				config.ServerName, _, _ = net.SplitHostPort(address)
				exchange.check(t, name, tls.Client(awaitConnection(t, address), config))
			}
		}
	})
}

// OpenSSL sends a key share only for its first group, and lists the groups in the given order, which Go's client cannot.
func TestAListenerPrefersTheLargerCurves(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		s := server(t, binary, NewAuthority(t, "authority"))
		s.Start("", "new")
		s.AwaitReady()

		for groups, wanted := range map[string]string{"X25519": "X25519", "X25519:P-384:P-521": "secp384r1", "X25519:P-521:P-384": "secp521r1"} {
			if binary != Programs(t).Server {
				wanted = "X25519"
			}
			for _, version := range []string{"-tls1_2", "-tls1_3"} {
				// With TLS 1.2, the list must also have the certificate's curve.
				said, err := exec.Command("openssl", "s_client", "-connect", s.Endpoint(), "-brief", version, "-groups", groups+":P-256").CombinedOutput()
				if err != nil || !strings.Contains(string(said), wanted) {
					t.Errorf("%s with %s: %v, wanted %s:\n%s", version, groups, err, wanted, said)
				}
			}
		}
	})
}

func TestEveryOutgoingConnectionAgreesOnEtcdsKeyExchange(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		own := authority.Issue("", For("127.0.0.1:1"))
		control := map[bool]string{true: Programs(t).Control, false: Programs(t).PeerControl}[binary == Programs(t).Server]
		files := []string{"--cacert", authority.File, "--cert", own.CertFile, "--key", own.KeyFile}

		callers := map[string]func(t *testing.T, url string){
			"etcdctl": func(t *testing.T, url string) {
				Beside(t, append([]string{control, "--endpoints", url, "--dial-timeout=1m", "--command-timeout=1m", "get", "a"}, files...)...)
			},
			"proxy": func(t *testing.T, url string) {
				listen := NewServer(t, binary, "proxy").Endpoint()
				Beside(t, append([]string{binary, "grpc-proxy", "start", "--listen-addr", listen, "--endpoints", url, "--data-dir", t.TempDir()}, files...)...)

				// Our proxy connects to its members at the first call.
				awaitConnection(t, listen).Close()
				Beside(t, Programs(t).PeerControl, "--endpoints", listen, "--command-timeout=1m", "get", "a")
			},
			"member": func(t *testing.T, url string) {
				s := NewServer(t, binary, "m0")
				s.SecurePeers("--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile, "--peer-trusted-ca-file", authority.File)
				s.Start("m0="+s.PeerURL+",m1="+url, "new")
			},
		}
		for name, call := range callers {
			t.Run(name, func(t *testing.T) {
				for _, exchange := range keyExchanges() {
					t.Run(exchange.agreed.String(), func(t *testing.T) {
						listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
						Must(t, err)
						defer listener.Close()
						call(t, "https://"+listener.Addr().String())

						Must(t, listener.SetDeadline(time.Now().Add(ReadyLimit)))
						conn, err := listener.Accept()
						Must(t, err)
						exchange.check(t, name, tls.Server(conn, exchange.restrict(&tls.Config{Certificates: []tls.Certificate{own.Pair()}})))
					})
				}
			})
		}
	})
}
