// Package backup takes backups of ours to real etcd and its tools and the other way round, and compares what comes out.
package backup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// A backup of ours: real etcdutl says the same of it as ours does, and real etcd and ours go on with the same data.
func TestOurBackupIsEtcds(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, compacted := range []bool{false, true} {
		t.Run(fmt.Sprintf("compacted=%v", compacted), func(t *testing.T) {
			s := Single(t, programs.Server)
			Fill(t, s, compacted)
			want := Account(t, s)
			dir := t.TempDir()
			file := Save(t, dir, "s.db", s)
			sameWords(t, dir, "snapshot", "status", file)
			SameText(t, "what real etcd has", Account(t, Restored(t, programs.PeerUtility, programs.Peer, file)), want)
			SameText(t, "what ours has", Account(t, Restored(t, programs.Utility, programs.Server, file)), want)
			// The real hashkv writes to the file, so it comes last.
			sameWords(t, dir, "hashkv", file)
		})
	}
}

// A backup of real etcd, restored by both tools.
func TestEtcdsBackupIsOurs(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, compacted := range []bool{false, true} {
		t.Run(fmt.Sprintf("compacted=%v", compacted), func(t *testing.T) {
			s := Single(t, programs.Peer)
			Fill(t, s, compacted)
			want := Account(t, s)
			dir := t.TempDir()
			file := Save(t, dir, "s.db", s)
			sameWords(t, dir, "snapshot", "status", file)
			ours := Restored(t, programs.Utility, programs.Server, file)
			SameText(t, "what ours has", Account(t, ours), want)
			// And back again.
			again := Save(t, dir, "again.db", ours)
			SameText(t, "what real etcd has", Account(t, Restored(t, programs.PeerUtility, programs.Peer, again)), want)
			sameWords(t, dir, "hashkv", file)
			copied := filepath.Join(dir, "copied.db")
			s.Signal(syscall.SIGTERM)
			s.AwaitExit(ReadyLimit)
			CopyFile(t, filepath.Join(s.DataDir, "member", "snap", "db"), copied)
			bare := Restored(t, programs.Utility, programs.Server, copied, "--skip-hash-check")
			SameText(t, "what a copied file gives", Account(t, bare), want)
		})
	}
}

// sameWords runs a command of both offline tools in every form and compares output and code.
func sameWords(t *testing.T, dir string, words ...string) {
	t.Helper()
	programs := Programs(t)
	for _, form := range []string{"simple", "json", "table", "fields", "protobuf", "bogus"} {
		words := append(words, "-w", form)
		ours, theirs := RunTool(t, dir, programs.Utility, words...), RunTool(t, dir, programs.PeerUtility, words...)
		if ours != theirs {
			t.Errorf("%q:\n ours   %+v\n theirs %+v", words, ours, theirs)
		}
	}
}

// The revision jumps and everything before it is compacted.
func TestRestoreRaisesTheRevision(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Server)
	Fill(t, s, true)
	file := Save(t, t.TempDir(), "s.db", s)
	flags := []string{"--bump-revision", "1000", "--mark-compacted"}
	ours := Restored(t, programs.Utility, programs.Server, file, flags...)
	theirs := Restored(t, programs.PeerUtility, programs.Peer, file, flags...)
	tell := func(s *Server) string {
		c, ctx := Connect(t, s)
		var text strings.Builder
		_, err := c.Get(ctx, "/last", clientv3.WithRev(500))
		fmt.Fprintln(&text, err)
		now, err := c.Get(ctx, "/", clientv3.WithPrefix())
		Must(t, err)
		put, err := c.Put(ctx, "/next", "x")
		Must(t, err)
		fmt.Fprintln(&text, now.Header.Revision, now.Count, put.Header.Revision)
		for _, kv := range now.Kvs {
			fmt.Fprintln(&text, string(kv.Key), kv.ModRevision, kv.Version, len(kv.Value))
		}
		return text.String()
	}
	SameText(t, "the raised clusters", tell(ours), tell(theirs))
	// A backup of the raised one is at that revision, too.
	again := Restored(t, programs.PeerUtility, programs.Peer, Save(t, t.TempDir(), "again.db", ours))
	c, ctx := Connect(t, again)
	reply, err := c.Get(ctx, "/next")
	Must(t, err)
	if reply.Kvs[0].ModRevision < 1000 {
		t.Errorf("the revision went back to %d", reply.Kvs[0].ModRevision)
	}
}

// A cluster of three out of one backup, in which all members agree.
func TestRestoreOfThreeMembers(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Peer)
	Fill(t, s, true)
	want := Account(t, s)
	file := Save(t, t.TempDir(), "s.db", s)
	var members []*Server
	var initial []string
	for i := range 3 {
		member := NewServer(t, programs.Server, fmt.Sprintf("m%d", i))
		members, initial = append(members, member), append(initial, member.Name+"="+member.PeerURL)
	}
	cluster := strings.Join(initial, ",")
	for _, member := range members {
		Succeed(t, t.TempDir(), programs.Utility, "snapshot", "restore", file, "--data-dir", member.DataDir,
			"--name", member.Name, "--initial-cluster", cluster, "--initial-cluster-token", "tests",
			"--initial-advertise-peer-urls", member.PeerURL)
		member.Start(cluster, "new")
	}
	for _, member := range members {
		member.AwaitReady()
		SameText(t, member.Name, Account(t, member), want)
	}
	c, ctx := Connect(t, members[0])
	list, err := c.MemberList(ctx)
	Must(t, err)
	if len(list.Members) != 3 {
		t.Errorf("%d members", len(list.Members))
	}
}

// A member that is restored while the others go on is not of their cluster any more. It takes nothing from them and says what to
// do, and so does one whose others began anew without it. The others opened their links before their cluster had a seed.
func TestAMemberRestoredAlone(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	c := StartCluster(t, programs.Server, 3)
	kv, ctx := Connect(t, c.Members[0])
	put := func(key string) {
		_, err := kv.Put(ctx, key, "v")
		Must(t, err)
	}
	put("before")
	dir := t.TempDir()
	file := Save(t, dir, "backup", c.Members[0])
	put("after")
	var parts []string
	for _, s := range c.Members {
		parts = append(parts, s.Name+"="+s.PeerURL)
	}
	list := strings.Join(parts, ",")
	restore := func(s *Server) {
		Must(t, os.RemoveAll(s.DataDir))
		Succeed(t, dir, programs.Utility, "snapshot", "restore", file, "--data-dir", s.DataDir, "--name", s.Name,
			"--initial-cluster", list, "--initial-advertise-peer-urls", s.PeerURL, "--initial-cluster-token", "tests")
	}
	staysOut := func(s *Server) {
		earlier := len(s.LogText())
		c.Start(s)
		Eventually(t, ReadyLimit, "the restored member refuses the others", func() error {
			if !strings.Contains(s.LogText()[earlier:], "refused a member that started from other data") {
				return fmt.Errorf("%s has not logged it", s.Name)
			}
			return nil
		})
		if status, err := s.Status(); err == nil {
			t.Errorf("the restored member serves: %v", status)
		}
		if log := s.LogText()[earlier:]; strings.Contains(log, "elected leader") || !strings.Contains(log, "`quorate ctl member replace`") {
			t.Errorf("%s followed the others, or did not say what to do", s.Name)
		}
	}
	alone := c.Members[2]
	alone.Kill()
	put("later")
	restore(alone)
	staysOut(alone)
	put("still")
	for _, s := range c.Members {
		s.Kill()
		s.CloseConn()
	}
	restore(alone)
	for _, s := range c.Members[:2] {
		Must(t, os.RemoveAll(s.DataDir))
		c.Start(s)
	}
	c.Members[0].AwaitReady()
	c.Members[1].AwaitReady()
	staysOut(alone)
}

// A backup is one moment while writes go on: of a pair that is always written together never only one half, and no write
// waits for it.
func TestBackupWhileWritesGoOn(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Server)
	c, ctx := Connect(t, s)
	for i := range 20 {
		_, err := c.Put(ctx, fmt.Sprintf("/fill/%d", i), strings.Repeat("x", 500_000))
		Must(t, err)
	}
	writing, stop := context.WithCancel(ctx)
	var writes atomic.Int64
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for i := 0; writing.Err() == nil; i++ {
			value := fmt.Sprint(i)
			if _, err := c.Txn(writing).Then(clientv3.OpPut("/a", value), clientv3.OpPut("/b", value)).Commit(); err == nil {
				writes.Add(1)
			}
			if i%50 == 49 {
				c.Compact(writing, int64(i))
			}
		}
	}()
	Eventually(t, ReadyLimit, "writes", func() error {
		if writes.Load() < 100 {
			return Wanted("only %d writes", writes.Load())
		}
		return nil
	})
	// A caller that takes nothing holds a snapshot and nobody else.
	idle, err := pb.NewMaintenanceClient(s.Conn()).Snapshot(writing, &pb.SnapshotRequest{})
	Must(t, err)
	_, err = idle.Recv()
	Must(t, err)
	dir := t.TempDir()
	var files []string
	for i := range 3 {
		before := writes.Load()
		files = append(files, Save(t, dir, fmt.Sprintf("%d.db", i), s))
		Eventually(t, ReadyLimit, "writes after a backup", func() error {
			if writes.Load() <= before {
				return Wanted("none")
			}
			return nil
		})
	}
	stop()
	<-ended
	for _, file := range files {
		peer := Restored(t, programs.PeerUtility, programs.Peer, file)
		c, ctx := Connect(t, peer)
		a, err := c.Get(ctx, "/a")
		Must(t, err)
		b, err := c.Get(ctx, "/b")
		Must(t, err)
		if string(a.Kvs[0].Value) != string(b.Kvs[0].Value) || a.Kvs[0].ModRevision != b.Kvs[0].ModRevision {
			t.Errorf("%s: a is %v, b is %v", file, a.Kvs, b.Kvs)
		}
		peer.Kill()
	}
	Eventually(t, ReadyLimit, "the member, which goes on", s.Healthy)
}

// Users and roles go from etcd to ours and back to etcd.
func TestUsersAndRolesTravel(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Peer)
	c, ctx := Connect(t, s)
	for _, role := range []string{"root", "reader"} {
		_, err := c.RoleAdd(ctx, role)
		Must(t, err)
	}
	_, err := c.RoleGrantPermission(ctx, "reader", "/a", "/b", clientv3.PermissionType(clientv3.PermRead))
	Must(t, err)
	for user, role := range map[string]string{"root": "root", "someone": "reader"} {
		_, err := c.UserAdd(ctx, user, "secret")
		Must(t, err)
		_, err = c.UserGrantRole(ctx, user, role)
		Must(t, err)
	}
	ours := Restored(t, programs.Utility, programs.Server, Save(t, t.TempDir(), "s.db", s))
	back := Restored(t, programs.PeerUtility, programs.Peer, Save(t, t.TempDir(), "back.db", ours))
	c, ctx = Connect(t, back)
	_, err = c.AuthEnable(ctx)
	Must(t, err)
	login, err := clientv3.New(clientv3.Config{Endpoints: []string{back.ClientURL}, Username: "someone", Password: "secret"})
	Must(t, err)
	defer login.Close()
	if _, err := login.Get(ctx, "/a"); err != nil {
		t.Errorf("reading what the role permits: %v", err)
	}
	if _, err := login.Put(ctx, "/a", "x"); err == nil {
		t.Error("writing what the role does not permit")
	}
}

// Of several tools that fill one folder at the same time one succeeds, and what it made stays.
func TestOneFolderIsFilledOnce(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	ours, theirs := Single(t, programs.Server), Single(t, programs.Peer)
	for _, s := range []*Server{ours, theirs} {
		c, ctx := Connect(t, s)
		for n := range 50 {
			_, err := c.Put(ctx, fmt.Sprintf("k%02d", n), strings.Repeat("v", 1000))
			Must(t, err)
		}
	}
	file := Save(t, t.TempDir(), "s.db", ours)
	Stop(theirs)
	backup := func(to string) *exec.Cmd {
		command := exec.Command(programs.Control, "backup", "--data-dir", ours.DataDir, "--backup-dir", to)
		command.Env = append(os.Environ(), "ETCDCTL_API=2")
		return command
	}
	survivor := filepath.Join(t.TempDir(), "survivor")
	Must(t, backup(survivor).Run())
	for name, begin := range map[string]func(s *Server) *exec.Cmd{
		"restore": func(s *Server) *exec.Cmd {
			return exec.Command(programs.Utility, append([]string{"snapshot", "restore", file}, RestoreFlags(s)...)...)
		},
		"import": func(s *Server) *exec.Cmd {
			return exec.Command(programs.Utility, append([]string{"import", theirs.DataDir}, RestoreFlags(s)...)...)
		},
		"recover": func(s *Server) *exec.Cmd {
			return exec.Command(programs.Utility, "recover", survivor, "--data-dir", s.DataDir, "--initial-advertise-peer-urls", s.PeerURL, "--yes")
		},
		"backup": func(s *Server) *exec.Cmd { return backup(s.DataDir) },
	} {
		t.Run(name, func(t *testing.T) {
			for range ByTier(1, 5) {
				s := NewServer(t, programs.Server, "restored")
				var wait sync.WaitGroup
				var succeeded atomic.Int32
				said := &Log{}
				for range 3 {
					command := begin(s)
					command.Stderr = said
					wait.Go(func() {
						if command.Run() == nil {
							succeeded.Add(1)
						}
					})
				}
				wait.Wait()
				if count := succeeded.Load(); count != 1 {
					t.Fatalf("%d of 3 made the folder:\n%s", count, said.Text())
				}
				if out := RunTool(t, t.TempDir(), programs.Utility, "check", s.DataDir); out.Code != 0 {
					t.Fatalf("what was made: %+v\nthe tools: %s", out, said.Text())
				}
			}
		})
	}
}
