package dashboard

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	. "quorate/tests/harness"
)

// openWithCertificate starts Chromium with the CA and the client certificate that were imported in a home directory.
func openWithCertificate(t *testing.T, home, address string) *page {
	t.Helper()

	// A browser without a window cannot ask which certificate to show.
	profile := filepath.Join(home, "profile")
	Must(t, os.MkdirAll(filepath.Join(profile, "Default"), 0o700))
	choice := `{"profile":{"content_settings":{"exceptions":{"auto_select_certificate":{"*,*":{"setting":{"filters":[{}]}}}}}}}`
	Must(t, os.WriteFile(filepath.Join(profile, "Default", "Preferences"), []byte(choice), 0o600))
	p := openAt(t, address, chromedp.UserDataDir(profile), chromedp.Env("HOME="+home), chromedp.Flag("ignore-certificate-errors", false))
	t.Cleanup(func() { chromedp.Cancel(context.WithoutCancel(p.ctx)) })
	return p
}

// The commands of docs/security.md set up TLS, users and a browser's certificate. Chromium then checks the member's certificate,
// shows its own, and logs in.
func TestTheSecureSetupOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../../docs/security.md")
	Must(t, err)
	free, err := net.Listen("tcp", "127.0.0.1:0")
	Must(t, err)
	address := fmt.Sprintf("localhost:%d", free.Addr().(*net.TCPAddr).Port)
	Must(t, free.Close())

	home := t.TempDir()
	script := fmt.Sprintf("set -e; cd %q; PATH=%q:$PATH; export ETCD_LISTEN_PEER_URLS=http://%s\n", home, filepath.Dir(Programs(t).Control), Address(t))
	for line := range strings.Lines(strings.ReplaceAll(string(page), "localhost:2379", address)) {
		command, isCommand := strings.CutPrefix(line, "$ ")
		if strings.HasPrefix(command, "quorate server") {
			command = "setpriv --pdeathsig KILL " + command
		} else if strings.HasPrefix(command, "quorate ctl put greeting") {
			command = "until " + command + "do :; done\n"
		}
		if isCommand {
			script += command
		}
	}
	// What a user does in the browser's settings.
	said := Beside(t, "bash", "-c", script+`
mkdir -p .pki/nssdb; certutil -N -d sql:.pki/nssdb --empty-password
certutil -A -d sql:.pki/nssdb -n ca -t C,, -i ca.pem; pk12util -d sql:.pki/nssdb -i alice.p12 -W wonder
echo all is set up; wait`)
	Eventually(t, 2*ReadyLimit, "the manual's commands", func() error {
		if !strings.Contains(said.Text(), "all is set up") {
			return Wanted("%s", said.Tail(10))
		}
		return nil
	})

	p := openWithCertificate(t, home, "https://"+address+"/dashboard#keys?prefix=app/")
	p.await("#state", "login required")
	p.submit("#login-form", map[string]string{"#login-name": "alice", "#login-password": "wonder"})
	p.await("#user", "alice")
	p.await("#state", "healthy")
	p.await("#keys", "x", "y")
	p.photograph("secure")
}
