package faults

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	. "quorate/tests/harness"
)

// patience bounds every wait of the drill. A recovery alone may take half of it on a busy machine.
const patience = 2 * time.Minute

// site is a cluster of three voters as docs/production.md asks for it, its replicas, and the folder in which its operator works.
type site struct {
	*field
	folder    string
	endpoints string
	// The replicas are among the members from the upgrade on.
	voters, replicas []*Server
	priorities       map[*Server]int
	// apps is the host of all applications.
	apps *host
}

func newSite(t *testing.T, binary string, seed uint64) *site {
	s := &site{field: emptyField(t, seed, nemesis{disks: true}), folder: t.TempDir()}
	s.apps = s.net.host(firstClient)
	s.must("init", "prod", "m0=10.0.0.1", "m1=10.0.0.2", "m2=10.0.0.3", "m3=10.0.0.4", "m4=10.0.0.5")
	s.must("cert", "user", "prod", "app", "--password-login")
	s.write("backup.key", strings.Repeat("5e", 32))
	s.write("app.txt", "secret")
	s.write("users.json", `{"root": {"password-file": "prod/root/password"},
		"app": {"password-file": "app.txt", "readwrite": ["app/", "services/"]}}`)
	Must(t, os.Mkdir(s.path("backup"), 0o700))

	s.Cluster = StartClusterOf(t, binary, 3, s.equip)
	s.voters, s.endpoints = slices.Clone(s.Members), endpointsOf(s.Members)
	s.must(s.asRoot("auth", "apply", "users.json")...)
	s.must(s.asRoot("limit", "set", "prefix:app/bulk/", "--requests=10")...)
	s.drawReplicas()
	return s
}

func endpointsOf(members []*Server) string {
	var urls []string
	for _, member := range members {
		urls = append(urls, member.ClientURL)
	}
	return strings.Join(urls, ",")
}

func (s *site) equip(member *Server) {
	s.house(member)
	own := func(name string) string { return s.path("prod", member.Name, name) }
	member.Secure(s.trusting("root"), "--cert-file", own("server.crt"), "--key-file", own("server.key"),
		"--trusted-ca-file", own("ca.crt"), "--client-cert-auth")
	member.SecurePeers(s.memberFlags(member)...)

	Must(s.t, os.Mkdir(s.auditFolder(member), 0o700))
	member.AddFlags("--initial-cluster-state=auto", "--enable-v2=false", "--auth-token-ttl=5", "--bcrypt-cost=4",
		"--auto-compaction-mode=periodic", "--auto-compaction-retention=20s",
		"--quorate-dns-listen="+s.hosts[member].address()+":53", "--quorate-audit-on-full=refuse",
		"--quorate-audit-log="+filepath.Join(s.auditFolder(member), "audit.log"), "--quorate-audit-max-megabytes=1", "--quorate-audit-max-files=2")
}

// memberFlags are the settings that `quorate recover` needs, too.
func (s *site) memberFlags(member *Server) []string {
	own := func(name string) string { return s.path("prod", member.Name, name) }
	return []string{"--peer-cert-file", own("peer.crt"), "--peer-key-file", own("peer.key"), "--peer-trusted-ca-file", own("peer-ca.crt"),
		"--peer-client-cert-auth", "--quorate-backup-to", s.path("backup"), "--quorate-backup-key-file", s.path("backup.key")}
}

func (s *site) auditFolder(member *Server) string { return s.path("audit-" + member.Name) }

func (s *site) path(names ...string) string { return filepath.Join(s.folder, filepath.Join(names...)) }

func (s *site) write(name, text string) { Must(s.t, os.WriteFile(s.path(name), []byte(text), 0o600)) }

// trusting reads the files of a user for each connection, as an application must whose certificates are renewed.
func (s *site) trusting(user string) *tls.Config {
	return &tls.Config{
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(s.path("prod", user, "client.crt"), s.path("prod", user, "client.key"))
			return &pair, err
		},
		// VerifyConnection takes the place of the check against fixed authorities.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			authorities, err := os.ReadFile(s.path("prod", user, "ca.crt"))
			if err == nil {
				options := x509.VerifyOptions{Roots: x509.NewCertPool()}
				options.Roots.AppendCertsFromPEM(authorities)
				_, err = state.PeerCertificates[0].Verify(options)
			}
			return err
		},
	}
}

// connect opens etcd's own client as the application, which logs in with a password.
func (s *site) connect(endpoints string) *clientv3.Client {
	retries := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: 500 * time.Millisecond}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(endpoints, ","), TLS: s.trusting("app"), Username: "app", Password: "secret", Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(s.apps.dial),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retries, MinConnectTimeout: 5 * time.Second}),
		},
	})
	Must(s.t, err)
	s.t.Cleanup(func() { client.Close() })
	return client
}

func (s *site) ctl(endpoints, user string, words ...string) []string {
	own := func(name string) string { return s.path("prod", user, name) }
	return append([]string{"ctl", "--endpoints", endpoints, "--cacert", own("ca.crt"), "--cert", own("client.crt"), "--key", own("client.key")}, words...)
}

func (s *site) asRoot(words ...string) []string {
	return s.ctl(s.endpoints, "root", append([]string{"--command-timeout=20s"}, words...)...)
}

// patientLogin is for commands that give up if their first login takes two seconds, which it can on a busy machine.
const patientLogin = "--dial-timeout=30s"

func (s *site) asApp(words ...string) []string {
	return s.ctl(s.endpoints, "app", append([]string{"--user=app:secret"}, words...)...)
}

// program is a `quorate` that was started on a host.
type program struct {
	*exec.Cmd
	said  *Log
	ended chan struct{}
}

func (s *site) launch(on *host, words ...string) *program {
	p := &program{exec.Command(Programs(s.t).Control, words...), &Log{}, make(chan struct{})}
	p.Args[0], p.Dir, p.Stdout, p.Stderr = "quorate", s.folder, p.said, p.said
	p.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	on.do(func() { Must(s.t, p.Start()) })
	go func() {
		p.Wait()
		close(p.ended)
	}()
	return p
}

func (p *program) kill() {
	p.Process.Kill()
	<-p.ended
}

// outcome waits for the end, and returns what was printed.
func (p *program) outcome() (string, error) {
	select {
	case <-p.ended:
	case <-time.After(patience):
		p.kill()
	}
	if !p.ProcessState.Success() {
		return p.said.Text(), fmt.Errorf("%v: %s", p.ProcessState, p.said.Text())
	}
	return p.said.Text(), nil
}

// operate runs a command on the operator's host.
func (s *site) operate(words ...string) (string, error) {
	return s.launch(s.observer, words...).outcome()
}

func (s *site) must(words ...string) {
	s.t.Helper()
	if _, err := s.operate(words...); err != nil {
		s.t.Fatalf("%v: %v", words, err)
	}
}

// await asks four times a second, since many conditions start a process.
func (s *site) await(what string, condition func() error) {
	s.t.Helper()
	pace := time.NewTicker(250 * time.Millisecond)
	defer pace.Stop()
	Eventually(s.t, patience, what, func() error {
		err := condition()
		if err != nil {
			<-pace.C
		}
		return err
	})
}

// loseVolume kills a member, and empties its data folder.
func (s *site) loseVolume(member *Server) {
	member.Kill()
	member.CloseConn()
	s.hosts[member].do(func() {
		entries, err := os.ReadDir(member.DataDir)
		Must(s.t, err)
		for _, entry := range entries {
			Must(s.t, os.RemoveAll(filepath.Join(member.DataDir, entry.Name())))
		}
	})
}
