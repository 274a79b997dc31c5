package backup

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestStatusVerifiesTheChecksumIfThereIsOne(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	PutKey(t, s, "k", "the value")
	file := Save(t, t.TempDir(), "s.db", s)
	whole, err := os.ReadFile(file)
	Must(t, err)

	status := func(content []byte) Output {
		Must(t, os.WriteFile(file, content, 0o600))
		return RunTool(t, "", Programs(t).Utility, "snapshot", "status", file)
	}
	p.expect(status(bytes.Replace(whole, []byte("the value"), []byte("the valve"), 1)), 1, "is corrupt: expected sha256")
	p.expect(status(whole[:len(whole)-1]), 1, "is corrupt")
	p.expect(status(whole[:len(whole)-32]), 0, "")
}

func TestAnUnconfirmedSnapshotNeverReplacesANewerOne(t *testing.T) {
	for name, server := range map[string]string{"quorate": Programs(t).Server, "etcd": Programs(t).Peer} {
		t.Run(name, func(t *testing.T) {
			p, dir := newPlace(t), t.TempDir()
			c := StartCluster(t, server, 3)
			leader, followers := c.Leader(), c.Followers()
			survivor := followers[0]
			older, newer := filepath.Join(dir, "older.db"), filepath.Join(dir, "newer.db")
			p.expect(p.ctl(survivor, "snapshot", "save", older), 0, "Snapshot saved")
			PutKey(t, survivor, "k", "everywhere")
			p.expect(p.ctl(leader, "get", "k"), 0, "everywhere")
			leader.Kill()
			followers[1].Kill()

			// This stands for a snapshot from the other side of a partition.
			ahead := Single(t, Programs(t).Server)
			PutKey(t, ahead, "k", "everywhere")
			PutKey(t, ahead, "k", "only there")
			p.expect(p.ctl(ahead, "snapshot", "save", newer), 0, "Snapshot saved")
			good, err := os.ReadFile(newer)
			Must(t, err)

			etcdctl := func(file string) Output {
				return RunTool(t, "", Programs(t).Control, "--endpoints", survivor.ClientURL, "snapshot", "save", file)
			}
			p.expect(p.ctl(survivor, "snapshot", "save", older), 5, "add --allow-stale")
			p.expect(p.ctl(survivor, "snapshot", "save", newer, "--allow-stale"), 5, "has newer data, of revision 3")
			p.expect(etcdctl(newer), 5, "use another file name")
			if kept, _ := os.ReadFile(newer); !bytes.Equal(kept, good) {
				t.Error("the newer file was replaced")
			}

			p.expect(etcdctl(older), 0, "Snapshot saved")
			p.expect(p.ctl(survivor, "snapshot", "save", filepath.Join(dir, "last.db"), "--allow-stale"), 0, "Snapshot saved")
			if files, _ := os.ReadDir(dir); len(files) != 3 {
				t.Errorf("the directory has %v", files)
			}
		})
	}
}

func TestLimitsSurviveASnapshotThatEtcdCanRestoreToo(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	PutKey(t, s, "q/1", "v")
	p.expect(p.ctl(s, "limit", "set", "prefix:q/", "--keys=7"), 0, "")
	p.expect(p.ctl(s, "limit", "set", "prefix:q/", "--keys=1", "--for=1h"), 0, "")
	file := Save(t, t.TempDir(), "s.db", s)

	restored := Restored(t, Programs(t).Utility, Programs(t).Server, file)
	p.expect(p.ctl(restored, "put", "q/2", "v"), 1, "would exceed that limit")
	p.expect(p.ctl(restored, "limit", "list"), 0, "then 7 keys")
	PutKey(t, Restored(t, Programs(t).PeerUtility, Programs(t).Peer, file), "q/2", "v")
}

func TestAConfirmedSnapshotNeverDestroysANewerOne(t *testing.T) {
	p, dir := newPlace(t), t.TempDir()
	file := filepath.Join(dir, "b.db")
	withWrites := func(count int) *Server {
		s := Single(t, Programs(t).Server)
		for range count {
			PutKey(t, s, "k", "v")
		}
		return s
	}
	etcdctl := func(s *Server) Output {
		return RunTool(t, "", Programs(t).Control, "--endpoints", s.ClientURL, "snapshot", "save", file)
	}
	holds := func(suffix, revision string) {
		t.Helper()
		p.expect(RunTool(t, "", Programs(t).Utility, "snapshot", "status", "-w", "json", file+suffix), 0, `"revision":`+revision+",")
	}
	original, restored, emptied := withWrites(4), withWrites(2), withWrites(0)
	p.expect(p.ctl(original, "snapshot", "save", file), 0, "Snapshot saved")
	p.expect(p.ctl(original, "snapshot", "save", file), 0, "Snapshot saved")
	p.expect(p.ctl(emptied, "snapshot", "save", file), 5, "move the file away")
	holds("", "5")

	for _, s := range []*Server{restored, restored, emptied, emptied} {
		p.expect(etcdctl(s), 0, "Snapshot saved")
	}
	holds("", "0")
	holds(".kept-highest", "5")
	holds(".kept-latest", "3")
	if files, _ := os.ReadDir(dir); len(files) != 3 {
		t.Errorf("the directory has %v", files)
	}
}

func TestASnapshotHasARaisedRevisionBeforeAnyWrite(t *testing.T) {
	p, programs := newPlace(t), Programs(t)
	s := Single(t, programs.Server)
	PutKey(t, s, "k", "v")
	file := Save(t, t.TempDir(), "s.db", s)
	for _, revision := range []string{"1002", "2002"} {
		raised := Restored(t, programs.Utility, programs.Server, file, "--bump-revision=1000", "--mark-compacted")
		file = Save(t, t.TempDir(), "s.db", raised)
		for _, tool := range []string{programs.Utility, programs.PeerUtility} {
			p.expect(RunTool(t, "", tool, "snapshot", "status", "-w", "json", file), 0, `"revision":`+revision+",")
		}
	}
	etcd := Restored(t, programs.PeerUtility, programs.Peer, file, "--bump-revision=1000", "--mark-compacted")
	p.expect(p.ctl(etcd, "get", "", "--prefix", "-w", "json"), 0, `"revision":3002,`)
	p.expect(p.ctl(etcd, "get", "", "--prefix", "-w", "json"), 0, `"count":1`)
}
