package faults

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// TestForgedEndMarks writes a value that is full of forged end marks, and then so much that the log reuses the value's segment.
// The forged marks then lie behind the log's last frame. A member that takes them for its own refuses to start.
func TestForgedEndMarks(t *testing.T) {
	t.Parallel()
	// On a host: a process ends with the thread that started it, and threads of this process end when they leave a host.
	f := emptyField(t, 1, nemesis{})
	s := f.prepare(0)
	s.Start("", "new")
	s.AwaitReady()
	client := connect(t, f.observer, s)
	forged := string(EndMarks(1_400_000))
	for round := range ByTier(3, 5) {
		_, err := client.Put(limited(t), "forged", forged)
		Must(t, err)
		for n := range 30 {
			_, err := client.Put(limited(t), fmt.Sprintf("large/%d", n%3), strings.Repeat("v", 1_200_000))
			Must(t, err)
		}
		s.Signal(syscall.SIGTERM)
		s.AwaitExit(ReadyLimit)
		s.Start("", "new")
		s.AwaitReady()
		reply, err := client.Get(limited(t), "forged")
		Must(t, err)
		if reply.Count != 1 || string(reply.Kvs[0].Value) != forged {
			t.Errorf("round %d: the forged marks are not what was written", round)
		}
	}
}
