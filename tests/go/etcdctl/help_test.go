package etcdctl

// These tests cover what the program says under its own name: help, suggestions and errors.

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// calledAs prepares our program under one of its names. The words of the line are separated by single spaces.
func calledAs(t *testing.T, name, line string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), commandLimit)
	t.Cleanup(cancel)
	process := exec.CommandContext(ctx, Programs(t).Control, strings.Split(line, " ")...)
	process.Args[0] = name
	return process
}

// says runs `quorate`, and checks its exit code and parts of its output.
func says(t *testing.T, line string, code int, parts ...string) string {
	t.Helper()
	process := calledAs(t, "quorate", line)
	text, _ := process.CombinedOutput()

	if got := process.ProcessState.ExitCode(); got != code {
		t.Errorf("quorate %s: exit code %d, not %d:\n%s", line, got, code, text)
	}
	for _, part := range parts {
		if !strings.Contains(string(text), part) {
			t.Errorf("quorate %s does not say %q:\n%s", line, part, text)
		}
	}
	return string(text)
}

func TestHelpLeadsToOneWayOfRecovery(t *testing.T) {
	t.Parallel()
	ways := []string{"quorate recover\n", "quorate recover --drill\n", "quorate ctl rollback\n", "quorate utl recover\n", "etcd's way"}

	for _, command := range []string{
		"help", "backup", "backup export", "backup list", "backup prune", "backup restore", "backup verify",
		"ctl backup", "ctl backup start", "ctl backup status", "ctl backup stop", "ctl rollback", "ctl snapshot", "ctl snapshot save",
		"utl", "utl check", "utl recover", "utl snapshot", "utl snapshot restore", "utl snapshot status",
	} {
		says(t, command+" --help", 0, ways...)
	}
	for line, code := range map[string]int{
		"restore": 2, "restore --help": 2, "snapshot restore x": 2, "ctl restore": 1, "ctl recover": 1, "utl restore": 1,
		"ctl backup restore x": 1,
	} {
		says(t, line, code, ways...)
	}

	for _, tool := range [][2]string{{"etcd", "--help"}, {"etcdctl", "snapshot --help"}, {"etcdutl", "snapshot restore --help"}} {
		if text, err := calledAs(t, tool[0], tool[1]).CombinedOutput(); err != nil || strings.Contains(string(text), "etcd's way") {
			t.Errorf("%v: %v\n%s", tool, err, text)
		}
	}
}

func TestHelpOfTheServerHasItsOwnName(t *testing.T) {
	t.Parallel()
	help := says(t, "server --help", 0, "  quorate server [flags]", "--data-dir", "etcd's way, which protects no running client")
	refusal := says(t, "server --nosuch", 2, "quorate server --help")
	if strings.Contains(help+refusal, "etcd [flags]") {
		t.Error(help, refusal)
	}
}

func TestACommandInTheWrongPlaceGetsASuggestion(t *testing.T) {
	t.Parallel()
	for line, meant := range map[string]string{
		"put a b": "ctl put", "member list": "ctl member", "hashkv x": "utl hashkv", "--data-dir=x": "server --data-dir", "sever": "server",
	} {
		says(t, line, 2, "\tquorate "+meant+"\n")
	}
	says(t, "backup start x", 1, "\tquorate ctl backup start\n")
	says(t, "ctl backup list x", 1, "\tquorate backup list\n")

	if text := says(t, "--user=root:secret get a", 2, "\tquorate ctl --user\n"); strings.Contains(text, "secret") {
		t.Error(text)
	}
}

func TestAClosedPipeEndsEveryToolSilently(t *testing.T) {
	t.Parallel()
	reader, closed, err := os.Pipe()
	Must(t, err)
	defer closed.Close()
	Must(t, reader.Close())

	for _, line := range []string{
		"--help", "version", "server --help", "server --version", "recover --help", "gateway --help", "grpc-proxy start --help",
		"demo --help", "man --help", "backup --help", "init --help", "cert --help", "ctl version", "utl version", "__complete c",
	} {
		process, said := calledAs(t, "quorate", line), &Log{}
		process.Stdout, process.Stderr = closed, said
		if err := process.Run(); process.ProcessState.ExitCode() != 141 || said.Text() != "" {
			t.Errorf("quorate %s: %v\n%s", line, err, said.Text())
		}
	}

	// Under this name, the usage goes to the standard error.
	process := calledAs(t, "etcd", "--help")
	process.Stderr = closed
	if err := process.Run(); process.ProcessState.ExitCode() != 141 {
		t.Errorf("etcd --help: %v", err)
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

func TestHabitsFromOtherToolsGetAHint(t *testing.T) {
	t.Parallel()
	for line, hint := range map[string]string{
		"ls": "get --prefix", "list": "get --prefix", "delete a": "ctl del", "status": "endpoint status",
		"cluster-health": "ETCDCTL_API=2", "set a b": "ETCDCTL_API=2",
		"lock x --ttl=30s": "without a unit (timeout for session, in seconds)", "lock x ls -l": "put -- before",
	} {
		says(t, "ctl "+line, 1, hint)
	}
	says(t, "ctl members", 128, "member list")
}

func TestCommandsOfV2ReachAUnixSocket(t *testing.T) {
	t.Parallel()
	s := NewServer(t, Programs(t).Server, "m0")
	socket := "unix://" + s.DataDir + ".sock"
	s.AddFlags("--listen-client-urls=" + s.ClientURL + "," + socket)
	s.Start("", "new")
	s.AwaitReady()
	says(t, "ctl --v2 --no-sync --timeout=30s --total-timeout=30s --endpoints="+socket+" set a hello", 0, "hello")
}
