package backup

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// saveAtNext takes a backup once the server's storage version is 3.8.
func saveAtNext(t *testing.T, s *Server) string {
	t.Helper()
	file := filepath.Join(folder(t), "next.db")
	Eventually(t, ReadyLimit, "a backup of 3.8", func() error {
		said := succeed(t, "", Programs(t).PeerControl, "--endpoints", s.Endpoint(), "snapshot", "save", file)
		if !strings.Contains(said, "Server version 3.8.0") {
			return Wanted("%s", said)
		}
		return nil
	})
	return file
}

func TestBackupsOfTheNextReleaseTravelBothWays(t *testing.T) {
	t.Parallel()
	t.Run("from etcd", func(t *testing.T) {
		t.Parallel()
		s := Single(t, Programs(t).Next)
		live(t, s, true)
		same(t, "the data", account(t, restored(t, Programs(t).Utility, Programs(t).Server, saveAtNext(t, s))), account(t, s))
	})
	t.Run("to etcd", func(t *testing.T) {
		t.Parallel()
		s := Single(t, Programs(t).Server, "--quorate-etcd-version=3.8")
		live(t, s, true)
		same(t, "the data", account(t, restored(t, Programs(t).PeerUtility, Programs(t).Next, saveAtNext(t, s))), account(t, s))
	})
}

// A folder of 3.8 has no .snap files, and after some time its log lacks the first entries. No v2 key is lost by that.
func TestAnImportNeedsNoSnapFiles(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Next, "--snapshot-count=10")
	saveAtNext(t, s)
	c, ctx := client(t, s)
	// Deletions of a long key fill the first file of the log, and leave the store small.
	for range 70 {
		_, err := c.Delete(ctx, strings.Repeat("k", 1<<20))
		Must(t, err)
	}
	live(t, s, true)
	want := account(t, s)
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	snaps, err := filepath.Glob(s.DataDir + "/member/snap/*.snap")
	Must(t, err)
	for _, file := range append(snaps, s.DataDir+"/member/wal/0000000000000000-0000000000000000.wal") {
		Must(t, os.Remove(file))
	}
	ours := NewServer(t, programs.Server, "restored")
	if said := succeed(t, "", programs.Utility, append([]string{"import", s.DataDir}, restoreFlags(ours)...)...); strings.Contains(said, ".snap") {
		t.Errorf("the import complains: %s", said)
	}
	ours.Start("", "new")
	ours.AwaitReady()
	same(t, "the data", account(t, ours), want)
}
