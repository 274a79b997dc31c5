package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	. "quorate/tests/harness"
)

// firefox drives one tab through WebDriver BiDi, because Firefox does not speak Chromium's protocol.
type firefox struct {
	t      *testing.T
	socket *websocket.Conn
	tab    string
}

type object = map[string]any

// openInFirefox starts headless Firefox at an address. The page supports the helpers that only evaluate scripts.
func openInFirefox(t *testing.T, address string) *page {
	t.Helper()

	// Firefox calls its maker's services. Only loopback addresses bypass a proxy, so this one keeps it on the machine.
	sink := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(sink.Close)
	port := sink.Listener.Addr().(*net.TCPAddr).Port
	home, preferences := t.TempDir(), ""
	for name, value := range (object{"proxy.type": 1, "proxy.http": "127.0.0.1", "proxy.http_port": port, "proxy.ssl": "127.0.0.1",
		"proxy.ssl_port": port, "proxy.failover_direct": false, "proxy.allow_bypass": false, "dns.disabled": true,
		"dns.localDomains": "rebound.example", "proxy.no_proxies_on": "rebound.example",
		"connectivity-service.enabled": false, "captive-portal-service.enabled": false}) {
		preferences += fmt.Sprintf("user_pref(\"network.%s\", %#v);\n", name, value)
	}
	Must(t, os.WriteFile(filepath.Join(home, "user.js"), []byte(preferences), 0o600))

	said := Beside(t, "env", "HOME="+home, "firefox-esr", "--headless", "--profile", home, "--remote-debugging-port=0")
	browser := &firefox{t: t}
	Eventually(t, 2*ReadyLimit, "Firefox", func() (err error) {
		url := regexp.MustCompile(`ws://127\S+\n`).FindString(said.Text())
		if url == "" {
			return Wanted("%s", said.Tail(10))
		}
		browser.socket, _, err = websocket.DefaultDialer.Dial(url[:len(url)-1]+"/session", nil)
		return err
	})
	t.Cleanup(func() { browser.socket.Close() })

	var tab struct{ Context string }
	browser.call("session.new", object{"capabilities": object{}}, nil)
	browser.call("browsingContext.create", object{"type": "tab"}, &tab)
	browser.tab = tab.Context
	browser.call("browsingContext.navigate", object{"context": browser.tab, "url": address, "wait": "complete"}, nil)
	return &page{t, context.WithValue(context.Background(), firefox{}, browser)}
}

func (f *firefox) call(method string, params object, result any) {
	f.t.Helper()
	Must(f.t, f.socket.WriteJSON(object{"id": 1, "method": method, "params": params}))
	Must(f.t, f.socket.SetReadDeadline(time.Now().Add(2*ReadyLimit)))
	reply := struct {
		Type, Message string
		Result        any
	}{Result: result}
	Must(f.t, f.socket.ReadJSON(&reply))
	if reply.Type != "success" {
		f.t.Fatalf("%s: %s", method, reply.Message)
	}
}

// evaluate stores the value of a script, which must be a text, a number or a boolean.
func (f *firefox) evaluate(script string, value any) {
	f.t.Helper()
	var outcome struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails struct{ Text string }
	}
	f.call("script.evaluate", object{"expression": script, "target": object{"context": f.tab}, "awaitPromise": false}, &outcome)
	if err := json.Unmarshal(outcome.Result.Value, value); err != nil {
		f.t.Fatalf("%s: %s (%v)", script, outcome.ExceptionDetails.Text, err)
	}
}
