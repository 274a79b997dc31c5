package etcdctl

// These tests cover how a command that does one thing ends, and when it tries another endpoint.

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// silentServer completes HTTP/2's handshake and answers pings, but no request.
func silentServer(t *testing.T) string {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		<-request.Context().Done()
	}))
	server.Config.Protocols = &http.Protocols{}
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
	ctl := "ctl --endpoints=" + silentServer(t) + "," + s.ClientURL
	says(t, ctl+" put greeting hello", 0, "OK")
	says(t, ctl+" get greeting", 0, "hello")
}
