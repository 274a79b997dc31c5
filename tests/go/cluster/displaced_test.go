package cluster

// Someone removes or replaces files under a running member. The suite runbooks compares whole procedures with etcd.

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

const displaced = "the data directory was changed while this member ran; it leaves the files as they are, and refuses writes"

func TestTheLastCopyOfRemovedDataCanBeSaved(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	putAll(t, s)
	users(t, s)
	Must(t, os.RemoveAll(s.DataDir))
	s.AwaitLog(displaced)

	root := as(t, "root", password, s)
	if _, err := root.Compact(within(t), 2); err == nil || !strings.Contains(err.Error(), "data directory was removed") {
		t.Errorf("a compaction: %v", err)
	}
	if _, err := root.Put(within(t), "late", ""); err == nil || !strings.Contains(err.Error(), "data directory was removed") {
		t.Errorf("a put: %v", err)
	}
	if _, err := root.Defragment(within(t), s.ClientURL); err == nil || !strings.Contains(err.Error(), "data directory was removed") {
		t.Errorf("a defragmentation: %v", err)
	}
	if code, text := Page(t, s.ClientURL+"/health"); code == 200 {
		t.Errorf("it is healthy: %s", text)
	}

	snapshot, err := root.Snapshot(within(t))
	Must(t, err)
	saved, err := io.ReadAll(snapshot)
	Must(t, err)
	if !bytes.Contains(saved, []byte(rotValue(7))) {
		t.Error("the snapshot lacks a value")
	}

	stopWithCode(t, s, 1)
	if _, err := os.Stat(s.DataDir); err == nil {
		t.Error("the data directory is back")
	}
}

func TestALeaderWithoutItsLogLeavesTheClusterToTheOthers(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	robbed, others := c.Leader(), c.Followers()
	Must(t, os.RemoveAll(filepath.Join(robbed.DataDir, "member", "wal")))
	robbed.AwaitLog(displaced)
	Eventually(t, ReadyLimit, "a write", func() error { return put(t, others[0], "", "kept") })

	// Its acknowledgement would count towards a quorum, but be on no disk.
	others[1].Kill()
	if put(t, others[0], "", "unsafe") == nil {
		t.Error("a write was acknowledged by one durable copy")
	}
	stopWithCode(t, robbed, 1)
}
