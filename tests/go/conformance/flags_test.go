package conformance

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Command lines that end by themselves: how flags are read (`--version` ends a start that nothing else ends) and the rules
// between them. Variables stand in front.
const commandLines = `
--snapshot-count=0b11 --version
--max-txn-ops=1_000 --version
--max-txn-ops=017 --version
--max-txn-ops=08
--max-txn-ops=-1
--max-txn-ops=+1
--max-txn-ops
--quota-backend-bytes=-0x10 --version
--max-concurrent-streams=0x10 --version
--max-concurrent-streams=4294967296
--max-learners=9223372036854775808
--heartbeat-interval=0x100
--corrupt-check-time=5
--pre-vote=T --version
--pre-vote=yes
-v -force --snapshot=x --version
--v2-deprecation=gone,write-only --version
--v2-deprecation=gone,x
--log-level=DEBUG --log-level= --version
--feature-gates=x=true
--initial-cluster-state=x
--listen-peer-urls=http://127.0.0.1:1/path
--version=x
--version x
--bogus
---x
-
--initial-advertise-peer-urls=http://:2380
--advertise-client-urls=http://:2379
--listen-client-urls=
--listen-client-urls=http://127.0.0.1:2379
--election-timeout=50001
--heartbeat-interval=0
--auto-compaction-mode=x
--compact-hash-check-time=-1s
--tls-min-version=TLS1.3 --tls-max-version=TLS1.2
--tls-min-version=TLS1.3 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
--feature-gates=LeaseCheckpointPersist=true
--logger=x
--log-format=x
--log-outputs=default,stderr
--log-outputs=/no/such
--enable-log-rotation
--enable-distributed-tracing --distributed-tracing-sampling-rate=-1
--config-file=/no
--listen-metrics-urls=https://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:1
--listen-client-urls=https://127.0.0.1:0 --advertise-client-urls=https://127.0.0.1:1 --listen-peer-urls=http://127.0.0.1:0
--name=other --initial-cluster=m1=http://localhost:2380 --listen-peer-urls=http://127.0.0.1:0 --listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:1
ETCD_NAME=x --name=x
ETCD_NAME= --name=x
ETCD_HEARTBEAT_INTERVAL=x
ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379
ETCD_CONFIG_FILE=/no
`

func TestFlagsAreReadAndRefused(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for line := range strings.Lines(strings.TrimSpace(commandLines)) {
		line = strings.TrimSpace(line)
		t.Run(strings.ReplaceAll(line, "/", "_"), func(t *testing.T) {
			t.Parallel()
			var said [2]string
			var wait sync.WaitGroup
			for i, binary := range []string{programs.Peer, programs.Server} {
				wait.Go(func() { said[i] = outcome(t, binary, strings.Fields(line)) })
			}
			wait.Wait()
			if said[0] != said[1] {
				t.Errorf("etcd: %s\nours: %s", said[0], said[1])
			}
		})
	}
}

// outcome runs a server that ends by itself, and gives its exit code and reason: the text in front of the usage, or what
// its log says last.
func outcome(t *testing.T, binary string, words []string) string {
	command := exec.CommandContext(t.Context(), binary)
	command.Dir, command.Env = t.TempDir(), os.Environ()
	for _, word := range words {
		if strings.HasPrefix(word, "ETCD_") {
			command.Env = append(command.Env, word)
		} else {
			command.Args = append(command.Args, word)
		}
	}
	text, _ := command.CombinedOutput()
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	var last struct{ Msg, Error string }
	reason := lines[0]
	if json.Unmarshal([]byte(lines[len(lines)-1]), &last) == nil {
		reason = last.Error
		// The fault of a variable has a line without one.
		if strings.HasPrefix(last.Msg, "conflicting ") {
			reason = last.Msg
		}
		reason, _, _ = strings.Cut(reason, ")):")
		reason = strings.TrimSuffix(reason, "))")
	}
	return fmt.Sprint(command.ProcessState.ExitCode(), " ", reason)
}

// Help has what is always the same where errors go, as etcd's has, and the flags where answers go.
func TestHelpOfTheServer(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		var flags, usage strings.Builder
		command := exec.Command(binary, "--help")
		command.Stdout, command.Stderr = &flags, &usage
		Must(t, command.Run())
		if !strings.HasPrefix(usage.String(), "Usage:\n\n  etcd [flags]\n") || strings.Contains(usage.String(), "--name") || !strings.Contains(flags.String(), "Member:\n  --name 'default'\n") {
			t.Errorf("%s: %s%s", binary, usage.String(), flags.String())
		}
	}
}

func TestSettingsOfCommonUnitFiles(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := NewSide(Single(t, binary, "--max-request-bytes=33554432", "--quota-backend-bytes=-1"))
		Must(t, only(s.KV.Put(t.Context(), put("large", strings.Repeat("v", 31<<20)))))
		Must(t, only(Client(t, s.Server).Txn(t.Context()).Then(clientv3.OpGet("a")).Commit()))
		_, metrics := Page(t, s.Server.ClientURL+"/metrics")
		for _, line := range []string{"etcd_server_quota_backend_bytes -1", `etcd_server_request_duration_seconds_count{success="true",type="ReadonlyTxn"} 1`} {
			if !strings.Contains(metrics, "\n"+line+"\n") {
				t.Errorf("no metric %s", line)
			}
		}
		if _, text := Page(t, s.Server.PeerURL+"/raft/probing"); !strings.HasPrefix(text, `{"OK":true,"Now":"`) {
			t.Errorf("/raft/probing: %s", text)
		}
	})
}

// refusal is what a start with wrong flags comes to: the exit code, and the first line of a usage error or the error
// that was logged.
func refusal(t *testing.T, binary string, flags []string) string {
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	command := exec.Command(binary, append([]string{"--name=m0", "--data-dir=" + data}, flags...)...)
	command.Dir = dir
	var stderr strings.Builder
	command.Stderr = &stderr
	var exit *exec.ExitError
	if err := command.Run(); !errors.As(err, &exit) {
		t.Fatalf("%s %v: %v", binary, flags, err)
	}
	if _, err := os.Stat(data); !os.IsNotExist(err) {
		t.Errorf("%s %v: the data folder was touched: %v", binary, flags, err)
	}
	said := ""
	for scanner := bufio.NewScanner(strings.NewReader(stderr.String())); scanner.Scan(); {
		var line struct{ Error string }
		switch {
		case exit.ExitCode() == 2 && said == "":
			said = scanner.Text()
		case exit.ExitCode() != 2 && json.Unmarshal(scanner.Bytes(), &line) == nil && line.Error != "" && said == "":
			said = line.Error
		}
	}
	return fmt.Sprintf("%d %s", exit.ExitCode(), said)
}

func TestWrongFlags(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, flags := range [][]string{
		{"--nosuchflag"}, {"extra"}, {"--snapshot-count=abc"}, {"--snapshot-count"},
		{"--listen-client-urls=foo"}, {"--initial-cluster-state=old"}, {"--warning-apply-duration=5"}, {"--enable-pprof=maybe"},
		{"--max-concurrent-streams=x"}, {"--feature-gates=Nonsense=true"}, {"--feature-gates=CompactHashCheck"},
		{"--feature-gates=CompactHashCheck=maybe"}, {"--feature-gates=LeaseCheckpointPersist=true"},
		{"--auto-compaction-mode=never"}, {"--logger=x"}, {"--log-format=xml"},
		{"--log-outputs=default,stdout"}, {"--enable-log-rotation"}, {"--enable-log-rotation", "--log-outputs=a,b"},
		{"--heartbeat-interval=0"}, {"--election-timeout=50001"}, {"--listen-metrics-urls=http://example.com:1"},
		{"--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"},
		{"--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000001"},
		{"--compact-hash-check-time=0"}, {"--compact-hash-check-time=-90s"},
		{"--listen-client-http-urls=http://example.com:1"}, {"--listen-client-http-urls=https://localhost:1"},
		{"--listen-client-http-urls=http://localhost:2379"}, {"--listen-client-http-urls=unixs://a.sock"},
		{"--listen-client-urls=unix://a", "--advertise-client-urls=unix://a", "--listen-client-http-urls=unix://a"},
	} {
		expected := refusal(t, programs.Peer, flags)
		if got := refusal(t, programs.Server, flags); got != expected {
			t.Errorf("%v: %q, not %q", flags, got, expected)
		}
	}
}

// Every flag that tools give, in every way that Go's flags can be written; variables that are none of etcd's; and what the
// log says of all that at the start and of slow requests.
func TestFlagsOfEveryKind(t *testing.T) {
	t.Parallel()
	pair := NewPairOf(t, func(s *Server) {
		s.Environment = []string{"ETCD_VERIFY=all", "ETCD_UNSUPPORTED_ARCH=amd64", "ETCD_NO_SUCH_SETTING=1", "GODEBUG=http2debug=0", "GOFAIL_HTTP=127.0.0.1:1", "ETCD_MAX_TXN_OPS=64"}
		s.AddFlags("--strict-reconfig-check", "--force-new-cluster=false", "--snapshot-count=1", "--snapshot-catchup-entries", "1", "--quota-backend-bytes", "53248",
			"-max-concurrent-streams=100", "--corrupt-check-time=1h0m0s", "--compact-hash-check-time", "10s", "--compaction-batch-limit=1", "--compaction-sleep-interval=1µs",
			"--watch-progress-notify-interval=100ms", "--warning-unary-request-duration=1ns", "--bootstrap-defrag-threshold-megabytes=1000", "--metrics=extensive",
			"--log-level=info", "--auth-token=simple", "--cipher-suites=TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "--tls-min-version=TLS1.2", "--tls-max-version", "TLS1.3",
			"--max-snapshots=3", "--max-wals=1", "--v2-deprecation=gone", "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true,FastLeaseKeepAlive=false,StopGRPCServiceOnDefrag=true,SetMemberLocalAddr=true",
			"--pre-vote=T", "--discovery-dial-timeout=2s", "--listen-peer-urls="+s.PeerURL+",http://"+Address(t))
	})
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.KV.Put, put("a", "a value that must not be in the log"))
		var ops []*pb.RequestOp
		for i := range 65 {
			ops = append(ops, opPut(fmt.Sprint(i), ""))
		}
		Do(s, s.KV.Txn, succeed(ops...))
		_, _, text := ask(t, s, "GET", "/metrics", "")
		for scanner := bufio.NewScanner(strings.NewReader(text)); scanner.Scan(); {
			// NonBlockingDefrag is a gate of etcd 3.8.
			if strings.HasPrefix(scanner.Text(), "etcd_server_feature_enabled{") && !strings.Contains(scanner.Text(), "NonBlockingDefrag") {
				s.Note("gate", scanner.Text())
			}
		}
		var slow []line
		Eventually(t, ReadyLimit, "lines of slow requests", func() error {
			if slow = with(lines(t, s.Server), "request stats"); len(slow) == 0 {
				return Wanted("a line")
			}
			return nil
		})
		found := lines(t, s.Server)
		started := with(found, "starting an etcd server")
		if len(started) != 1 {
			t.Fatalf("%d lines of the start", len(started))
		}
		for _, name := range []string{"etcd-version", "name", "heartbeat-interval", "election-timeout", "snapshot-count", "snapshot-catchup-entries", "quota-backend-bytes",
			"max-request-bytes", "max-concurrent-streams", "initial-cluster-state", "v2-deprecation", "force-new-cluster", "max-learners", "member-initialized"} {
			s.Note(name, fmt.Sprint(started[0].fields[name]))
		}
		s.Note("catch-up as text", fmt.Sprint(strings.Contains(s.Server.LogText(), `"snapshot-catchup-entries":1,`), strings.Contains(s.Server.LogText(), `"v2-deprecation":"write-only"`)))
		for _, message := range []string{"Skipping defragmentation", "ready to serve client requests",
			"--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.", "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input."} {
			s.Note(message, fmt.Sprint(len(with(found, message)) > 0))
		}
		for _, read := range slow {
			if read.fields["response type"] == "/etcdserverpb.KV/Put" {
				remote, _ := read.fields["remote"].(string)
				s.Note("slow put", fmt.Sprint(read.Level, read.fields["request count"], read.fields["request size"], read.fields["response count"], read.fields["request content"],
					strings.HasPrefix(remote, "127.0.0.1:"), timestamp.MatchString(fmt.Sprint(read.fields["start time"])), read.fields["time spent"] != ""))
			}
		}
		s.Note("a value in the log", fmt.Sprint(strings.Contains(s.Server.LogText(), "a value that must not")))
	})
}

// Asked before every start by supervisors and test frameworks.
func TestVersionsOfPrograms(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, pair := range [][]string{
		{programs.Peer, programs.Server, "--version"}, {programs.PeerControl, programs.Control, "version"}, {programs.PeerUtility, programs.Utility, "version"},
	} {
		var said [2]string
		for i, binary := range pair[:2] {
			text, err := exec.Command(binary, pair[2]).CombinedOutput()
			if err != nil {
				t.Errorf("%s %s: %v", binary, pair[2], err)
			}
			said[i] = string(text)
		}
		if said[0] != said[1] || !strings.Contains(said[0], "3.7.5") {
			t.Errorf("%s: %q, not %q", pair[2], said[1], said[0])
		}
	}
}
