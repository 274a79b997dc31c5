package etcdctl

// These tests cover what the program says under its own name: help, suggestions and errors.

import (
	"context"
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
	const pointer = "table in `quorate --help`"

	says(t, "help --help", 0, ways...)
	for _, command := range []string{
		"backup", "backup export", "backup list", "backup prune", "backup restore", "backup verify",
		"ctl backup", "ctl backup start", "ctl backup status", "ctl backup stop", "ctl rollback", "ctl snapshot", "ctl snapshot save",
		"utl", "utl check", "utl recover", "utl snapshot", "utl snapshot restore", "utl snapshot status",
	} {
		says(t, command+" --help", 0, pointer)
	}
	for line, code := range map[string]int{
		"restore": 2, "restore --help": 2, "snapshot restore x": 2, "ctl restore": 1, "ctl recover": 1, "utl restore": 1,
		"ctl backup restore x": 1,
	} {
		says(t, line, code, ways...)
	}

	for _, tool := range [][2]string{{"etcd", "--help"}, {"etcdctl", "snapshot --help"}, {"etcdutl", "snapshot restore --help"}} {
		text, err := calledAs(t, tool[0], tool[1]).CombinedOutput()
		if err != nil || strings.Contains(string(text), "etcd's way") || strings.Contains(string(text), pointer) {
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
