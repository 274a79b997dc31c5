package dashboard

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// TestTheOnlyMemberRestarts shows the age of the page while it cannot follow, and then catches up without a reload.
func TestTheOnlyMemberRestarts(t *testing.T) {
	s, front := Single(t, Programs(t).Server), newDoor(t, httptest.NewServer)
	put(t, Client(t, s), "app/a", "before")
	front.leadTo(s)
	p := openAt(t, front.URL+"/dashboard#keys?prefix=app/&key=app/a")
	p.await("#state", "healthy")
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")

	p.pause()
	p.await("#state", "paused")
	p.await("#age", "shows the state of", "paused")
	p.press("Resume")
	p.await("#state", "healthy")

	s.Signal(syscall.SIGTERM)
	s.AwaitExit(callLimit)
	p.await("#state", "no connection")
	p.await("#age", "shows the state of", "No member is responding")
	p.await("#watch-note", "may be stale")
	p.await("#value", "before")
	p.photograph("stale")

	// Opening the view again does not make its data newer.
	lostAt := evaluate[int64](p, "Date.now()")
	p.press("Leases")
	p.await("#leases", "No member is responding")
	p.press("Keys")
	p.await("#value", "before")
	p.await("#age", "shows the state of")
	p.awaitTrue(fmt.Sprintf("freshness.dueAt < Infinity && VIEW_ACTIONS.keys.readAt < %d", lostAt))

	// The page must not see the new process before its data has changed.
	front.leadTo(&Server{ClientURL: "http://" + Address(t)})
	s.Start("", "new")
	s.AwaitReady()
	put(t, Client(t, s), "app/a", "after")
	written := do(p, chromedp.Evaluate[int64]("Math.ceil(Date.now() / 1000)"))
	p.awaitTrue(fmt.Sprintf("Date.now() / 1000 > %d + 1", written))
	front.leadTo(s)

	p.await("#state", "healthy")
	p.await("#value", "after")
	p.await("#changes", "after")
	p.await("#watch-note", "Watching")
	p.awaitTrue("$('age').hidden")
	// The row has the time of the change, as the history has it, and not the time of its arrival.
	p.awaitTrue("$('history').querySelector('small').textContent.startsWith($('changes').rows[0].cells[0].textContent + ',')")
}

// TestMembersRestart loses the quorum, and then all members.
func TestMembersRestart(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	home := c.Members[0]
	put(t, Client(t, home), "app/a", "before")
	grant(t, Client(t, home), 1)
	p := open(t, home, "#keys?prefix=app/")
	p.awaitTrue("members.size === 3 && [...members.values()].every(seen => seen.status)")
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")

	c.Members[1].Kill()
	c.Members[2].Kill()
	p.await("#watch-note", "may be stale")
	p.await("#failure", "no leader")
	p.press("Users")
	p.await("#users", "needs a quorum")
	p.press("Backup")
	p.await("#backup-hint", "needs a quorum")

	home.Kill()
	p.await("#state", "no connection")
	p.awaitTrue("!$('facts').hasChildNodes()")
	c.StartAll()
	c.AwaitReady()
	put(t, Client(t, home), "app/b", "after")
	p.await("#state", "healthy")
	p.press("Keys")
	p.awaitRows("#keys", "a", "b")
	p.await("#changes", "after")
}

// TestEveryPageDuringARollingRestart stops each member in turn, and changes the cluster while that member is away.
func TestEveryPageDuringARollingRestart(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	furnish(t, Client(t, c.Members[0]))
	shell(t, c.Members[0], "", "quorate ctl backup start "+t.TempDir())
	p := open(t, c.Members[0], "#keys?prefix=config/shop/&key=config/shop/currency")
	do(p, chromedp.Evaluate[bool]("window.errors = [], onerror = text => errors.push(text), onunhandledrejection = event => errors.push(event.reason.stack), true"))
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")
	p.edit("config/shop/timeout", "a draft")

	for at, s := range c.Members {
		p.awaitTrue("members.size === 3 && [...members.values()].every(seen => seen.status)")
		s.Signal(syscall.SIGTERM)
		s.AwaitExit(callLimit)
		client, name := Client(t, c.Members[(at+1)%3]), "without-"+s.Name
		put(t, client, "config/shop/"+name, name)
		claim(t, client, "locks/"+name, grant(t, client, clientv3.LeaseID(at+1)), "")
		addUser(t, client, name, "config/", "config0", mayRead)
		p.await("#state", "1 of 3 unreachable")

		for _, view := range []struct{ name, query, box, text string }{
			{"cluster", "", "#members", "unreachable"},
			{"keys", "?prefix=config/shop/", "#keys", name},
			{"keys", "?prefix=config/shop/&key=config/shop/timeout", "#changes", name},
			{"leases", "", "#leases", name},
			{"services", "", "#claims", name},
			{"clients", "", "#clients-gaps", s.Name},
			{"users", "", "#users", name},
			{"backup", "", "#backup-facts", "running"},
		} {
			p.visit("#" + view.name + view.query)
			p.await(view.box, view.text)
			p.photograph(fmt.Sprintf("rolling-%s-%s", s.Name, view.name))
		}
		c.Start(s)
		p.await("#state", "healthy")
	}

	p.visit("#keys?key=config/shop/timeout")
	p.press("Save")
	p.await("#value", "a draft")
	Eventually(t, callLimit, "a page without notes", func() error {
		if !evaluate[bool](p, "$('changes').rows.length === 4 && $('age').hidden && $('warnings').hidden") {
			return Wanted("%s", p.text("body"))
		}
		return nil
	})
	if errors := do(p, chromedp.Evaluate[[]string]("errors")); len(errors) > 0 {
		t.Errorf("the script failed: %q", errors)
	}
}

// TestAWatchLeavesAMemberThatIsCutOff puts a proxy before each peer port, and breaks the links of the page's own member.
func TestAWatchLeavesAMemberThatIsCutOff(t *testing.T) {
	linked, cutOff := context.WithCancel(t.Context())
	defer cutOff()
	var homeURL atomic.Value
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		listening, err := url.Parse(s.PeerURL)
		Must(t, err)
		proxy := httputil.NewSingleHostReverseProxy(listening)
		proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
		front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if s.Name == "m0" || r.Header.Get("x-peer-urls") == homeURL.Load() {
				r = r.WithContext(linked)
			}
			proxy.ServeHTTP(w, r)
		}))
		t.Cleanup(front.Close)
		s.AddFlags("--listen-peer-urls=" + s.PeerURL)
		s.PeerURL = front.URL
		homeURL.CompareAndSwap(nil, front.URL)
	})
	home, other := c.Members[0], c.Members[1]
	put(t, Client(t, home), "app/a", "before")
	p := open(t, home, "#keys?prefix=app/")
	p.awaitTrue("members.size === 3 && [...members.values()].every(seen => seen.status)")
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")

	cutOff()
	client := Client(t, other)
	Eventually(t, callLimit, "a write", func() error {
		_, err := client.Put(within(t), "app/b", "after")
		return err
	})
	p.await("#changes", "after")
	p.awaitRows("#keys", "a", "b")
	p.await("#state", "1 of 3 cannot write")
	p.await("#warnings", "m0 is disconnected from the leader", "m0 served this page")
}

// TestAWatchLeavesAMemberThatHangsBehindALoadBalancer sends the first watch to one member, and all else to another.
func TestAWatchLeavesAMemberThatHangsBehindALoadBalancer(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	leader, hanging := c.Leader(), c.Followers()[0]
	first, others := newDoor(t, httptest.NewServer), newDoor(t, httptest.NewServer)
	first.leadTo(hanging)
	others.leadTo(leader)
	balancer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v3/watch" && len(first.requests()) == 0 {
			first.ServeHTTP(w, r)
		} else {
			others.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(balancer.Close)
	p := openAt(t, balancer.URL+"/dashboard#keys?prefix=app/")
	p.await("#state", "healthy")
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")

	hanging.Pause()
	t.Cleanup(func() { hanging.Signal(syscall.SIGCONT) })
	put(t, Client(t, leader), "app/a", "after")
	put(t, Client(t, leader), "elsewhere", "v")
	p.await("#changes", "after")

	// The watch moves past other keys' revisions, or their compaction would look like a gap in the list.
	p.awaitTrue("watch.next === '4' && $('changes').rows.length === 1")
}

func TestAnEarlierCopyOfTheDataIsPutBack(t *testing.T) {
	s := Single(t, Programs(t).Server)
	restart := func(command string) {
		t.Helper()
		s.Signal(syscall.SIGTERM)
		s.AwaitExit(callLimit)
		shell(t, s, "", fmt.Sprintf(command, s.DataDir))
		s.Start("", "new")
		s.AwaitReady()
	}
	restart("cp -a %[1]q %[1]q.copy")
	p := open(t, s, "#keys?prefix=app/&key=app/a")
	p.await("#state", "healthy")
	p.click("#watch-prefix")
	p.await("#watch-note", "Watching")
	for _, name := range []string{"a", "b", "c"} {
		put(t, Client(t, s), "app/"+name, "lost")
	}
	p.awaitRows("#keys", "a", "b", "c")
	p.await("#value", "lost")
	p.await("#changes", "app/c")

	restart("rm -r %[1]q && mv %[1]q.copy %[1]q")
	put(t, Client(t, s), "app/a", "kept")
	p.awaitRows("#keys", "a")
	p.await("#value", "kept")
	p.await("#changes", "gone back")
	put(t, Client(t, s), "app/d", "later")
	p.await("#changes", "later")
	p.awaitTrue("!/lost/.test($('keys-view').innerText)")
}
