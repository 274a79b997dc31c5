package cluster

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func TestAMemberSaysWhichLimitStopsIt(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd has other needs")
	}
	for limit, reason := range map[string]string{"--fsize=1000": "ile too large", "--nofile=8": "files may be open"} {
		s := NewServer(t, Programs(t).Server, "m0")
		s.Wrapper = []string{"prlimit", limit}
		s.Start("", "new")
		if code := s.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(s.LogText(), reason) {
			t.Errorf("with %s, the member ended with %d:\n%s", limit, code, s.LogText())
		}
	}
}

// Each start may have one more thread, as under a limit on a container's processes, until the member serves.
func TestAMemberThatLacksAThreadSaysSo(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd has other threads")
	}
	refusal := regexp.MustCompile(`(cannot start|can't spawn) [^"]*thread[^"]*: [Rr]esource temporarily unavailable`)
	for threads, isServing := 1, false; !isServing; threads++ {
		s := NewServer(t, Programs(t).Server, "m0", "--quorate-dns-listen="+Address(t))
		// The limit counts all threads of a real user ID, and does not bind a process with one of these capabilities.
		s.Wrapper = []string{"prlimit", fmt.Sprint("--nproc=", threads),
			"setpriv", fmt.Sprint("--ruid=", 1<<30+os.Getpid()), "--bounding-set=-sys_admin,-sys_resource", "--inh-caps=-all"}
		s.Start("", "new")
		Eventually(t, ReadyLimit, fmt.Sprint("service or a reason with ", threads, " threads"), func() error {
			err := s.Healthy()
			if isServing = err == nil; isServing || refusal.MatchString(s.LogText()) {
				return nil
			}
			return fmt.Errorf("%w: %s", err, s.LogText())
		})
		s.Kill()
	}
}
