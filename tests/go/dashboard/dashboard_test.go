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
	path := ""
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if found, err := exec.LookPath(name); err == nil {
			path = found
			break
		}
	}
	if path == "" {
		t.Fatal("the dashboard is tested in a browser: install Debian's package chromium")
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

// text is what an element shows.
func (p *page) text(selector string) string {
	p.t.Helper()
	text := do(p, chromedp.Evaluate[string](fmt.Sprintf("document.querySelector(%q)?.innerText ?? ''", selector)))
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
		if !do(p, chromedp.Evaluate[bool](script)) {
			return Wanted("no button %q on the page: %s", text, p.text("main"))
		}
		return nil
	})
}

// write puts a text into the field of an editor, as typing does.
func (p *page) write(field, text string) {
	p.t.Helper()
	script := fmt.Sprintf("(() => { const field = document.querySelector(%q); field.value = %q; field.dispatchEvent(new Event('input')); return true; })()", field, text)
	do(p, chromedp.Evaluate[bool](script))
}

// awaitTrue waits until an expression of the page is true.
func (p *page) awaitTrue(expression string) {
	p.t.Helper()
	Eventually(p.t, callLimit, "the page", func() error {
		if !do(p, chromedp.Evaluate[bool](expression)) {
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
	do(p, chromedp.Evaluate[bool](script+fmt.Sprintf("document.querySelector(%q).requestSubmit(); true", form)))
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
	p.await("#members", "not responding")
	p.await("#state", "1 of 3 unreachable")
	follower.Signal(syscall.SIGCONT)
	p.await("#state", "healthy")
	leader.Pause()
	t.Cleanup(func() { leader.Signal(syscall.SIGCONT) })
	p.await("#warnings", leader.Name+" is not responding", "served this page")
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
		p.awaitTrue(fmt.Sprintf("document.querySelector('#requests-chart').ariaLabel.endsWith('highest %s')", figure))
	}
	highest("900")
	p.press("5 min")
	highest("70.0")
	do(p, chromedp.Reload())
	highest("70.0")
	do(p, chromedp.Evaluate[bool]("history.back(), true"))
	highest("900")
}

// TestEditing changes and deletes keys, and never what another client changed unseen.
func TestEditing(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	lease, err := client.Grant(within(t), 600)
	Must(t, err)
	put(t, client, "app/a", "one\ntwo", clientv3.WithLease(lease.ID))
	put(t, client, "app/bytes", "\x00a\xff")
	p := open(t, s, "#keys?prefix=app/&key=app/a")
	p.await("#value", "one two")
	p.press("Watch")
	p.await("#watch-note", "Watching")

	p.press("Edit")
	p.write("#editor-value", "three\nfour")
	p.press("Save")
	p.await("#key-note", "was saved")
	p.await("#changes", "app/a", "three four")
	reply, err := client.Get(within(t), "app/a")
	Must(t, err)
	if kv := reply.Kvs[0]; string(kv.Value) != "three\nfour" || kv.Lease != int64(lease.ID) {
		t.Errorf("saved: %q with lease %x", kv.Value, kv.Lease)
	}

	p.press("Edit")
	p.write("#editor-value", "mine")
	put(t, client, "app/a", "theirs")
	p.press("Save")
	p.await("#key-note", "Another client changed this key")
	p.await("#value", "theirs")
	if value := valueOf(t, client, "app/a"); value != "theirs" {
		t.Errorf("overwritten unseen: %q", value)
	}
	p.press("Save")
	p.await("#value", "mine")
	if value := valueOf(t, client, "app/a"); value != "mine" {
		t.Errorf("not saved: %q", value)
	}

	p.press("Delete")
	p.await("#confirm-name", "app/a")
	p.press("Cancel")
	if value := valueOf(t, client, "app/a"); value != "mine" {
		t.Errorf("deleted without confirmation: %q", value)
	}
	confirm := func() { do(p, chromedp.Evaluate[bool]("document.querySelector('#confirm-yes').click(), true")) }
	p.press("Delete")
	put(t, client, "app/a", "changed behind the question")
	confirm()
	p.await("#key-note", "was not deleted")
	p.await("#value", "changed behind the question")
	p.press("Delete")
	confirm()
	p.await("#key-note", "The key was deleted")
	p.await("#changes", "deleted")
	p.press("Stop")
	p.await("#watch-note", "was stopped")

	p.press("bytes")
	p.await("#value", `\x00a\xff`)
	p.press("Edit")
	p.write("#editor-value", `\x00b\xff`)
	p.press("Save")
	p.await("#value", `\x00b\xff`)
	if value := valueOf(t, client, "app/bytes"); value != "\x00b\xff" {
		t.Errorf("bytes: %q", value)
	}
	p.press("New key")
	p.write("#editor-name", "app/new")
	p.write("#editor-value", "fresh")
	p.press("Save")
	p.await("#value", "fresh")
	p.await("#keys", "new")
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

// TestPagesOfTheirOwn shows a cluster as healthy whose client URLs speak gRPC only.
func TestPagesOfTheirOwn(t *testing.T) {
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		s.PagesURL = "http://" + Address(t)
		s.AddFlags("--listen-client-http-urls=" + s.PagesURL)
	})
	p := open(t, c.Leader(), "")
	p.await("#state", "healthy")
	p.await("#members", "m0", "m1", "m2", "leader", "running; URLs unreachable")
	follower := c.Followers()[0]
	follower.Kill()
	p.await("#state", "1 of 3 unreachable")
}

// TestV2Keys walks through the tree of the v2 API.
func TestV2Keys(t *testing.T) {
	s := Single(t, Programs(t).Server)
	for _, put := range []string{"a?value=1", "d/e?value=<b>deep</b>", "d/leaves?value=soon&ttl=500", "d/f/g?value=2"} {
		path, query, _ := strings.Cut(put, "?")
		form, err := url.ParseQuery(query)
		Must(t, err)
		request, err := http.NewRequest("PUT", s.ClientURL+"/v2/keys/"+path, strings.NewReader(form.Encode()))
		Must(t, err)
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		response, err := http.DefaultClient.Do(request)
		Must(t, err)
		response.Body.Close()
		if response.StatusCode != http.StatusCreated {
			t.Fatalf("%s: %s", put, response.Status)
		}
	}
	p := open(t, s, "#keys")
	p.await("#keys", "no keys")
	p.press("v2")
	p.await("#keys", "a", "d/")
	p.press("d/")
	p.await("#keys", "e", "f/", "leaves", " s")
	p.press("e")
	p.await("#value", "<b>deep</b>")
	p.press("leaves")
	p.await("#value", "soon")
	p.await("#key-facts", "s left")
	p.photograph("v2")
	p.press("f/")
	p.await("#keys", "g")
	p.press("all")
	p.await("#keys", "a", "d/")
	p.submit("#browse", map[string]string{"#prefix": "/none"})
	p.await("#keys", "Key not found")
	p.press("v3")
	p.await("#keys", "no keys")
}

// TestHostileNames shows keys and values as text, whatever they contain.
func TestHostileNames(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	key := `<img src=x onerror="document.title='broken'">`
	put(t, client, key, `<script>document.title='broken'</script>`)
	put(t, client, "bytes\x00\xff", "\x01\xfe")
	put(t, client, "line\nbreak\u202e", "in-the-name")
	p := open(t, s, "#keys")
	p.await("#keys", key, `bytes\x00\xff`)
	p.press(key)
	p.await("#value", "<script>document.title='broken'</script>")
	p.press(`bytes\x00\xff`)
	p.await("#value", `\x01\xfe`)
	p.press(`line\x0abreak\xe2\x80\xae`)
	p.await("#value", "in-the-name")
	title, images := do(p, chromedp.Title()), do(p, chromedp.Evaluate[int]("document.images.length"))
	if title != "Quorate" || images != 0 {
		t.Errorf("a key became part of the page: title %q, %d images", title, images)
	}
}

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
	p.await("#key-note", "Permission denied")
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
