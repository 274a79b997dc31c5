package dashboard

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// TestReplicas shows replicas with their lag, and counts their failures apart from those of the voters.
func TestReplicas(t *testing.T) {
	binary := Programs(t).Server
	voter, first, second := NewServer(t, binary, "m0"), NewServer(t, binary, "r0", "--quorate-replica"), NewServer(t, binary, "r1", "--quorate-replica")
	for _, s := range []*Server{voter, first, second} {
		s.Start("m0="+voter.PeerURL, "auto")
		s.AwaitReady()
	}
	put(t, Client(t, voter), "key", "value")

	p := open(t, voter, "")
	p.await("#members tr:nth-child(2)", "r0", "replica", " 0 behind", "lag ")
	p.await("#members tr:nth-child(3)", "r1", "replica", " 0 behind", "lag ")
	p.await("#state", "healthy")
	if members := p.text("#members"); strings.Contains(members, "learner") || strings.Count(members, "lag ") != 2 {
		t.Errorf("members: %s", members)
	}
	p.photograph("replicas")

	second.Kill()
	p.await("#state", "1 replica unhealthy")
	p.await("#warnings", "Replica r1 is unreachable")
	p.await("#members tr:nth-child(3)", "unreachable replica")
	p.photograph("replica-down")

	// A replica cannot tell a lost quorum from a broken network link.
	voter.Kill()
	p.await("#state", "cut off")
	p.await("#failure", "Only replicas are responding")
	p.await("#members tr:nth-child(2)", "replica no leader")
	p.photograph("replica-cut-off")
}

// TestALaggingReplica opens the page at a replica, through a proxy that adds 90 s to its lag.
func TestALaggingReplica(t *testing.T) {
	binary := Programs(t).Server
	voter, replica := NewServer(t, binary, "m0"), NewServer(t, binary, "r0", "--quorate-replica")
	for _, s := range []*Server{voter, replica} {
		s.Start("m0="+voter.PeerURL, "auto")
		s.AwaitReady()
	}
	behind, err := url.Parse(replica.ClientURL)
	Must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(behind)
	proxy.ModifyResponse = func(reply *http.Response) error {
		if reply.Request.URL.Path != "/metrics" {
			return nil
		}
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)

		// The page sums the lines of a metric.
		reply.Body = io.NopCloser(strings.NewReader("quorate_replica_lag_seconds 90\n" + string(text)))
		reply.Header.Del("Content-Length")
		return err
	}
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Accept-Encoding")
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)

	p := openAt(t, front.URL+"/dashboard")
	p.await("#members tr:nth-child(2)", "replica", "lag 1 min")
}
