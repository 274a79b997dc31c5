package migration

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// awaitCopyWith waits until the member's data file has the key, and returns a copy of it that our tool restores.
func awaitCopyWith(t *testing.T, s *Server, key string) string {
	t.Helper()
	s.AwaitReady()
	Eventually(t, ReadyLimit, "a data file with "+key, func() error {
		if data, err := os.ReadFile(dataFile(s)); err != nil || len(data) < 4096 || !bytes.Contains(data, []byte(key)) {
			return fmt.Errorf("%d bytes, %v", len(data), err)
		}
		return nil
	})
	copied := filepath.Join(t.TempDir(), "db")
	Succeed(t, "", "cp", "-a", dataFile(s), copied)
	Succeed(t, t.TempDir(), Programs(t).Utility, "snapshot", "restore", copied, "--skip-hash-check")
	return copied
}

func migrated(t *testing.T) *Server {
	t.Helper()
	s := etcdAlone(t, Programs(t).Peer)
	PutKey(t, s, "/of-etcd", "value")
	Stop(s)
	awaitCopyWith(t, become(s, Programs(t).Server), "/of-etcd")
	return s
}

func TestACopyOfTheDataFileRestoresAfterAMigration(t *testing.T) {
	t.Parallel()
	s := migrated(t)
	PutKey(t, s, "/while-running", "value")
	awaitCopyWith(t, s, "/while-running")

	PutKey(t, s, "/before-the-stop", "value")
	want := state(t, s)
	Stop(s)
	restored := Restored(t, Programs(t).PeerUtility, Programs(t).Peer, dataFile(s), "--skip-hash-check")
	c, ctx := Connect(t, restored)
	if got, err := c.Get(ctx, "/before-the-stop"); err != nil || got.Count != 1 {
		t.Errorf("the last write: %v, %v", got, err)
	}

	original := s.DataDir
	for _, job := range []string{`cp -rL "$0"/. .`, `tar -C "$0" -c . | tar -x`} {
		s.DataDir = t.TempDir()
		Succeed(t, s.DataDir, "bash", "-o", "pipefail", "-c", job, original)
		SameText(t, "the data after "+job, state(t, become(s, Programs(t).Server)), want)
		Stop(s)
	}

	s.AddFlags("--quorate-snapshot-file=false")
	Stop(become(s, Programs(t).Server))
	if info, err := os.Stat(dataFile(s)); err != nil || info.Size() > 4096 {
		t.Errorf("the flag does not free the space: %v, %v", info, err)
	}
}

func TestADataFileThatCannotBeRefreshedDoesNotPassForCurrent(t *testing.T) {
	t.Parallel()
	s := migrated(t)
	// A directory in the place of the temporary file fails every refresh.
	obstacle := filepath.Join(s.DataDir, "member", "snapshot.new")
	Stop(s)
	Must(t, os.Mkdir(obstacle, 0o700))
	become(s, Programs(t).Server).AwaitReady()
	PutKey(t, s, "/later", "value")

	quorate := filepath.Join(filepath.Dir(Programs(t).Control), "quorate")
	Eventually(t, ReadyLimit, "the warning", func() error {
		if out := RunTool(t, "", quorate, "ctl", "--endpoints", s.ClientURL, "health"); !strings.Contains(out.Stderr, "cannot refresh member/snap/db") {
			return Wanted("%+v", out)
		}
		return nil
	})
	if !s.Logs("cannot refresh member/snap/db") {
		t.Error("the log has no warning")
	}
	if info, err := os.Stat(dataFile(s)); err != nil || info.Size() > 4096 {
		t.Errorf("the old snapshot is still there: %v, %v", info, err)
	}

	Must(t, os.Remove(obstacle))
	awaitCopyWith(t, s, "/later")
}

func TestARestoreOfTheDataFileInItsPlaceHasEveryWrite(t *testing.T) {
	t.Parallel()
	s := migrated(t)
	old := t.TempDir()
	Succeed(t, "", "cp", "-a", filepath.Dir(dataFile(s)), old)
	PutKey(t, s, "/later", "value")
	Stop(s)

	// This is what a crash before the next refresh leaves, in a copy with another name.
	member := filepath.Join(t.TempDir(), "member.bak")
	Succeed(t, "", "cp", "-a", filepath.Join(s.DataDir, "member"), member)
	Must(t, os.RemoveAll(filepath.Join(member, "snap")))
	Succeed(t, "", "cp", "-a", filepath.Join(old, "snap"), member)
	file := filepath.Join(member, "snap", "db")
	hasLastWrite := func(s *Server) {
		c, ctx := Connect(t, s)
		if got, err := c.Get(ctx, "/later"); err != nil || got.Count != 1 {
			t.Errorf("the last write: %v, %v", got, err)
		}
	}
	hasLastWrite(Restored(t, Programs(t).Utility, Programs(t).Server, file, "--skip-hash-check"))

	// One member reads the store, and the other the file of the clean stop.
	members, initial := newMembers(t)
	for index, from := range []string{file, dataFile(s)} {
		restoreMember(t, Programs(t).Utility, from, members[index], initial)
		members[index].Start(initial, "new")
	}
	members[0].AwaitReady()
	hasLastWrite(members[0])
}

func TestAStopSavesTheLastWriteOfALargeStoreWithItsLogElsewhere(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer, "--wal-dir="+filepath.Join(t.TempDir(), "wal"))
	PutKey(t, s, "/of-etcd", "value")
	Stop(s)
	awaitCopyWith(t, become(s, Programs(t).Server), "/of-etcd")
	for index := range 200 {
		PutKey(t, s, fmt.Sprint("/large/", index), strings.Repeat("v", 1<<20))
	}
	want := state(t, s)
	Stop(s)
	SameText(t, "the data", state(t, Restored(t, Programs(t).Utility, Programs(t).Server, dataFile(s))), want)
}

func TestTheTextAloneStartsNoEmptyStore(t *testing.T) {
	t.Parallel()
	own, s := Single(t, Programs(t).Server), NewServer(t, Programs(t).Server, "m0")
	Must(t, os.MkdirAll(filepath.Dir(dataFile(s)), 0o700))
	CopyFile(t, dataFile(own), dataFile(s))
	if serves(t, s, Programs(t).Server) || !strings.Contains(s.LogText(), "only a text for start scripts") {
		t.Error("the member starts empty, or does not say why it cannot")
	}
}

func TestEtcdRefusesADirectoryWithTheSnapshot(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, binary string) {
		s := migrated(t)
		Stop(s)
		want := files(t, filepath.Dir(dataFile(s)))
		for _, flag := range []string{"--force-new-cluster=false", "--wal-dir=" + t.TempDir(), "--force-new-cluster"} {
			s.AddFlags(flag)
			if serves(t, s, binary) {
				t.Fatalf("etcd serves with %s", flag)
			}
		}
		SameText(t, "the files", files(t, filepath.Dir(dataFile(s))), want)
	})
}

func TestAStartFromACopiedDataFileNamesTheRestore(t *testing.T) {
	t.Parallel()
	for name, runbook := range map[string]string{
		"over the member's file": `cp "$0" member/snap/db`,
		"in an empty directory":  `rm -r ./* && mkdir -p member/snap && cp "$0" member/snap/db`,
		"with its directory":     `mv member/snap . && rm -r member etcd-* && mkdir member && mv snap member`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := migrated(t)
			copied := awaitCopyWith(t, s, "/of-etcd")
			PutKey(t, s, "/later", "value")
			awaitCopyWith(t, s, "/later")
			Stop(s)

			Succeed(t, s.DataDir, "sh", "-c", runbook, copied)
			s.AddFlags("--force-new-cluster")
			if serves(t, s, Programs(t).Server) || !s.Logs("snapshot restore") {
				t.Error("the member does not refuse with the remedy")
			}
		})
	}
}
