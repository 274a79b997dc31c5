// Package dashboard uses /dashboard as operators do: in a browser.
package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// callLimit bounds each call and each look at the page.
const callLimit = ReadyLimit

// page is a browser that shows the dashboard of a member.
type page struct {
	t   *testing.T
	ctx context.Context
}

func within(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	t.Cleanup(cancel)
	return ctx
}

// open starts headless Chromium on the dashboard of a member, at a place such as "#keys?prefix=a/".
func open(t *testing.T, s *Server, place string) *page {
	t.Helper()
	return openAt(t, cmp.Or(s.PagesURL, s.ClientURL)+"/dashboard"+place)
}

func openAt(t *testing.T, address string, more ...chromedp.ExecAllocatorOption) *page {
	t.Helper()
	// Without the browser's own interface, a page costs far less CPU time. Only tests with a profile or other options need that.
	program := "chromium-headless-shell"
	if len(more) > 0 {
		program = "chromium"
	}
	path, err := exec.LookPath(program)
	if err != nil {
		t.Fatalf("the dashboard is tested in a browser: install Debian's package %s", program)
	}

	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.WindowSize(1400, 1200),
		chromedp.WSURLReadTimeout(callLimit), chromedp.NoSandbox, chromedp.Flag("ignore-certificate-errors", true))
	ctx, cancel := chromedp.NewExecAllocator(context.Background(), append(options, more...)...)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	p := &page{t, ctx}
	do(p, chromedp.Navigate(address))
	return p
}

// do runs an action of the browser.
func do[T any](p *page, action chromedp.Action[T]) T {
	p.t.Helper()
	// The browser lives as long as the context of its first run: bounded by the test's own limit.
	value, err := chromedp.Run(p.ctx, action)
	if err != nil {
		p.t.Fatal(err)
	}
	return value
}

// evaluate returns the value of a script, in Chromium or in Firefox.
func evaluate[T any](p *page, script string) (value T) {
	p.t.Helper()
	if browser, isFirefox := p.ctx.Value(firefox{}).(*firefox); isFirefox {
		browser.evaluate(script, &value)
		return value
	}
	return do(p, chromedp.Evaluate[T](script))
}

// text is what an element shows.
func (p *page) text(selector string) string {
	p.t.Helper()
	text := evaluate[string](p, fmt.Sprintf("document.querySelector(%q)?.innerText ?? ''", selector))
	return strings.Join(strings.Fields(text), " ")
}

// await waits until an element shows all of the words.
func (p *page) await(selector string, words ...string) {
	p.t.Helper()
	Eventually(p.t, callLimit, "the page", func() error {
		text := p.text(selector)
		for _, word := range words {
			if !strings.Contains(text, word) {
				return Wanted("%s shows %q, and not %q", selector, text, word)
			}
		}
		return nil
	})
}

// press clicks the visible button or link with a text.
func (p *page) press(text string) {
	p.t.Helper()
	script := fmt.Sprintf("(() => { const found = [...document.querySelectorAll('button, a')].find(b => b.innerText === %q && b.checkVisibility() && !b.disabled); found?.click(); return !!found; })()", text)
	Eventually(p.t, callLimit, "a button", func() error {
		if !evaluate[bool](p, script) {
			return Wanted("no button %q on the page: %s", text, p.text("main"))
		}
		return nil
	})
}

// write puts a text into the field of an editor, as typing does.
func (p *page) write(field, text string) {
	p.t.Helper()
	script := fmt.Sprintf("(() => { const field = document.querySelector(%q); field.value = %q; field.dispatchEvent(new Event('input')); return true; })()", field, text)
	evaluate[bool](p, script)
}

// awaitTrue waits until an expression of the page is true.
func (p *page) awaitTrue(expression string) {
	p.t.Helper()
	Eventually(p.t, callLimit, "the page", func() error {
		if !evaluate[bool](p, expression) {
			return Wanted("%s", expression)
		}
		return nil
	})
}

// submit fills a form's fields in and sends it.
func (p *page) submit(form string, fields map[string]string) {
	p.t.Helper()
	script := ""
	for field, value := range fields {
		script += fmt.Sprintf("document.querySelector(%q).value = %q; ", field, value)
	}
	evaluate[bool](p, script+fmt.Sprintf("document.querySelector(%q).requestSubmit(); true", form))
}

// photograph saves a screenshot of the page if DASHBOARD_PICTURES names a directory.
func (p *page) photograph(name string) {
	p.t.Helper()
	if os.Getenv("DASHBOARD_PICTURES") != "" {
		p.keep(name, do(p, chromedp.FullScreenshot(100)))
	}
}

func (p *page) keep(name string, picture []byte) {
	p.t.Helper()
	Must(p.t, os.WriteFile(filepath.Join(os.Getenv("DASHBOARD_PICTURES"), name+".png"), picture, 0o644))
}

func valueOf(t *testing.T, client *clientv3.Client, key string) string {
	t.Helper()
	reply, err := client.Get(within(t), key)
	Must(t, err)
	if len(reply.Kvs) == 0 {
		return ""
	}
	return string(reply.Kvs[0].Value)
}

func put(t *testing.T, client *clientv3.Client, key, value string, options ...clientv3.OpOption) {
	t.Helper()
	_, err := client.Put(within(t), key, value, options...)
	Must(t, err)
}

// TestACluster shows members, keys with their history, leases and watchers, dead members and an alarm. The page survives the
// death of the member that served it. A member that hangs must be shown as such: each look at it lasts until its own timeout.
func TestACluster(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	c.AwaitReady()
	leader := c.Leader()
	client := Client(t, leader)
	for version := range 3 {
		put(t, client, "app/config/limit", fmt.Sprintf("limit-%d", version))
	}
	for i := range 300 {
		put(t, client, fmt.Sprintf("app/many/k%03d", i), "v")
	}
	lease, err := client.Grant(within(t), 600)
	Must(t, err)
	put(t, client, "service/a", "10.0.0.1", clientv3.WithLease(lease.ID))
	watching, cancel := context.WithCancel(context.Background())
	defer cancel()
	if response := <-client.Watch(watching, "app/", clientv3.WithPrefix(), clientv3.WithCreatedNotify()); !response.Created {
		t.Fatal("no watch")
	}

	p := open(t, leader, "")
	p.await("#state", "healthy")
	p.await("#members", "m0", "m1", "m2", "leader", "follower", "2 GiB")
	p.awaitTrue("[...document.querySelectorAll('#members tr')].some(row => /leader/.test(row.innerText) && row.cells[6].innerText === '1')")
	if members := p.text("#members"); strings.Count(members, "leader") != 1 || strings.Count(members, "follower") != 2 {
		t.Errorf("members: %s", members)
	}
	p.await("#requests", ".")
	p.photograph("cluster")
	p.press("Leases")
	p.await("#leases", fmt.Sprintf("%016x", int64(lease.ID)), "600 s", "service/a")
	p.press("Keys")
	p.await("#keys", "app/ 301", "service/ 1")
	p.press("app/")
	p.await("#keys", "config/ 1", "many/ 300")
	p.press("many/")
	p.await("#keys", "k000", "k199")
	p.await("#keys-note", "first 200")
	p.press("Show more")
	p.await("#keys", "k299")
	p.press("app/")
	p.press("config/")
	p.press("limit")
	p.await("#value", "limit-2")
	p.await("#history", "limit-0", "limit-1")
	p.photograph("keys")

	_, err = client.Compact(within(t), 3)
	Must(t, err)
	do(p, chromedp.Reload())
	p.await("#value", "limit-2")
	p.await("#history-note", "compacted")
	do(p, chromedp.Evaluate[bool]("history.back(), true"))
	p.await("#key-note", "Select a key")
	p.await("#keys", "limit")
	p.press("Cluster")

	follower := c.Followers()[0]
	follower.Kill()
	p.await("#state", "1 of 3 unreachable")
	p.await("#members", "unreachable")
	p.await("#warnings", follower.Name)
	p.photograph("member-down")
	c.Start(follower)
	follower.AwaitReady()
	p.await("#state", "healthy")
	follower.Pause()
	t.Cleanup(func() { follower.Signal(syscall.SIGCONT) })
	p.await("#state", "1 of 3 unreachable")
	p.await("#members tr:has(.pill.bad)", follower.Name, "since")
	follower.Signal(syscall.SIGCONT)
	p.await("#state", "healthy")
	leader.Pause()
	t.Cleanup(func() { leader.Signal(syscall.SIGCONT) })
	p.await("#warnings", leader.Name+" is ", leader.Name+" served this page")
	leader.Signal(syscall.SIGCONT)
	p.await("#state", "healthy")

	p.press("Keys")
	p.press("Watch")
	p.await("#watch-note", "Watching")
	leader.Kill()
	p.await("#warnings", leader.Name+" is unreachable", "served this page")
	p.await("#state", "1 of 3 unreachable")
	put(t, Client(t, follower), "app/config/limit", "limit-3")
	p.await("#changes", "limit-3")
	p.press("limit")
	p.await("#value", "limit-3")
	c.Start(leader)
	leader.AwaitReady()
	p.await("#state", "healthy")

	status, err := leader.Status()
	Must(t, err)
	_, err = pb.NewMaintenanceClient(Client(t, leader).ActiveConnection()).Alarm(within(t), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: status.Header.MemberId,
	})
	Must(t, err)
	p.await("#alarms", "NOSPACE", leader.Name)
	p.await("#state", "alarm")
	p.photograph("alarm")

	for _, member := range c.Members {
		member.Signal(syscall.SIGKILL)
	}
	p.await("#state", "no connection")
	p.await("#failure", "No member is responding")
	c.StartAll() // and nobody is healthy, because of the alarm
	p.await("#state", "alarm")
}

// TestASlowFirstStatus holds back the member's status until the page has stopped waiting for it.
func TestASlowFirstStatus(t *testing.T) {
	s := Single(t, Programs(t).Server)
	behind, err := url.Parse(s.ClientURL)
	Must(t, err)
	release, member := make(chan struct{}), httputil.NewSingleHostReverseProxy(behind)
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if request.URL.Path == "/v3/maintenance/status" {
			select {
			case <-release:
			case <-t.Context().Done():
			}
		}
		member.ServeHTTP(w, request)
	}))
	t.Cleanup(front.Close)

	p := openAt(t, front.URL+"/dashboard")
	p.await("#cluster-name", s.Endpoint())
	if failure := p.text("#failure"); failure != "" {
		t.Errorf("the page says %q", failure)
	}
	close(release)
	p.await("#state", "healthy")
}

// TestCharts shows what the member measured before the page was opened, over the chosen time.
func TestCharts(t *testing.T) {
	s := Single(t, Programs(t).Server)
	behind, err := url.Parse(s.ClientURL)
	Must(t, err)
	pages := http.NewServeMux()
	pages.Handle("/", httputil.NewSingleHostReverseProxy(behind))
	pages.HandleFunc("/dashboard/history", func(w http.ResponseWriter, _ *http.Request) {
		var rows []string
		for end, at := time.Now().Unix(), int64(359); at >= 0; at-- {
			requests := 70
			if at > 120 {
				requests = 900 // more than 20 minutes ago
			}
			rows = append(rows, fmt.Sprintf("[%d,%d,1,null,0.004,4096]", end-at*10, requests))
		}
		fmt.Fprintf(w, `{"interval_seconds":10,"columns":["time","requests","failed","latency","sync","bytes"],"rows":[%s]}`, strings.Join(rows, ","))
	})
	front := httptest.NewServer(pages)
	t.Cleanup(front.Close)
	p := openAt(t, front.URL+"/dashboard#cluster?range=60")
	highest := func(figure string) {
		t.Helper()
		p.awaitTrue(fmt.Sprintf("!!document.querySelector('#requests-chart')?.ariaLabel?.endsWith('highest %s')", figure))
	}
	highest("900")
	p.press("5 min")
	highest("70.0")
	do(p, chromedp.Reload())
	highest("70.0")
	do(p, chromedp.Evaluate[bool]("history.back(), true"))
	highest("900")
}

// TestNarrowScreens needs no sideways scrolling.
func TestNarrowScreens(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	key := "app/" + strings.Repeat("long", 40)
	put(t, client, key, strings.Repeat("value", 100))
	p := open(t, s, "")
	do(p, chromedp.EmulateViewport(390, 844))
	for view, words := range map[string]string{"#cluster": "leader", "#keys?prefix=app/&key=" + key: "longlong", "#leases": "no leases", "#clients?by=keys": "longlong"} {
		do(p, chromedp.Evaluate[bool](fmt.Sprintf("location.hash = %q, true", view)))
		p.await("main", words)
		if width := do(p, chromedp.Evaluate[int]("document.documentElement.scrollWidth")); width != 390 {
			t.Errorf("%s is %d pixels wide", view, width)
		}
	}
}
