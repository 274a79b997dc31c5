package cluster

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// entrance starts a proxy with a command line, and gives its log once it says that it is ready.
func entrance(t *testing.T, ready string, line ...string) *Log {
	t.Helper()
	log := Beside(t, line...)
	Eventually(t, ReadyLimit, ready, func() error {
		if !strings.Contains(log.Text(), ready) {
			return Wanted("%s", log.Text())
		}
		return nil
	})
	return log
}

// gateway starts one before the endpoints and gives its address and its log.
func gateway(t *testing.T, binary string, endpoints ...string) (string, *Log) {
	t.Helper()
	address := Address(t)
	return address, entrance(t, "ready to proxy client requests", binary, "gateway", "--listen-addr", address,
		"--endpoints="+strings.Join(endpoints, ","), "start", "--retry-delay", "200ms")
}

// connectUntilLogged opens connections, which go to one endpoint after the other, until the gateway logs the message about the member.
func connectUntilLogged(t *testing.T, address string, log *Log, message string, member *Server) {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: ReadyLimit}
	Eventually(t, ReadyLimit, message, func() error {
		response, err := client.Get("http://" + address + "/version")
		Must(t, err)
		response.Body.Close()
		if !strings.Contains(log.Text(), fmt.Sprintf(`%q,"address":%q`, message, member.Endpoint())) {
			return Wanted("%s", log.Text())
		}
		return nil
	})
}

// A client of the gateway alone goes on while members die and come back; both gateways tell of it alike.
func TestGateway(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		c := start(t)
		var endpoints []string
		for _, s := range c.Members {
			endpoints = append(endpoints, s.ClientURL)
		}
		address, log := gateway(t, binary, endpoints...)
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, DialTimeout: CallLimit})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		writing := startLoad(t, client, 2)
		writing.goesOn(t, "the start", 50)
		for _, s := range c.Members {
			s.Kill()
			s.CloseConn()
			writing.goesOn(t, "a death", 50)
			connectUntilLogged(t, address, log, "deactivated endpoint", s)
			c.Start(s)
			s.AwaitReady()
			connectUntilLogged(t, address, log, "activated", s)
		}
		writing.end()
		holdsAll(t, c.Members[0], writing.writes)
	}
}

// With the default --retry-delay, a gateway that remembers refusals has no endpoint left after the last restart.
func TestTheGatewayUsesEachMemberAgainAfterARollingRestart(t *testing.T) {
	t.Parallel()
	c, address := start(t), Address(t)
	log := entrance(t, "ready to proxy client requests", Programs(t).Server, "gateway", "start", "--listen-addr", address,
		"--endpoints="+strings.Join(clientURLs(c.Members), ","), "--retry-delay=1h")
	for _, s := range c.Members {
		s.Kill()
		s.CloseConn()
		connectUntilLogged(t, address, log, "deactivated endpoint", s)
		c.Start(s)
		s.AwaitReady()
		connectUntilLogged(t, address, log, "activated", s)
	}
}

// Command lines that start nothing end both gateways alike, and the proxies, too.
func TestGatewaysCommandLine(t *testing.T) {
	t.Parallel()
	run := func(binary, program string, args []string) string {
		process := exec.Command(binary, append([]string{program}, args...)...)
		text, _ := process.CombinedOutput()
		var shown []string
		for line := range strings.Lines(string(text)) {
			// Our gateway gives this flag another meaning, which its help explains.
			if strings.HasPrefix(strings.TrimSpace(line), "--retry-delay duration") {
				shown = append(shown, "--retry-delay duration")
			} else if !strings.HasPrefix(line, "{") {
				shown = append(shown, strings.TrimRight(line, "\n"))
			}
		}
		return fmt.Sprint(process.ProcessState.ExitCode(), " ", strings.Join(shown, "\n"))
	}
	for _, args := range [][]string{
		{"start", "--endpoints", "nonsense"}, {"start", "--listen-addr", "nonsense"}, {"start", "--endpoints", "127.0.0.1:7", "--listen-addr", "127.0.0.1:7"},
		{"start", "--nosuch"}, {"start", "--retry-delay", "x"}, {"start", "--help"}, {"start", "--endpoints"}, {"start", "word", "--nosuch"},
		{"start", "--endpoints="}, {"--endpoints=nonsense", "start"}, {"--endpoints", "nonsense", "start"}, {"--nosuch=1", "start"},
		nil, {"--help"}, {"-h"}, {"help"}, {"help", "start"}, {"--help", "start"}, {"--nosuch"}, {"--nosuch", "start"}, {"-x"}, {"--version"},
	} {
		for _, program := range []string{"gateway", "grpc-proxy"} {
			if program == "grpc-proxy" && len(args) > 0 && (args[0] == "start" || strings.Contains(args[0], "=") || args[0] == "--endpoints") {
				continue // its flags are explained in other words, and it would start
			}
			expected, got := run(Programs(t).Peer, program, args), run(Programs(t).Server, program, args)
			if expected != got {
				t.Errorf("%s %v\n--- expected:\n%s\n--- got:\n%s", program, args, expected, got)
			}
		}
	}

	// etcd prints its help, and succeeds.
	if got := run(Programs(t).Server, "gateway", []string{"nosuch"}); !strings.HasPrefix(got, "1 Error: unknown command") {
		t.Errorf("an unknown command gives %s", got)
	}
}
