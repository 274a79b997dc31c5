package dashboard

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// TestAuthAndTLS shows nothing before the login, and then what the user may read.
func TestAuthAndTLS(t *testing.T) {
	authority := NewAuthority(t, "ca")
	s := NewServer(t, Programs(t).Server, "m0")
	certificate := authority.Issue("server", For(s.Endpoint()))
	s.Secure(authority.Trusting(), "--cert-file="+certificate.CertFile, "--key-file="+certificate.KeyFile)
	s.Start("", "new")
	s.AwaitReady()
	client := Client(t, s)
	put(t, client, "mine/a", "for-me")
	put(t, client, "secret/b", "hidden-value")
	for _, name := range []string{"root", "anna"} {
		_, err := client.UserAdd(within(t), name, name+"-password")
		Must(t, err)
		_, err = client.RoleAdd(within(t), name)
		Must(t, err)
		_, err = client.UserGrantRole(within(t), name, name)
		Must(t, err)
	}
	_, err := client.RoleGrantPermission(within(t), "anna", "mine/", "mine0", clientv3.PermissionType(clientv3.PermRead))
	Must(t, err)
	_, err = client.AuthEnable(within(t))
	Must(t, err)

	p := open(t, s, "#keys")
	p.await("#state", "login required")
	if shown := p.text("#members") + p.text("#leases") + p.text("#keys"); shown != "" {
		t.Errorf("shown before the login: %q", shown)
	}
	p.photograph("login")
	logIn := func(name, password string) {
		p.submit("#login-form", map[string]string{"#login-name": name, "#login-password": password})
	}
	logIn("anna", "wrong")
	p.await("#login-failure", "authentication failed")
	logIn("anna", "anna-password")
	p.await("#user", "anna")
	p.await("#state", "healthy")
	do(p, chromedp.Reload())
	p.await("#user", "anna")
	p.await("#state", "healthy")
	p.await("#cluster-name", s.Endpoint())
	p.await("#crumbs", "mine/")
	p.press("Clients")
	p.await("#heaviest", "Only a user with the root role")
	p.press("Keys")
	p.press("all")
	p.await("#keys", "Permission denied")
	p.press("mine/")
	p.press("a")
	p.await("#value", "for-me")
	p.press("Edit")
	p.press("Save")
	p.await("#editor-note", "Permission denied")
	p.press("Cancel")
	p.press("Delete")
	do(p, chromedp.Evaluate[bool]("document.querySelector('#confirm-yes').click(), true"))
	p.await("#key-note", "Permission denied")
	p.press("Log out")
	p.await("#state", "login required")
	if left := p.text("#keys") + p.text("#value") + p.text("#history") + p.text("#members"); left != "" {
		t.Errorf("left behind after the logout: %q", left)
	}
	do(p, chromedp.Reload())
	p.await("#state", "login required")
	logIn("root", "root-password")
	p.press("Keys")
	p.await("#keys", "mine/ 1", "secret/ 1")
	p.press("mine/")
	p.press("a")
	p.await("#key-facts", "version 1")
	if log := s.LogText(); strings.Contains(log, "anna-password") || strings.Contains(log, "hidden-value") {
		t.Error("the log holds a secret")
	}
}

// TestHistoryWithALogin sends the token for the history, and asks again after status 401.
func TestHistoryWithALogin(t *testing.T) {
	s, front := Single(t, Programs(t).Server), newDoor(t, httptest.NewServer)
	enableAuth(t, s)
	front.leadTo(s)
	front.refuseHistory = 1
	p := openAt(t, front.URL+"/dashboard")
	p.logIn()
	Eventually(t, callLimit, "a second request for the history", func() error {
		if seen := strings.Join(front.requests(), "\n"); strings.Count(seen, "/dashboard/history with a token") < 2 {
			return Wanted("requests:\n%s", seen)
		}
		return nil
	})
	p.await("#state", "healthy")
	if do(p, chromedp.Evaluate[bool]("needsLogin")) {
		t.Error("status 401 for the history ended the login")
	}
}
