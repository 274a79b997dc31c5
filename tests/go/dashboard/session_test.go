package dashboard

import (
	"net/http/httptest"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func rootClient(t *testing.T, s *Server) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{s.ClientURL}, Username: "root", Password: "root-password", DialTimeout: callLimit})
	Must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// TestThePageFollowsTheLogin changes users, roles and authentication itself under an open page.
func TestThePageFollowsTheLogin(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	put(t, client, "secret/payroll", "hidden")
	put(t, client, "mine/a", "v")
	addUser(t, client, "anna", "mine/", "mine0", mayRead)
	p := open(t, s, "#keys")
	p.await("#keys", "secret/")
	enableAuth(t, s)
	p.logInAs("root")

	// Setting the password again ends the login, as an expiry does.
	endLogin := func() {
		t.Helper()
		_, err := rootClient(t, s).UserChangePassword(within(t), "root", "root-password")
		Must(t, err)
		p.await("#state", "login required")
	}
	const isSecretGone = "!/secret|payroll/.test([location.href, ...['header', 'main', '#confirm'].map(part => document.querySelector(part).outerHTML)].join())"
	p.visit("#keys?prefix=secret/")
	p.press("payroll")
	p.press("Edit")
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")
	p.write("#editor-value", "unsaved")
	p.press("Log out")
	p.click("#leave-no")
	evaluate[bool](p, "$('editor-value').focus(), true")
	endLogin()
	p.awaitTrue(isSecretGone + " && document.activeElement !== $('login-name')")
	put(t, rootClient(t, s), "secret/other", "meanwhile")
	p.logInAs("root")
	p.await("#key-title", "secret/payroll")
	p.awaitValue("#editor-value", "unsaved")
	p.await("#changes", "meanwhile")

	endLogin()
	p.logInAs("anna")
	p.await("#crumbs", "mine/")
	p.awaitTrue(isSecretGone)
	do(p, chromedp.Evaluate[bool]("history.back(), true"))
	p.await("#keys", "Permission denied")
	p.awaitTrue(isSecretGone)

	root := rootClient(t, s)
	_, err := root.UserGrantRole(within(t), "anna", "root")
	Must(t, err)
	p.await("#keys", "secret/")
	p.awaitTrue("!$('own-prefixes').hasChildNodes()")
	p.visit("#keys?prefix=secret/&key=secret/payroll")
	p.await("#value", "hidden")
	_, err = root.UserRevokeRole(within(t), "anna", "root")
	Must(t, err)
	p.await("#key-note", "Permission denied")
	p.await("#own-prefixes", "mine/")
	p.awaitTrue("!/hidden/.test($('key').textContent)")
	p.press("New key")
	_, err = root.RoleGrantPermission(within(t), "anna", "more/", "more0", mayRead)
	Must(t, err)
	p.await("#own-prefixes", "mine/", "more/")
	p.await("#key-title", "New key")

	token := do(p, chromedp.Evaluate[string]("token"))
	p.press("Log out")
	p.await("#login-reason", "You have logged out.")
	if accepts(t, s, token) {
		t.Error("the token is valid after the logout")
	}
	_, err = root.AuthDisable(within(t))
	Must(t, err)
	p.await("#keys", "mine/", "secret/")
	p.awaitTrue("$('login').hidden && $('logout').hidden")
}

// TestARestartedMemberRefusesTheLogin restarts two members when the login is older than a token's lifetime.
func TestARestartedMemberRefusesTheLogin(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3, "--auth-token-ttl=10")
	enableAuth(t, c.Members[0])
	p := open(t, c.Members[0], "")
	p.logInAs("root")
	p.awaitTrue("members.size === 3 && [...members.values()].every(seen => seen.status)")
	p.awaitTrue("performance.now() - (window.since ??= performance.now()) > 11000")

	for _, s := range c.Members[1:] {
		c.Change(s, syscall.SIGKILL, Programs(t).Server)
	}
	p.await("#login", "Your login has ended")
	p.photograph("renewal")
	first := evaluate[string](p, "token")
	p.submit("#login-form", map[string]string{"#login-name": "root", "#login-password": "root-password"})
	p.await("#state", "healthy")
	p.awaitTrue("$('login').hidden && [...members.values()].every(seen => seen.status)")

	// The member that did not restart still knows the first token.
	p.press("Log out")
	p.await("#login-reason", "You have logged out.")
	if accepts(t, c.Members[0], first) {
		t.Error("the first token is valid after the logout")
	}
}

// TestALogoutEndsASessionThatCouldNotBeEndedEarlier replaces a token while no member can end it, and reloads the page.
func TestALogoutEndsASessionThatCouldNotBeEndedEarlier(t *testing.T) {
	s, front := Single(t, Programs(t).Server, "--bcrypt-cost=4"), newDoor(t, httptest.NewServer)
	enableAuth(t, s)
	front.leadTo(s)
	front.withhold("/dashboard/logout")
	p := openAt(t, front.URL+"/dashboard")
	p.logInAs("root")
	p.await("#state", "healthy")
	first := evaluate[string](p, "token")
	p.press("Log out")
	p.await("#login-reason", "no member confirmed")

	do(p, chromedp.Reload())
	p.logInAs("root")
	p.await("#state", "healthy")
	front.withhold("")
	p.press("Log out")
	p.await("#login-reason", "You have logged out.")
	if accepts(t, s, first) {
		t.Error("the first token is valid after the logout")
	}
}
