package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// A founding member may have voted before there was a leader. Without its data it could vote again in the same term, so the others
// tell that they have heard from it.
func TestAMemberThatTookPartAndLostItsDataIsRefused(t *testing.T) {
	t.Parallel()
	var founders []*Server
	for n := range 5 {
		founders = append(founders, NewServer(t, Programs(t).Server, fmt.Sprintf("m%d", n)))
	}
	// The third member waits for the other two. Two of five elect nobody, so neither publishes its client URLs.
	stays, lost := founders[0], founders[1]
	founders[2].Start(initial(founders...), "auto")
	for _, s := range []*Server{stays, lost} {
		s.Start(initial(founders...), "new")
	}
	heard := func() error {
		reply, err := stays.HTTP().Get(stays.PeerURL + "/members")
		if err != nil {
			return err
		}
		reply.Body.Close()
		if reply.Header.Get("X-Heard") == "" {
			return Wanted("%s has heard from nobody", stays.Name)
		}
		return nil
	}
	Eventually(t, ReadyLimit, "a connection between two members", heard)
	lost.Kill()
	Must(t, os.RemoveAll(lost.DataDir))
	lost.Start(initial(founders...), "new")
	if code := lost.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(lost.LogText(), "has already been bootstrapped") {
		t.Errorf("%s ended with %d:\n%s", lost.Name, code, lost.LogText())
	}
}

// A member whose folder is an older copy says so and does not vote: it has forgotten votes and entries that it acknowledged.
func TestAnOlderFolderIsRefused(t *testing.T) {
	t.Parallel()
	c := start(t)
	followers := c.Followers()
	returned, other := followers[0], followers[1]
	returned.Signal(syscall.SIGTERM)
	returned.AwaitExit(ReadyLimit)
	older := filepath.Join(t.TempDir(), "older")
	Must(t, os.CopyFS(older, os.DirFS(returned.DataDir)))
	c.Start(returned)
	returned.AwaitReady()

	// The write needs this member's acknowledgement. It is too large for the leader's first append to a member that returns, which
	// could refill the log before a heartbeat shows the loss.
	client := Client(t, c.Leader())
	other.Pause()
	_, err := client.Put(within(t), "k", strings.Repeat("v", 64<<10))
	other.Signal(syscall.SIGCONT)
	Must(t, err)
	equal(t, c)
	returned.Kill()
	Must(t, os.RemoveAll(returned.DataDir))
	Must(t, os.Rename(older, returned.DataDir))
	c.Start(returned)
	if code := returned.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(returned.LogText(), "replaced by an older copy") {
		t.Errorf("a member with an older folder ended with %d:\n%s", code, returned.LogText())
	}
}

// The leader has heard from later processes of the member than the copy knows of.
func TestAMemberServesFromAnOlderCopyOfItsFolder(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	first, second, copied := c.Members[0], c.Members[1], c.Members[2]
	writes := func() {
		t.Helper()
		c.Start(copied)
		copied.AwaitReady()
		_, err := Client(t, copied).Put(within(t), "k", "v")
		Must(t, err)
		stopInOrder(copied)
	}

	lead(t, c, first)
	stopInOrder(copied)
	Must(t, os.CopyFS(copied.DataDir+".copy", os.DirFS(copied.DataDir)))
	writes()
	writes()

	// A new term makes the leader forget how much of the log the member had.
	lead(t, c, second)
	lead(t, c, first)
	Must(t, os.RemoveAll(copied.DataDir))
	Must(t, os.Rename(copied.DataDir+".copy", copied.DataDir))
	writes()
}
