package dashboard

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

// door is an address that leads to a server of the test's choice, as a tunnel or a load balancer does.
type door struct {
	*httptest.Server
	t *testing.T

	lock   sync.Mutex
	target *url.URL
	// seen has the paths of the requests since the last call of leadTo, followed by " with a token" where that applies.
	seen []string
	// refuseHistory is the number of requests for the history that still get status 401.
	refuseHistory int
	// forged is a metric that gets the value 1.
	forged string
	// withheld is a path that gets status 502.
	withheld string
}

func newDoor(t *testing.T, start func(http.Handler) *httptest.Server) *door {
	d := &door{t: t}
	d.Server = start(d)
	t.Cleanup(func() {
		d.CloseClientConnections()
		d.Close()
	})
	return d
}

func (d *door) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.lock.Lock()
	note := r.URL.Path
	if r.Header.Get("Authorization") != "" {
		note += " with a token"
	}
	d.seen = append(d.seen, note)
	target, forged, withheld := d.target, d.forged, d.withheld
	refuses := r.URL.Path == "/dashboard/history" && d.refuseHistory > 0
	if refuses {
		d.refuseHistory--
	}
	d.lock.Unlock()

	if refuses {
		w.WriteHeader(http.StatusUnauthorized)
		return
	}
	if r.URL.Path == withheld {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	if forged != "" && r.URL.Path == "/metrics" {
		_, text := Page(d.t, target.String()+"/metrics")
		w.Header().Set("Access-Control-Allow-Origin", "*")
		io.WriteString(w, regexp.MustCompile("(?m)^"+forged+" .*$").ReplaceAllString(text, forged+" 1"))
		return
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	proxy.ServeHTTP(w, r)
}

func (d *door) leadTo(s *Server) {
	target, err := url.Parse(s.ClientURL)
	Must(d.t, err)
	d.lock.Lock()
	defer d.lock.Unlock()
	d.target, d.seen = target, nil
}

func (d *door) withhold(path string) {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.withheld = path
}

func (d *door) requests() []string {
	d.lock.Lock()
	defer d.lock.Unlock()
	return slices.Clone(d.seen)
}

// sawOnly fails the test if the door saw any other request.
func (d *door) sawOnly(allowed ...string) {
	d.t.Helper()
	if others := slices.DeleteFunc(d.requests(), func(note string) bool { return slices.Contains(allowed, note) }); len(others) > 0 {
		d.t.Errorf("the page sent %q", others)
	}
}

// twinOf starts another cluster of one member, with the cluster ID and the member ID of s.
func twinOf(t *testing.T, binary string, s *Server) *Server {
	t.Helper()
	twin := NewServer(t, binary, s.Name, "--listen-peer-urls=http://"+Address(t), "--cors=*")
	twin.PeerURL = s.PeerURL
	twin.Start("", "new")
	twin.AwaitReady()
	ours, err := s.Status()
	Must(t, err)
	theirs, err := twin.Status()
	Must(t, err)
	if ours.Header.ClusterId != theirs.Header.ClusterId || ours.Header.MemberId != theirs.Header.MemberId {
		t.Fatalf("the IDs differ: %v and %v", ours.Header, theirs.Header)
	}
	return twin
}

func enableAuth(t *testing.T, s *Server) {
	t.Helper()
	client := Client(t, s)
	_, err := client.UserAdd(within(t), "root", "root-password")
	Must(t, err)
	_, err = client.UserGrantRole(within(t), "root", "root")
	Must(t, err)
	_, err = client.AuthEnable(within(t))
	Must(t, err)
}

func (p *page) logIn() {
	p.t.Helper()
	p.await("#state", "login required")
	p.submit("#login-form", map[string]string{"#login-name": "root", "#login-password": "root-password"})
}

func (p *page) create(key string) {
	p.t.Helper()
	p.press("New key")
	p.write("#editor-name", key)
	p.write("#editor-value", "on")
	p.press("Save")
}

// pause stops the page's refreshes and waits for the last one, so that the user's next action makes the next request.
func (p *page) pause() {
	p.t.Helper()
	p.press("Pause")
	p.awaitTrue("!isTicking && !isReadingLogin && !isReadingHealth && freshness.dueAt < Infinity && ![...members.values()].some(seen => seen.isAsked)")
}

// TestAnAdvertisedURLLeadsElsewhere sends only anonymous requests for metrics to a URL of another cluster, also while the
// page's own member is down. Changes and passwords go to no other member.
func TestAnAdvertisedURLLeadsElsewhere(t *testing.T) {
	for name, binary := range map[string]string{"quorate": Programs(t).Server, "etcd": Programs(t).Peer} {
		t.Run(name, func(t *testing.T) {
			other, wrong := Single(t, binary), newDoor(t, httptest.NewServer)
			put(t, Client(t, other), "config", "theirs")
			wrong.leadTo(other)
			c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
				s.AddFlags("--advertise-client-urls=" + wrong.URL + "," + s.ClientURL)
			})
			home := c.Followers()[0]
			put(t, Client(t, home), "config", "ours")
			enableAuth(t, home)
			defer wrong.sawOnly("/metrics")

			p := open(t, home, "#keys?key=config")
			p.logIn()
			p.await("#state", "healthy")
			p.awaitTrue("[...members.values()].every(seen => seen.status)")
			home.Kill()
			p.await("#warnings", "served this page")
			p.press("Go")
			p.press("config")
			p.await("#value", "ours")
			p.create("maintenance")
			p.await("#editor-note", "was not sent", "another member")
			p.photograph("not-sent")
			p.press("Log out")
			p.press("Discard and log out")
			p.await("#login-reason", "You have logged out.")
			p.logIn()
			p.await("#login-failure", "was not sent")
		})
	}
}

// TestATwinAtAnAdvertisedURL shows nothing of a cluster with equal IDs, and does not count it as the member that died.
func TestATwinAtAnAdvertisedURL(t *testing.T) {
	// A cluster that grew from one member keeps the IDs of every single member with the same peer URL.
	wrong := newDoor(t, httptest.NewServer)
	first := Single(t, Programs(t).Server, "--advertise-client-urls="+wrong.URL)
	twin := twinOf(t, Programs(t).Server, first)
	wrong.leadTo(twin)
	defer wrong.sawOnly("/metrics")
	home := NewServer(t, Programs(t).Server, "m1")
	_, err := Client(t, first).MemberAdd(within(t), []string{home.PeerURL})
	Must(t, err)
	home.Start("m0="+first.PeerURL+",m1="+home.PeerURL, "existing")
	home.AwaitReady()

	p := open(t, home, "")
	p.await("#members", "URLs not confirmed")
	first.Kill()
	p.await("#state", "no leader")
	p.await("#warnings", "m0 is unreachable")
	p.photograph("twin")
}

// TestATwinTakesThePagesAddress sends no change, token or password to a cluster with equal IDs behind a moved tunnel.
func TestATwinTakesThePagesAddress(t *testing.T) {
	for name, binary := range map[string]string{"quorate": Programs(t).Server, "etcd": Programs(t).Peer} {
		t.Run(name, func(t *testing.T) {
			s, tunnel := Single(t, Programs(t).Server), newDoor(t, httptest.NewServer)
			twin := twinOf(t, binary, s)
			put(t, Client(t, s), "config", "ours")
			put(t, Client(t, twin), "config", "theirs")
			enableAuth(t, s)
			tunnel.leadTo(s)
			p := openAt(t, tunnel.URL+"/dashboard#keys?key=config")
			p.logIn()
			p.await("#value", "ours")
			p.await("#state", "healthy")

			p.pause()
			tunnel.leadTo(twin)
			defer tunnel.sawOnly("/metrics")
			p.create("maintenance")
			p.await("#editor-note", "was not sent", "Reload")
			p.press("Resume")
			p.await("#state", "no connection")
			p.await("#failure", "Reload")
			p.photograph("replaced")
			p.press("Log out")
			p.press("Discard and log out")
			p.await("#login-reason", "no member confirmed")
			p.logIn()
			p.await("#login-failure", "was not sent")
		})
	}
}

// TestARestartNeedsNoReload recognises a single member by its timeline.
func TestARestartNeedsNoReload(t *testing.T) {
	s := Single(t, Programs(t).Server)
	put(t, Client(t, s), "config", "ours")
	p := open(t, s, "#keys")
	p.await("#state", "healthy")
	s.Kill()
	p.await("#state", "no connection")
	s.Start("", "new")
	p.await("#state", "healthy")
	p.create("maintenance")
	p.await("#value", "on")
}

// TestATwinOfSeveralMembers refuses a member whose IDs and connections are right, if its log or its data differs.
func TestATwinOfSeveralMembers(t *testing.T) {
	for name, metric := range map[string]string{
		"data":        "quorate_state_digest",
		"term":        "quorate_raft_term",
		"shorter log": "quorate_raft_last_index",
	} {
		t.Run(name, func(t *testing.T) {
			// Two such clusters need two networks, so a member with one forged metric plays the twin.
			wrong := newDoor(t, httptest.NewServer)
			wrong.forged = metric
			c := StartClusterOf(t, Programs(t).Server, 2, func(s *Server) {
				if s.Name == "m1" {
					s.AddFlags("--advertise-client-urls=" + wrong.URL)
				}
			})
			wrong.leadTo(c.Members[1])
			defer wrong.sawOnly("/metrics")
			put(t, Client(t, c.Members[0]), "config", "ours")
			p := open(t, c.Members[0], "")
			p.await("#members", "URLs not confirmed")
		})
	}
}

// TestABusyCluster confirms members whose logs grow between any two looks.
func TestABusyCluster(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 3)
	client := Client(t, c.Leader())
	ctx, stop := context.WithCancel(context.Background())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	writers.Go(func() {
		for ctx.Err() == nil {
			client.Put(ctx, "counter", "v")
		}
	})

	p := open(t, c.Followers()[0], "")
	p.await("#state", "healthy")
	p.awaitTrue("[...members.values()].every(seen => seen.status)")
}

// TestALoadBalancer accepts another member of the cluster at the page's own address.
func TestALoadBalancer(t *testing.T) {
	c, balancer := StartCluster(t, Programs(t).Server, 3), newDoor(t, httptest.NewServer)
	put(t, Client(t, c.Leader()), "config", "ours")
	followers := c.Followers()
	balancer.leadTo(followers[0])
	p := openAt(t, balancer.URL+"/dashboard#keys?key=config")
	p.await("#value", "ours")
	p.await("#state", "healthy")
	balancer.leadTo(followers[1])
	followers[0].Kill()
	p.await("#warnings", followers[0].Name+" is unreachable")
	p.create("maintenance")
	p.await("#value", "on")
}

// TestALoadBalancerThatRotates sends the requests for metrics to one member, and all other requests to another.
func TestALoadBalancerThatRotates(t *testing.T) {
	c := StartCluster(t, Programs(t).Server, 2)
	pages := http.NewServeMux()
	for at, path := range []string{"/metrics", "/"} {
		target, err := url.Parse(c.Members[at].ClientURL)
		Must(t, err)
		pages.Handle(path, httputil.NewSingleHostReverseProxy(target))
	}
	balancer := httptest.NewServer(pages)
	t.Cleanup(balancer.Close)

	p := openAt(t, balancer.URL+"/dashboard#keys")
	p.await("#state", "healthy")
	p.await("#keys", "no keys")
	put(t, Client(t, c.Leader()), "config", "ours")
	p.awaitRows("#keys", "config")
	p.press("Clients")
	p.await("#limits", "must keep this browser on one member")
}

// TestURLsThatMeanNothing asks no loopback URL from behind a tunnel, and no http URL from an https page.
func TestURLsThatMeanNothing(t *testing.T) {
	for name, start := range map[string]func(http.Handler) *httptest.Server{"tunnel": httptest.NewServer, "https": httptest.NewTLSServer} {
		t.Run(name, func(t *testing.T) {
			front, direct := newDoor(t, start), newDoor(t, httptest.NewServer)
			c := StartClusterOf(t, Programs(t).Server, 2, func(s *Server) {
				if s.Name == "m1" {
					s.AddFlags("--advertise-client-urls=" + direct.URL)
				} else if name == "https" {
					s.AddFlags("--advertise-client-urls=" + front.URL)
				}
			})
			front.leadTo(c.Members[0])
			direct.leadTo(c.Members[1])
			defer direct.sawOnly()
			p := openAt(t, front.URL+"/dashboard")
			p.await("#state", "healthy")
			p.await("#members", "running; URLs unreachable")
		})
	}
}
