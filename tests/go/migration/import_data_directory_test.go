package migration

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// The data folder of a stopped or killed etcd: its data file and what its log holds beyond it.
func TestImportOfEtcdsFolder(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, ending := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		t.Run(ending.String(), func(t *testing.T) {
			// A commit of the data file so rare that the log holds nearly everything at the end.
			s := Single(t, programs.Peer, "--backend-batch-interval", "1h", "--backend-batch-limit", "1000000")
			Fill(t, s, true)
			want := Account(t, s)
			ours := NewServer(t, programs.Server, "restored")
			words := append([]string{"import", s.DataDir}, RestoreFlags(ours)...)
			running := RunTool(t, t.TempDir(), programs.Utility, words...)
			if running.Code != 1 || !strings.Contains(running.Stderr, "a running etcd uses") {
				t.Errorf("importing from a running etcd: %+v", running)
			}
			s.Signal(ending)
			s.AwaitExit(ReadyLimit)
			said := Succeed(t, t.TempDir(), programs.Utility, words...)
			if ending == syscall.SIGKILL && strings.Contains(said, " 0 entries of its log") {
				t.Errorf("nothing of the log was needed, so nothing was tried: %s", said)
			}
			ours.Start("", "new")
			ours.AwaitReady()
			SameText(t, "what was imported", Account(t, ours), want)
		})
	}
}

// testdata/make.sh made data folders of killed etcds of every release since 3.4: data file, tail of the log, leases and users.
// The folders also hold the last answers of these etcds. The log of 3.4 contains passwords in plain text, that of later
// releases contains hashes; users must keep their passwords from both.
func TestImportOfOlderEtcds(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	archives, err := filepath.Glob("testdata/etcd-*.tar.gz")
	Must(t, err)
	if len(archives) < 3 {
		t.Fatalf("%d data folders in testdata", len(archives))
	}
	for _, archive := range archives {
		version := strings.TrimSuffix(filepath.Base(archive), ".tar.gz")
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			content, err := filepath.Abs(archive)
			Must(t, err)
			Succeed(t, dir, "tar", "-xzf", content)
			ours := NewServer(t, programs.Server, "restored")
			words := append([]string{"import", filepath.Join(dir, "data")}, RestoreFlags(ours)...)
			if said := Succeed(t, dir, programs.Utility, words...); strings.Contains(said, " 0 entries of its log") {
				t.Errorf("nothing of the log was needed, so nothing was tried: %s", said)
			}
			ours.Start("", "new")
			ours.AwaitReady()
			c, ctx := Connect(t, ours)
			var told []struct {
				HashKV struct {
					Hash            uint32 `json:"hash"`
					CompactRevision int64  `json:"compact_revision"`
				}
			}
			recorded, err := os.ReadFile("testdata/" + version + ".json")
			Must(t, err)
			Must(t, json.Unmarshal(recorded, &told))
			hash, err := pb.NewMaintenanceClient(ours.Conn()).HashKV(ctx, &pb.HashKVRequest{})
			Must(t, err)
			if want := told[0].HashKV; hash.Hash != want.Hash || hash.CompactRevision != want.CompactRevision {
				t.Errorf("hash %d compacted %d, it was %+v", hash.Hash, hash.CompactRevision, want)
			}
			leases, err := c.Leases(ctx)
			Must(t, err)
			if len(leases.Leases) != 1 {
				t.Fatalf("leases %v, there was one", leases.Leases)
			}
			lease, err := c.TimeToLive(ctx, leases.Leases[0].ID, clientv3.WithAttachedKeys())
			Must(t, err)
			if lease.GrantedTTL != 9_000 || len(lease.Keys) != 1 || string(lease.Keys[0]) != "leased" {
				t.Errorf("the lease is %+v", lease)
			}
			_, err = c.UserAdd(ctx, "root", "secret")
			Must(t, err)
			_, err = c.RoleAdd(ctx, "root")
			Must(t, err)
			_, err = c.UserGrantRole(ctx, "root", "root")
			Must(t, err)
			_, err = c.AuthEnable(ctx)
			Must(t, err)
			login, err := clientv3.New(clientv3.Config{Endpoints: []string{ours.ClientURL}, Username: "alice", Password: "secret"})
			Must(t, err)
			defer login.Close()
			if found, err := login.Get(ctx, "/key/2"); err != nil || len(found.Kvs) != 1 {
				t.Errorf("reading what alice may read: %v, %v", found, err)
			}
			if _, err := login.Put(ctx, "/key/2", "x"); err == nil {
				t.Error("alice wrote what she may only read")
			}
		})
	}
}

// etcd writes everything to its log first. A log that ends before the data file does was cut or is not mounted, and
// acknowledged writes are missing.
func TestAnImportNeedsTheLogsEnd(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Peer)
	c, ctx := Connect(t, s)
	_, err := c.Put(ctx, "key", "value")
	Must(t, err)
	Stop(s)
	files, err := filepath.Glob(filepath.Join(s.DataDir, "member", "wal", "*.wal"))
	Must(t, err)
	for _, damage := range []func(string) error{func(file string) error { return os.Truncate(file, 400) }, os.Remove} {
		for _, file := range files {
			Must(t, damage(file))
		}
		ours := NewServer(t, programs.Server, "restored")
		out := RunTool(t, t.TempDir(), programs.Utility, append([]string{"import", s.DataDir}, RestoreFlags(ours)...)...)
		if out.Code == 0 || !strings.Contains(out.Stderr, "the end of the log is missing") {
			t.Errorf("an import without the end of the log: %+v", out)
		}
		if _, err := os.Stat(ours.DataDir); err == nil {
			t.Error("something was made")
		}
	}
}

// A folder of 3.8 has no .snap files, and after some time its log lacks the first entries. No v2 key is lost by that.
func TestAnImportNeedsNoSnapFiles(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Next, "--snapshot-count=10")
	SaveAtNext(t, s)
	c, ctx := Connect(t, s)
	// Deletions of a long key fill the first file of the log, and leave the store small.
	for range 70 {
		_, err := c.Delete(ctx, strings.Repeat("k", 1<<20))
		Must(t, err)
	}
	Fill(t, s, true)
	want := Account(t, s)
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	snaps, err := filepath.Glob(s.DataDir + "/member/snap/*.snap")
	Must(t, err)
	for _, file := range append(snaps, s.DataDir+"/member/wal/0000000000000000-0000000000000000.wal") {
		Must(t, os.Remove(file))
	}
	ours := NewServer(t, programs.Server, "restored")
	if said := Succeed(t, "", programs.Utility, append([]string{"import", s.DataDir}, RestoreFlags(ours)...)...); strings.Contains(said, ".snap") {
		t.Errorf("the import complains: %s", said)
	}
	ours.Start("", "new")
	ours.AwaitReady()
	SameText(t, "the data", Account(t, ours), want)
}

func TestAnImportReadsALogOnAnotherDisk(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	wal := filepath.Join(t.TempDir(), "log")
	s := Single(t, programs.Peer, "--wal-dir", wal, "--backend-batch-interval", "1h")
	PutKey(t, s, "key", "only in the log")
	want := Account(t, s)
	s.Kill()

	ours := NewServer(t, programs.Server, "restored")
	words := append([]string{"import", s.DataDir}, RestoreFlags(ours)...)
	if out := RunTool(t, t.TempDir(), programs.Utility, words...); out.Code == 0 || !strings.Contains(out.Stderr, "--etcd-wal-dir") {
		t.Errorf("an import without the log: %+v", out)
	}
	if said := Succeed(t, t.TempDir(), programs.Utility, append(words, "--etcd-wal-dir", wal)...); strings.Contains(said, " 0 entries of its log") {
		t.Errorf("nothing of the log was needed, so nothing was tried: %s", said)
	}
	SameText(t, "what was imported", Account(t, Begun(ours)), want)
}
