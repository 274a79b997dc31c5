package services

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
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
		s.applyAround(func() {
			s.putOnLease("app/lock/1")
			second.act()
		}, "app.yaml", "--prune").endsWith(second.code, second.text)
	}
}

// Each request of the command finds all locks in the opposite state.
func TestApplySucceedsBesideLocksThatComeAndGo(t *testing.T) {
	for _, limit := range []string{"128", "8"} {
		t.Run("limit "+limit, func(t *testing.T) {
			s := newScene(t, "--max-txn-ops="+limit)
			list := "list:\n" + strings.Repeat("- x\n", 40)
			s.write("app.yaml", list)
			s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

			s.write("app.yaml", "a: mine\n"+list)
			s.applyBeside(func(attempt int32) {
				for i := range 40 {
					if lock := fmt.Sprintf("app/list/%d/lock", i); (i+int(attempt))%2 == 0 {
						s.putOnLease(lock)
					} else {
						s.delete(lock)
					}
				}
			}, "app.yaml", "--prune").endsWith(0, "Changed 1 key in revision")
		})
	}
}

func TestApplyNoticesADeletionAmongManyKeys(t *testing.T) {
	s := newScene(t)
	list := "list:\n" + strings.Repeat("- x\n", 300)
	s.write("old.yaml", "a: old\nz: 1\n"+list)
	s.write("app.yaml", "a: mine\nz: 1\n"+list)
	s.write("theirs.yaml", "a: old\nzz: 1\n"+list)

	for flag, meanwhile := range map[string]func(){
		"--prune=false": func() { s.run(0, "Changed 2 keys", "config", "apply", "app", "theirs.yaml", "--prune") },
		"--prune":       func() { s.delete("app/z") },
	} {
		s.run(0, "", "config", "apply", "app", "old.yaml", "--prune", "--in-parts")
		s.applyAround(meanwhile, "app.yaml", flag).endsWith(1, "Nothing was written")
		s.prints("app/a\nold\n", "get", "app/a")
	}
}

func TestApplyWithoutRoomForItsGuardNoticesAnotherApply(t *testing.T) {
	s := newScene(t, "--max-txn-ops=4")
	s.write("app.yaml", "list: [a, b, c, d, e, f]\n")
	s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

	s.write("app.yaml", "list: [mine, b, c, d, e, f]\n")
	s.write("theirs.yaml", "list: [a, b, c, d, theirs]\n")
	meanwhile := func() { s.run(0, "Changed", "config", "apply", "app", "theirs.yaml", "--prune") }
	s.applyAround(meanwhile, "app.yaml", "--prune").endsWith(1, "Nothing was written")
	s.prints("", "config", "diff", "app", "theirs.yaml")

	// No comparison of a range sees a deletion, so the command finds it only after its write.
	s.write("app.yaml", "list: [mine, b, c, d, theirs]\n")
	s.write("theirs.yaml", "list: [a, b, c, d]\n")
	s.applyAround(meanwhile, "app.yaml", "--prune").endsWith(1, "the change was written, but another client")
}

func TestPruningWritesNoOtherKey(t *testing.T) {
	for _, limit := range []string{"128", "4"} {
		t.Run("limit "+limit, func(t *testing.T) {
			s := newScene(t, "--max-txn-ops="+limit)
			list := "list:\n" + strings.Repeat("- x\n", 70)
			s.write("app.yaml", "old: 1\n"+list)
			s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")

			s.write("app.yaml", list)
			s.run(0, "Changed 1 key", "config", "apply", "app", "app.yaml", "--prune")
			if fields := s.output("get", "app/", "--prefix", "-w", "fields"); strings.Count(fields, "\"Version\" : 1\n") != 70 {
				t.Errorf("a key was written again: %s", fields)
			}
		})
	}
}

func TestApplyDoesWithoutAGuardThatExceedsTheMemoryBudget(t *testing.T) {
	s := newScene(t, "--quorate-client-memory-bytes=1", "--max-txn-ops=1000")
	list := "list:\n" + strings.Repeat("- x\n", 8000)
	s.write("app.yaml", list)
	s.run(0, "", "config", "apply", "app", "app.yaml", "--in-parts")
	s.write("app.yaml", "a: new\n"+list)
	s.run(0, "Changed 1 key", "config", "apply", "app", "app.yaml", "--prune")
}

func TestApplyWritesAsManyKeysAsOneTransactionHolds(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "list:\n"+strings.Repeat("- x\n", 129))
	s.run(1, "--in-parts", "config", "apply", "app", "app.yaml", "--prune")
	s.write("app.yaml", "list:\n"+strings.Repeat("- x\n", 128))
	s.run(0, "Changed 128 keys in revision", "config", "apply", "app", "app.yaml", "--prune")
}

func TestABusyLockDoesNotExtendTheQuietPeriod(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	s.start("config", "run", "app", "--restart", "--wait=1s:1h", "--", "sh", "-c", `echo $V >> starts; exec sleep 1000`)
	s.awaitFile("starts", "1\n")

	s.put("app/v", "2")
	Eventually(t, time.Minute, "a restart", func() error {
		s.putOnLease("app/lock")
		if starts, _ := os.ReadFile(s.path("starts")); string(starts) != "1\n2\n" {
			return fmt.Errorf("the command has started with %q", starts)
		}
		return nil
	})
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
	t.Run("without trailers", func(t *testing.T) { reopensACutStream(t, false) })
	t.Run("with trailers", func(t *testing.T) { reopensACutStream(t, true) })
}

func reopensACutStream(t *testing.T, hasTrailers bool) {
	s := newScene(t)
	for _, words := range [][]string{{"watch", "k"}, {"lease", "keep-alive", "1", "--dial-timeout=1m"}} {
		var streams atomic.Int32
		p := s.prepare(words...)
		p.Args[3] = balancer(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.Write([]byte{0, 0, 0, 0, 100, 1})
			w.(http.Flusher).Flush()
			if strings.HasSuffix(r.URL.Path, "/Watch") || strings.HasSuffix(r.URL.Path, "/LeaseKeepAlive") {
				streams.Add(1)
				if hasTrailers {
					w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
				}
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
