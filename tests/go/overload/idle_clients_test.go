package overload

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// runnable returns for how long a process's busiest thread has run or waited for a processor.
func runnable(t *testing.T, s *Server) (longest time.Duration) {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", s.PID()))
	Must(t, err)
	for _, file := range files {
		var running, waiting time.Duration
		if text, err := os.ReadFile(file); err == nil {
			fmt.Sscan(string(text), &running, &waiting)
		}
		longest = max(longest, running+waiting)
	}
	return longest
}

func TestAMemberRestsBesideSilentJSONWatchers(t *testing.T) {
	s := Single(t, Programs(t).Server)
	for range 300 {
		reply, err := http.Post(s.ClientURL+"/v3/watch", "application/json", strings.NewReader(`{"create_request":{"key":"aw=="}}`))
		Must(t, err)
		defer reply.Body.Close()
		_, err = bufio.NewReader(reply.Body).ReadString('\n')
		Must(t, err)
	}
	for range 5 {
		_, err := Client(t, s).Put(t.Context(), "k", "v")
		Must(t, err)
	}

	// A thread that spins is always runnable, however busy the machine is.
	began, before := time.Now(), runnable(t, s)
	Eventually(t, ReadyLimit, "the rest", func() error {
		if busy, passed := runnable(t, s)-before, time.Since(began); passed < time.Second || 2*busy > passed {
			return Wanted("a thread was busy for %v of %v", busy, passed)
		}
		return nil
	})
}
