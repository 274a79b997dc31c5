package dashboard

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// useEveryPage logs in as root, writes and watches a key, and opens each page. No script may fail meanwhile.
func (p *page) useEveryPage() {
	p.t.Helper()
	evaluate[bool](p, `window.failures = []; for (const kind of ["error", "unhandledrejection"])
		addEventListener(kind, event => failures.push(event.message ?? event.reason)); true`)
	p.logInAs("root")
	p.await("#state", "healthy")
	p.await("#members", "m0", "leader")
	p.await("#events", "Authentication was enabled")

	p.press("Keys")
	p.press("Watch")
	p.await("#watch-note", "Watching")
	p.create("first")
	p.await("#value", "on")
	p.await("#changes", "first")
	p.press("Edit")
	p.write("#editor-value", "changed")
	p.press("Save")
	p.await("#changes", "changed")
	p.await("#history", "on")

	for _, view := range [][2]string{{"leases", "no leases"}, {"services", "no locks"}, {"clients", "dashboard"}, {"users", "root"},
		{"backup", "no continuous backup"}} {
		p.click("#to-" + view[0])
		p.await("main", view[1])
	}
	if failures := evaluate[string](p, "failures.join('; ')"); failures != "" {
		p.t.Errorf("scripts have failed: %s", failures)
	}
}

// logOutOf presses Log out, and waits until the members refuse the page's token.
func (p *page) logOutOf(members ...*Server) {
	p.t.Helper()
	token := evaluate[string](p, "token")
	if !accepts(p.t, members[0], token) {
		p.t.Fatal("the page's token is refused before the logout")
	}

	p.press("Log out")
	p.await("#state", "login required")
	for _, s := range members {
		Eventually(p.t, callLimit, "the end of the session", func() error {
			if accepts(p.t, s, token) {
				return Wanted("%s accepts the token", s.Name)
			}
			return nil
		})
	}
}

func TestFirefox(t *testing.T) {
	s := Single(t, Programs(t).Server, "--bcrypt-cost=4")
	enableAuth(t, s)
	p := openInFirefox(t, s.ClientURL+"/dashboard")
	p.useEveryPage()
	p.logOutOf(s)
}

// TestClientCertificates has one CA for clients and members, so the members must prove to each other who asks for their health.
// The browser's certificate names root, and must not replace the login.
func TestClientCertificates(t *testing.T) {
	authority, home := NewAuthority(t, "ca"), t.TempDir()
	root := authority.Issue("root", nil)
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		own := authority.Issue(s.Name, For(s.Endpoint(), strings.TrimPrefix(s.PeerURL, "http://"), "127.0.0.1"))
		s.Secure(authority.Trusting(root), "--bcrypt-cost=4", "--client-cert-auth", "--trusted-ca-file", authority.File,
			"--cert-file", own.CertFile, "--key-file", own.KeyFile)
		s.SecurePeers("--peer-client-cert-auth", "--peer-trusted-ca-file", authority.File,
			"--peer-cert-file", own.CertFile, "--peer-key-file", own.KeyFile)
	})
	leader, follower := c.Leader(), c.Followers()[0]
	enableAuth(t, leader)
	shell(t, leader, home, fmt.Sprintf(`set -e; mkdir -p .pki/nssdb; certutil -N -d sql:.pki/nssdb --empty-password
		certutil -A -d sql:.pki/nssdb -n ca -t C,, -i %q
		openssl pkcs12 -export -in %q -inkey %q -out root.p12 -passout pass:p; pk12util -d sql:.pki/nssdb -i root.p12 -W p`,
		authority.File, root.CertFile, root.KeyFile))

	p := openWithCertificate(t, home, leader.ClientURL+"/dashboard")
	p.useEveryPage()
	p.await("#warnings", "m0", "m1", "m2", "--peer-cert-allowed-cn")
	p.awaitTrue("[...members.values()].every(seen => seen.status)")
	follower.Kill()
	p.await("#state", "1 of 3 unreachable")
	p.logOutOf(leader)
}

func TestJSONWebTokens(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	Must(t, os.WriteFile(key, []byte(strings.Repeat("secret", 8)), 0o600))
	s := Single(t, Programs(t).Server, "--bcrypt-cost=4", "--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key="+key)
	addUser(t, Client(t, s), "anna", "mine/", "mine0", mayRead)
	enableAuth(t, s)
	p := open(t, s, "")
	p.useEveryPage()

	token := evaluate[string](p, "token")
	p.press("Log out")
	p.await("body", "A JSON Web Token cannot be revoked")
	if !accepts(t, s, token) {
		t.Error("the page says that the token stays valid, but it is refused")
	}

	// A change of permissions makes the token useless, although it has not expired.
	p.logInAs("anna")
	p.await("#state", "healthy")
	p.press("Keys")
	p.await("#crumbs", "mine/")
	root, err := clientv3.New(clientv3.Config{Endpoints: []string{s.ClientURL}, Username: "root", Password: "root-password"})
	Must(t, err)
	defer root.Close()
	_, err = root.RoleGrantPermission(within(t), "anna", "more/", "more0", mayRead)
	Must(t, err)
	p.logInAs("anna")
	p.await("#own-prefixes", "mine/", "more/")
}

// TestHAProxy keeps the browser on one member, as the manual advises, and then loses that member.
func TestHAProxy(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4")
	leader, followers := c.Leader(), c.Followers()
	enableAuth(t, leader)

	address, file := Address(t), filepath.Join(t.TempDir(), "haproxy.cfg")
	configuration := "global\n maxconn 200\nlisten quorate\n bind " + address + "\n mode http\n balance first\n" +
		" option httpchk GET /readyz\n option redispatch 1\n timeout connect 10s\n timeout client 1h\n timeout server 1h\n"
	for _, s := range append(followers, leader) {
		configuration += fmt.Sprintf(" server %s %s check\n", s.Name, s.Endpoint())
	}
	Must(t, os.WriteFile(file, []byte(configuration), 0o600))
	said := Beside(t, "haproxy", "-db", "-f", file)
	Eventually(t, callLimit, "HAProxy", func() error {
		reply, err := leader.HTTP().Get("http://" + address + "/readyz")
		if err != nil {
			return Wanted("%v: %s", err, said.Tail(5))
		}
		return reply.Body.Close()
	})

	p := openAt(t, "http://"+address+"/dashboard")
	p.useEveryPage()
	followers[0].Kill()
	p.await("#state", "1 of 3 unreachable")
	p.await("#warnings", followers[0].Name+" is unreachable")
	p.press("Keys")
	p.create("second")
	p.await("#keys", "second")
	p.logOutOf(leader, followers[1])
}
