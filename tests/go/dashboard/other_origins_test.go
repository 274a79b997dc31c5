package dashboard

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	. "quorate/tests/harness"
)

// attempts tries each way of a page to read or write a member, and lists the reads that worked.
const attempts = `(async member => {
	const put = key => JSON.stringify({ key: btoa(key) })
	const tells = async reply => /dmFsdWU|value"/.test(await (await reply).text())
	const socket = (path, message) => new Promise(resolve => {
		const socket = new WebSocket(member.replace("http", "ws") + path)
		socket.onopen = () => socket.send(message)
		socket.onmessage = event => resolve(event.data.includes("header"))
		socket.onclose = () => resolve(false)
	})
	const ways = {
		json: () => tells(fetch(member + "/v3/kv/range", { method: "POST", body: put("k") })),
		v2: () => tells(fetch(member + "/v2/keys/k")),
		socket: () => socket("/v3/kv/put", put("by/socket")),
		blind: () => fetch(member + "/v3/kv/put", { method: "POST", mode: "no-cors", body: put("by/blind") }).then(() => false),
	}
	const worked = []
	for (const [name, way] of Object.entries(ways)) if (await way().catch(() => false)) worked.push(name)
	window.worked = "worked: " + worked
})(%q), true`

func TestOnlyPermittedPagesUseAMember(t *testing.T) {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<p>") }))
	defer other.Close()
	p := openAt(t, other.URL, chromedp.Flag("host-resolver-rules", "MAP rebound.example 127.0.0.1"))

	for cors, permits := range map[string]bool{"": false, "http://another.example:80": false, other.URL: true, "*": true} {
		s := Single(t, Programs(t).Server, "--cors="+cors)
		client := Client(t, s)
		put(t, client, "k", "value")
		_, err := http.PostForm(s.ClientURL+"/v2/keys/k", map[string][]string{"value": {"value"}})
		Must(t, err)

		try := func(page, member string, permitted bool) {
			t.Helper()
			do(p, chromedp.Navigate(page))
			do(p, chromedp.Evaluate[bool](fmt.Sprintf(attempts, member)))
			p.awaitTrue("Boolean(window.worked)")
			worked, written := do(p, chromedp.Evaluate[string]("worked")), keysBelow(t, client, "by/")
			if permitted && (worked != "worked: json,v2,socket" || len(written) != 2) || !permitted && (worked != "worked: " || len(written) > 0) {
				t.Errorf("--cors=%s, %s: %s, and wrote %v", cors, page, worked, written)
			}
		}

		// After DNS rebinding, the page's own address leads to the member.
		relay := newDoor(t, httptest.NewServer)
		relay.leadTo(s)
		rebound := strings.Replace(relay.URL, "127.0.0.1", "rebound.example", 1)
		if !permits {
			try(rebound+"/version", rebound, false)
		}
		try(other.URL, s.ClientURL, permits)
		try(relay.URL+"/version", relay.URL, true)
	}
}

// In Firefox, a page can send the user agent and the language of Node.
func TestAReboundPageInFirefoxCannotPassForAnotherProgram(t *testing.T) {
	s := Single(t, Programs(t).Server)
	_, err := http.PostForm(s.ClientURL+"/v2/keys/k", map[string][]string{"value": {"value"}})
	Must(t, err)
	// The page is the stranger's own. Firefox would show a member's JSON in a viewer that may fetch nothing.
	relay := newDoor(t, func(member http.Handler) *httptest.Server {
		mux := http.NewServeMux()
		mux.Handle("/", member)
		mux.HandleFunc("/page", func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("<html></html>")) })
		return httptest.NewServer(mux)
	})
	relay.leadTo(s)

	for name, expected := range map[string]string{"127.0.0.1": "status 200", "rebound.example": "failed"} {
		p := openInFirefox(t, strings.Replace(relay.URL, "127.0.0.1", name, 1)+"/page")
		evaluate[bool](p, `fetch("/v2/keys/k", { headers: { "User-Agent": "node", "Accept-Language": "*" } })
			.then(reply => "status " + reply.status, () => "failed").then(outcome => window.outcome = outcome), true`)
		p.awaitTrue("Boolean(window.outcome)")
		if outcome := evaluate[string](p, "outcome"); outcome != expected {
			t.Errorf("at %s: %s", name, outcome)
		}
	}
}
