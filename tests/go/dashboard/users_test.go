package dashboard

import (
	"net/http"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// addUser creates a user and a role of the same name with one permission. The password is the name and "-password".
func addUser(t *testing.T, client *clientv3.Client, name, key, end string, kind clientv3.PermissionType) {
	t.Helper()
	_, err := client.UserAdd(within(t), name, name+"-password")
	Must(t, err)
	_, err = client.RoleAdd(within(t), name)
	Must(t, err)
	_, err = client.UserGrantRole(within(t), name, name)
	Must(t, err)
	_, err = client.RoleGrantPermission(within(t), name, key, end, kind)
	Must(t, err)
}

func (p *page) logInAs(name string) {
	p.t.Helper()
	p.await("#state", "login required")
	p.submit("#login-form", map[string]string{"#login-name": name, "#login-password": name + "-password"})
	p.await("#user", name)
}

const (
	mayRead      = clientv3.PermissionType(clientv3.PermRead)
	mayWrite     = clientv3.PermissionType(clientv3.PermWrite)
	mayReadWrite = clientv3.PermissionType(clientv3.PermReadWrite)
)

// TestUsersAndRoles answers who can write a key, and leaves each refusal to the server.
func TestUsersAndRoles(t *testing.T) {
	s := Single(t, Programs(t).Server, "--bcrypt-cost=4")
	client := Client(t, s)
	addUser(t, client, "anna", "app/", "app0", mayReadWrite)
	addUser(t, client, "<b>ert", "app/", "app0", mayRead)
	addUser(t, client, "carl", "app/db", "", mayWrite)
	addUser(t, client, "dora", "app/a", "app/db", mayReadWrite)
	addUser(t, client, "emil", "b", "\x00", mayRead)
	put(t, client, "app/db", "v", clientv3.WithLease(grant(t, client, 1)))
	put(t, client, "app/old/a", "v")
	put(t, client, "secret", "v", clientv3.WithLease(grant(t, client, 2)))

	p := open(t, s, "#keys?key=app/db")
	p.press("Who can write this key?")
	p.await("#access-gaps", "Authentication is disabled")
	p.await("#access-answer", "Every client can write")

	_, err := client.UserGrantRole(within(t), "carl", "emil")
	Must(t, err)
	p.await("#users", "carl carl, emil")
	enableAuth(t, s)
	if status, _ := Page(t, s.ClientURL+"/dashboard/backup"); status != http.StatusUnauthorized {
		t.Errorf("the backup's state without a user: status %d", status)
	}

	p.logInAs("root")
	const root = "root yes yes root: read and write all keys"
	p.await("#access-answer", "3 users can write this key")
	p.awaitRows("#key-users",
		"anna yes yes anna: read and write the prefix app/",
		"carl yes no carl: write the key app/db",
		root,
		"<b>ert no yes <b>ert: read the prefix app/")
	p.await("#roles", "dora read and write the keys from app/a up to but excluding app/db dora", "emil read all keys from b carl, emil")
	p.submit("#access-form", map[string]string{"#access-key": "app0"})
	p.awaitRows("#key-users", root)
	p.submit("#access-form", map[string]string{"#access-key": `\xff`})
	p.awaitRows("#key-users", root, "carl no yes emil: read all keys from b", "emil no yes emil: read all keys from b")
	p.press("Backup")
	p.await("#backup-facts", "State off")
	p.press("Log out")
	p.awaitTrue(`!/carl|app\//.test(document.querySelector("main").textContent + location.hash)`)

	p.logInAs("<b>ert")
	p.await("#backup-hint", "Only a user with the root role")
	do(p, chromedp.Evaluate[bool]("fetch('/dashboard/backup', { headers: authorization() }).then(reply => window.answered = reply.status), true"))
	p.awaitTrue("window.answered === 403")
	p.visit("#users?access=app/db")
	p.await("#access-answer", "You cannot write this key")
	p.awaitRows("#users", "<b>ert <b>ert")
	p.visit("#keys?prefix=app/old/")
	p.await("#crumbs", "old/")
	p.press("Delete prefix")
	p.press("Delete 1 key")
	p.await("#removal-failure", "Permission denied")
	p.press("Cancel")
	p.visit("#leases?lease=1")
	p.press("Revoke")
	p.press("Revoke lease")
	p.await("#removal-failure", "Permission denied")
	p.press("Cancel")
	p.press("Log out")

	p.logInAs("anna")
	p.await("#leases", "Permission denied", "Enter a lease ID")
	p.visit("#users?access=app/db")
	p.await("#access-answer", "You can write this key")
	p.visit("#keys?prefix=app/old/&key=app/db")
	p.press("Delete prefix")
	p.press("Delete 1 key")
	p.await("#result", "Deleted 1 key")
	p.press("0000000000000001")
	p.press("Revoke")
	p.press("Revoke lease")
	p.await("#lease-result", "was revoked")
}
