package migration

import (
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	. "quorate/tests/harness"
)

// From 3.5 on, etcd does not end while a connection that has sent nothing is open. A request leaves such a one if it starts to dial
// just before the last connection becomes free. With etcd's short answer that is rare, so Go's own server gives a long one here.
// The test is not parallel, because closing that server closes the idle connections of every test.
func TestTheRequestAfterAHealthCheckOpensNoConnection(t *testing.T) {
	var connections atomic.Int32
	pages := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 1<<20)) }))
	pages.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			connections.Add(1)
		}
	}
	pages.Start()
	defer pages.Close()

	s := NewServer(t, Programs(t).Peer, "unstarted")
	s.PagesURL = pages.URL
	Must(t, s.Healthy())
	Page(t, pages.URL+"/version")

	if count := connections.Load(); count != 1 {
		t.Fatalf("two requests in a row opened %d connections", count)
	}
}
