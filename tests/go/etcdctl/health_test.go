package etcdctl

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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
	logged := regexp.MustCompile(`(?m)^(Failure|Warning|Summary): .*\n`).ReplaceAllString(said.Text(), "")
	if strings.Count(logged, "\n") == 1 && strings.Contains(logged, "retrying of unary invoker failed") {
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

// The remedy for a full store differs between the servers, and must work at each.
func TestHealthEndsTheAlarmOfOtherServers(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, LastRelease(t)} {
		s := Single(t, binary, "--quota-backend-bytes=2000000")
		client := Client(t, s)
		for err := error(nil); err == nil; {
			_, err = client.Put(t.Context(), "key", strings.Repeat("v", 100_000))
		}

		var commands []string
		Eventually(t, ReadyLimit, "a remedy", func() error {
			said, _ := runCtl(t, s, "health")
			if commands = regexp.MustCompile(`(?m)^ +quorate .*`).FindAllString(said, -1); len(commands) == 0 {
				return Wanted("%s", said)
			}
			return nil
		})
		remedy := exec.Command("bash", "-ec", strings.Join(commands, "\n"))
		remedy.Env = append(os.Environ(), "PATH="+filepath.Dir(Programs(t).Control)+":"+os.Getenv("PATH"), "ETCDCTL_ENDPOINTS="+s.ClientURL)
		if said, err := remedy.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", commands, said)
		}
		Eventually(t, ReadyLimit, "the end of the alarm", func() error {
			if said, err := runCtl(t, s, "health"); err != nil || strings.Contains(said, "Warning") {
				return Wanted("%s", said)
			}
			return nil
		})
	}
}
