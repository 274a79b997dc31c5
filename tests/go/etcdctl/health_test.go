package etcdctl

import (
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// `quorate ctl health --watch` says with each change why members cannot be reached, and nothing while they are down.
func TestHealthTellsAMemberThatIsDownWithEachChange(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	down := Address(t)
	shown, said, _ := started(t, filepath.Join(filepath.Dir(programs.Control), "quorate"), "ctl", "--endpoints", server.Endpoint()+","+down,
		"--command-timeout=3s", "health", "--watch", "--interval=100ms")
	holds(t, shown, "cluster is degraded\n", 1)
	server.Kill()
	holds(t, shown, "cluster is unhealthy\n", 1)
	server.Start("", "new")
	holds(t, shown, "cluster is degraded\n", 2)

	// The kill may interrupt one call, whose error is logged, and may be the reason instead of the refused connection.
	reason := ": connection refused\n"
	if logged := said.Text(); strings.Count(logged, "\n") == 1 && strings.Contains(logged, "retrying of unary invoker failed") {
		reason = " is unhealthy: "
	} else if logged != "" {
		t.Errorf("beside that: %s", logged)
	}
	for text, expected := range map[string]int{server.Endpoint() + reason: 1, down + ": connection refused\n": 3} {
		if told := strings.Count(shown.Text(), text); told != expected {
			t.Errorf("%q was told %d times:\n%s", text, told, shown.Text())
		}
	}
}
