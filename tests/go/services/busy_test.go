package services

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// applyBeside starts `config apply`, and calls a function with the number of each attempt before it arrives.
func (s *scene) applyBeside(meanwhile func(attempt int32), words ...string) *process {
	var attempts atomic.Int32
	p := s.prepare(append([]string{"config", "apply", "app"}, words...)...)
	p.Args[3] = s.relay(func(piece []byte) {
		if bytes.Contains(piece, []byte("mine")) {
			meanwhile(attempts.Add(1))
		}
	}, func([]byte) {})
	return p.launch()
}

func TestApplySucceedsBesideBusyKeys(t *testing.T) {
	for _, others := range []int{1, 150} {
		t.Run(fmt.Sprint(others, " other keys"), func(t *testing.T) {
			s := newScene(t)
			rest := "rest:\n" + strings.Repeat("- x\n", others)
			s.write("app.yaml", "a: old\n"+rest)
			s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

			locks := func(attempt int32) {
				s.putOnLease("app/leader")
				s.putOnLease(fmt.Sprint("app/z/", attempt))
			}
			for _, flag := range []string{"--prune=false", "--prune"} {
				s.write("app.yaml", "a: mine"+flag+"\n"+rest)
				s.applyBeside(locks, "app.yaml", flag).endsWith(0, "Changed 1 key")
			}
		})
	}
}

func TestPruningBesideBusyKeysNoticesOtherChanges(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "a: mine\nz: 1\n")
	for _, second := range []struct {
		act  func()
		code int
		text string
	}{
		{func() { s.put("app/lock/setting", "1") }, 1, "another client has changed"},
		{func() { s.put("app/z", "2") }, 1, "another client has changed"},
		{func() { s.delete("app/z") }, 1, "another client has changed"},
		{func() { s.delete("app/lock/") }, 0, "Changed 1 key"},
	} {
		s.delete("app/")
		s.put("app/a", "old", "app/z", "1")
		s.applyBeside(func(attempt int32) {
			switch attempt {
			case 1:
				s.putOnLease("app/lock/1")
			case 2:
				second.act()
			}
		}, "app.yaml", "--prune").endsWith(second.code, second.text)
	}
}

func TestAKeyOnALeaseDoesNotCountAsApplied(t *testing.T) {
	s := newScene(t)
	s.putOnLease("app/a")
	s.write("app.yaml", "a: held\n")
	s.run(1, "is on a lease", "config", "diff", "app", "app.yaml")
	s.run(1, "is on a lease", "config", "apply", "app", "app.yaml")
}

// balancer serves HTTP/2 without TLS, as a load balancer for gRPC does, and returns its address.
func balancer(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func TestAStreamThatIsCutInsideAMessageIsOpenedAgain(t *testing.T) {
	s := newScene(t)
	for _, words := range [][]string{{"watch", "k"}, {"lease", "keep-alive", "1", "--dial-timeout=1m"}} {
		var streams atomic.Int32
		p := s.prepare(words...)
		p.Args[3] = balancer(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.Write([]byte{0, 0, 0, 0, 100, 1})
			if strings.HasSuffix(r.URL.Path, "/Watch") || strings.HasSuffix(r.URL.Path, "/LeaseKeepAlive") {
				streams.Add(1)
			}
		})
		p.launch()
		Eventually(t, time.Minute, "a third stream", func() error {
			if streams.Load() < 3 {
				return fmt.Errorf("%v has opened %d", words, streams.Load())
			}
			return nil
		})
		p.kill()
	}
}

func TestAnUnansweredRenewalDoesNotEndALease(t *testing.T) {
	p := newScene(t).prepare("lease", "keep-alive", "1", "--dial-timeout=1s")
	p.Args[3] = balancer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	p.launch().endsWith(2, "Error")
}
