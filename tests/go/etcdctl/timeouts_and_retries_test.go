package etcdctl

// These tests cover how a command that does one thing ends, and when it tries another endpoint.

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	. "quorate/tests/harness"
)

// silentServer completes HTTP/2's handshake and answers pings, but no request.
func silentServer(t *testing.T) string {
	return cleartextServer(t, func(_ http.ResponseWriter, request *http.Request) { <-request.Context().Done() })
}

func cleartextServer(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = &http.Protocols{}
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}

func TestEveryOneShotCommandEnds(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "s.db")
	for kind, endpoint := range map[string]string{"nobody listens": "unix://" + file + ".sock", "silent": silentServer(t)} {
		for _, command := range []string{
			"txn", "lease keep-alive --once 1", "snapshot save " + file + kind[:1], "compaction --physical 1", "user list", "history a",
		} {
			t.Run(kind+"/"+strings.Fields(command)[0], func(t *testing.T) {
				t.Parallel()
				process := calledAs(t, "quorate", "ctl --endpoints="+endpoint+" "+command)
				process.Stdin = strings.NewReader("\nput a b\n\n\n")
				said, _ := process.CombinedOutput()
				if process.ProcessState.ExitCode() <= 0 || !strings.Contains(string(said), "Error: ") {
					t.Errorf("%v: %s", process.ProcessState, said)
				}
			})
		}
	}
}

func TestRequestsLeaveAnEndpointThatStaysSilent(t *testing.T) {
	s := Single(t, Programs(t).Server)
	ctl := "ctl --endpoints=" + silentServer(t) + "," + s.ClientURL + " --dial-timeout=10s"
	says(t, ctl+" put greeting hello", 0, "OK")
	says(t, ctl+" get greeting", 0, "hello")
}

// failsAfterProbe answers the first call, which is the probe of a new connection, and passes the others to `fail`.
func failsAfterProbe(t *testing.T, fail http.HandlerFunc) string {
	var calls atomic.Int32
	return cleartextServer(t, func(writer http.ResponseWriter, request *http.Request) {
		if calls.Add(1) > 1 {
			fail(writer, request)
		}
	})
}

func TestAReadLeavesAnEndpointThatHangsAfterConnecting(t *testing.T) {
	s := Single(t, Programs(t).Server)
	says(t, "ctl --endpoints="+s.ClientURL+" put greeting hello", 0, "OK")
	hang := func(_ http.ResponseWriter, request *http.Request) { <-request.Context().Done() }
	endpoints := failsAfterProbe(t, hang) + "," + s.ClientURL
	says(t, "ctl --endpoints="+endpoints+" --keepalive-timeout=1s --command-timeout=50s get greeting", 0, "hello")
}

func TestAReadLeavesTheFirstOfTwoEndpointsAfterAReset(t *testing.T) {
	s := Single(t, Programs(t).Server)
	says(t, "ctl --endpoints="+s.ClientURL+" put greeting hello", 0, "OK")
	resets := cleartextServer(t, func(_ http.ResponseWriter, request *http.Request) {
		if !strings.Contains(request.URL.Path, "Health") {
			panic(http.ErrAbortHandler)
		}
	})
	says(t, "ctl --endpoints="+resets+","+s.ClientURL+" get greeting", 0, "hello")
}

func TestAnUnansweredWriteOfV2IsNotSentAgain(t *testing.T) {
	for _, hangs := range []bool{true, false} {
		var writes atomic.Int32
		fail := func(_ http.ResponseWriter, request *http.Request) {
			writes.Add(1)
			_ = request.ParseForm()
			if hangs {
				<-request.Context().Done()
			}
			panic(http.ErrAbortHandler)
		}
		endpoints := cleartextServer(t, fail) + "," + cleartextServer(t, fail)
		said, err := calledAs(t, "quorate", "ctl --v2 --no-sync --total-timeout=50s --endpoints="+endpoints+" set a b").CombinedOutput()
		if err == nil || writes.Load() != 1 {
			t.Errorf("%d writes, %v: %s", writes.Load(), err, said)
		}
	}
}

func TestAWriteLeavesAProxyThatReachesNoMember(t *testing.T) {
	s := Single(t, Programs(t).Server)
	cutOff := failsAfterProbe(t, func(writer http.ResponseWriter, _ *http.Request) {
		writer.Header().Set("Content-Type", "application/grpc")
		writer.Header().Set("Grpc-Status", "14")
		writer.Header().Set("Grpc-Message", "no endpoint can be reached: connection refused")
	})
	says(t, "ctl --endpoints="+cutOff+","+s.ClientURL+" put greeting hello", 0, "OK")
}

func TestLoadBalancersNeedNotPassTheProbe(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server)
	transport := &http.Transport{Protocols: &http.Protocols{}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.Endpoint()})
	forward.Transport = transport
	withoutMembers := cleartextServer(t, func(writer http.ResponseWriter, _ *http.Request) { writer.WriteHeader(http.StatusServiceUnavailable) })

	for _, refuse := range []http.HandlerFunc{
		http.NotFound,
		func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		func(_ http.ResponseWriter, request *http.Request) { <-request.Context().Done() },
	} {
		balancer := cleartextServer(t, func(writer http.ResponseWriter, request *http.Request) {
			if !strings.HasPrefix(request.UserAgent(), "quorate/") {
				t.Errorf("%s has no user agent", request.URL)
			}
			if strings.HasPrefix(request.URL.Path, "/etcdserverpb.") {
				forward.ServeHTTP(writer, request)
			} else {
				refuse(writer, request)
			}
		})
		says(t, "ctl --dial-timeout=6s --command-timeout=30s --endpoints="+withoutMembers+","+balancer+" put a b", 0, "OK")
	}
}

// etcdctl sets no deadline on these requests. Their retries must end all the same.
func TestCommandsEndBehindALoadBalancerWithoutMembers(t *testing.T) {
	t.Parallel()
	balancer := httptest.NewUnstartedServer(http.HandlerFunc(func(reply http.ResponseWriter, _ *http.Request) {
		http.Error(reply, "no healthy upstream", http.StatusServiceUnavailable)
	}))
	balancer.Config.Protocols = &http.Protocols{}
	balancer.Config.Protocols.SetUnencryptedHTTP2(true)
	balancer.Start()
	t.Cleanup(balancer.Close)

	for command, code := range map[string]int{"user list": 1, "user get a --detail": 1, "role add a": 1, "lease list": 2, "rollback a --to=1": 1} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			says(t, "ctl --endpoints="+balancer.URL+" --command-timeout=2s "+command, code, "503 Service Unavailable", "load balancer")
		})
	}
}

// A cluster without a quorum answers nothing in time. Client and server both keep the time, and the end of it may arrive as a
// failure of the transport; both programs must report a timeout, not a broken connection.
func TestOurEtcdctlRunsOutOfTime(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, server := range []string{programs.Peer, programs.Server} {
		c := StartCluster(t, server, 2)
		c.Members[1].Kill()
		peer := &session{t: t, binary: programs.PeerControl, server: c.Members[0], dir: t.TempDir()}
		ours := &session{t: t, binary: programs.Control, server: c.Members[0], dir: t.TempDir()}
		for _, args := range []string{"put a b", "get a", "get --stream a", "del a", "lease grant 5", "lease revoke 1", "compaction 1", "alarm list", "member list", "member remove 1"} {
			expected, got := "", ""
			var wait sync.WaitGroup
			for client, answer := range map[*session]*string{peer: &expected, ours: &got} {
				wait.Go(func() {
					*answer = timeIsOver.ReplaceAllString(client.run(command{args: "--command-timeout=500ms " + args}), "TIME IS OVER")
				})
			}
			wait.Wait()
			if expected != got || !strings.Contains(got, "TIME IS OVER") {
				t.Errorf("%s\n--- expected:\n%s\n--- got:\n%s", args, expected, got)
			}
		}
	}
}

// timeIsOver is what is said of a call that ran out of time: client and server both keep it, and whoever is first has the word.
// A server that is first may add a guess at the cause.
var timeIsOver = regexp.MustCompile(`rpc error: code = DeadlineExceeded desc = .*|context deadline exceeded|etcdserver: request timed out.*`)
