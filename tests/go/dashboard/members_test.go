package dashboard

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	. "quorate/tests/harness"
)

// TestEachMember reaches the second of two members through a proxy. The proxy makes the two answer at different log
// indexes, as load does, and gives the second member a history of its own.
func TestEachMember(t *testing.T) {
	front := httptest.NewUnstartedServer(nil)
	c := StartClusterOf(t, Programs(t).Server, 2, func(s *Server) {
		if s.Name == "m1" {
			s.AddFlags("--advertise-client-urls=http://" + front.Listener.Addr().String())
		}
	})
	other, client := Client(t, c.Members[0]), Client(t, c.Members[1])
	put(t, client, "counter", "v")
	target, err := url.Parse(c.Members[1].ClientURL)
	Must(t, err)

	var isStuck atomic.Bool
	var looks atomic.Int64
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	proxy.ModifyResponse = func(reply *http.Response) error {
		if reply.Request.Method != http.MethodPost || !isStuck.Load() {
			return nil
		}
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)
		stuck := regexp.MustCompile(`"raftAppliedIndex":"\d+"`).ReplaceAllString(string(text), `"raftAppliedIndex":"1"`)
		reply.Body = io.NopCloser(strings.NewReader(stuck))
		reply.Header.Del("Content-Length")
		return err
	}
	front.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/dashboard/history":
			w.Header().Set("Access-Control-Allow-Origin", "*")
			// The page moves the rows to the present.
			io.WriteString(w, `{"interval_seconds":10,"columns":["time","requests","failed"],"rows":[[10,9000,0],[20,9000,0],[30,9000,0],[200,0,0]]}`)
			return
		case r.URL.Path == "/v3/maintenance/status" && r.Method == http.MethodPost:
			// The other member is asked at the same time, and so answers before these writes.
			for range 5 {
				client.Put(r.Context(), "counter", "v")
			}
			// After this read, it has applied them too, so it does not lag at the next poll.
			other.Get(r.Context(), "counter")
			looks.Add(1)
		}
		proxy.ServeHTTP(w, r)
	})
	front.Start()
	t.Cleanup(front.Close)

	p := open(t, c.Members[0], "")
	p.awaitTrue("members.size === 2 && [...members.values()].every(seen => seen.status)")
	do(p, chromedp.Evaluate[bool](`window.lags = [];
		new MutationObserver(() => lags.push(...$("members").innerText.match(/\S+ behind/g) ?? []))
			.observe($("members"), { subtree: true, childList: true }); true`))
	wanted := looks.Load() + 3
	Eventually(t, callLimit, "three more polls", func() error {
		if looks.Load() < wanted {
			return Wanted("%d looks", looks.Load())
		}
		return nil
	})
	if lags := do(p, chromedp.Evaluate[[]string]("lags")); len(lags) > 0 {
		t.Errorf("no member lags, but the page showed %q", lags)
	}
	isStuck.Store(true)
	p.await("#members tr:nth-child(2)", "behind")

	const showsPeak = "$('requests-chart').ariaLabel.endsWith('highest 9.0 k')"
	p.awaitTrue(showsPeak)
	p.press("m0")
	p.await("#activity-title", "Activity of m0")
	p.awaitTrue("!" + showsPeak)
	p.press("m1")
	p.await("#activity-title", "Activity of m1")
	p.awaitTrue(showsPeak)
}
