package conformance

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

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
