package etcdctl

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// demo runs `quorate demo` in a network of its own, because it takes the usual ports. It returns the demo's output, and
// a function that runs `quorate ctl` in that network. At the end of the test, the demo must leave no files behind.
func demo(t *testing.T, flags ...string) (shown *Log, ctl func(line string) string) {
	t.Helper()
	program, temporary := filepath.Join(filepath.Dir(Programs(t).Control), "quorate"), t.TempDir()
	line := append([]string{"--net", "sh", "-ec", `ip link set lo up; exec "$@"`, "sh", program, "demo"}, flags...)
	process := exec.Command("unshare", line...)
	// The user's variables describe another cluster.
	process.Env = append(os.Environ(), "TMPDIR="+temporary, "ETCDCTL_ENDPOINTS=127.0.0.1:1")
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	shown = &Log{}
	process.Stdout, process.Stderr = shown, shown
	Must(t, process.Start())
	link := fmt.Sprintf("/proc/%d/ns/net", process.Process.Pid)

	t.Cleanup(func() {
		Must(t, process.Process.Signal(syscall.SIGTERM))
		Must(t, process.Wait())
		if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
			t.Errorf("files are left: %v, %v", left, err)
		}
	})
	holds(t, shown, "Try in another terminal", 1)

	return shown, func(line string) string {
		words := append([]string{"--net=" + link, program, "ctl", "--command-timeout=30s"}, strings.Fields(line)...)
		text, err := exec.Command("nsenter", words...).CombinedOutput()
		if err != nil {
			t.Errorf("ctl %s: %v\n%s", line, err, text)
		}
		return string(text)
	}
}

func TestTheDemoBringsSamples(t *testing.T) {
	t.Parallel()
	shown, ctl := demo(t)
	holds(t, shown, "a waiting client gets it", 1)

	for line, part := range map[string]string{
		"get config/ --prefix": "db.example.com", "history config/shop/database/pool-size": "10", "discover services/web": "192.0.2.12:8080",
	} {
		if got := ctl(line); !strings.Contains(shown.Text(), line) || !strings.Contains(got, part) {
			t.Errorf("ctl %s:\n%s", line, got)
		}
	}

	claims := strings.Fields(ctl("get locks/ --prefix --keys-only --sort-by=CREATE"))
	if len(claims) != 2 {
		t.Fatal(claims)
	}
	var holder int
	_, err := fmt.Sscanf(regexp.MustCompile(`Process \d+`).FindString(shown.Text()), "Process %d", &holder)
	if err != nil || holder <= 1 {
		t.Fatal(err, shown.Text())
	}
	Must(t, syscall.Kill(holder, syscall.SIGTERM))
	Eventually(t, ReadyLimit, "the waiting client alone", func() error {
		if left := strings.TrimSpace(ctl("get locks/ --prefix --keys-only")); left != claims[1] {
			return Wanted("%s, have %s", claims[1], left)
		}
		return nil
	})
}

func TestTheDemoCanStartEmpty(t *testing.T) {
	t.Parallel()
	_, ctl := demo(t, "--empty")
	if keys := ctl("get --from-key a"); keys != "" {
		t.Error(keys)
	}
}
