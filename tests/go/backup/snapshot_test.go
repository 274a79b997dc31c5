// Package backup takes backups of ours to real etcd and its tools and the other way round, and compares what comes out.
package backup

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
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

// What the tools refuse, in the same words with the same code.
func TestRefusalsAreEtcdutls(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	dir := t.TempDir()
	s := Single(t, programs.Server)
	Fill(t, s, false)
	file := Save(t, dir, "s.db", s)
	whole, err := os.ReadFile(file)
	Must(t, err)
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		Must(t, os.WriteFile(path, data, 0o600))
		return path
	}
	bare := write("bare.db", whole[:len(whole)-32])
	flipped := append([]byte(nil), whole...)
	flipped[9000] ^= 1
	wrong := write("wrong.db", flipped)
	write("text.db", []byte(strings.Repeat("no database\n", 2000)))
	Must(t, os.MkdirAll(filepath.Join(dir, "full", "x"), 0o700))
	for _, line := range []string{
		"snapshot status", "snapshot status a b", "snapshot status nowhere.db", "snapshot status text.db",
		"snapshot restore", "snapshot restore s.db --bump-revision 3", "snapshot restore s.db --mark-compacted",
		"snapshot restore s.db --data-dir full", "snapshot restore nowhere.db --data-dir n1",
		"snapshot restore " + bare + " --data-dir n2", "snapshot restore " + wrong + " --data-dir n3",
		"snapshot restore s.db --name other --data-dir n4",
		"snapshot restore s.db --initial-cluster default=http://localhost:1 --data-dir n5",
		"snapshot restore s.db --initial-cluster default=http://127.0.0.1:1,default=http://127.0.0.1:2 --data-dir n5",
		"snapshot restore s.db --initial-advertise-peer-urls http://127.0.0.1:1,http://localhost:2380 --data-dir n5",
		"snapshot restore s.db --initial-cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 --name a --initial-advertise-peer-urls http://127.0.0.1:1 --data-dir n5",
		"snapshot restore s.db --initial-advertise-peer-urls x --data-dir n6",
		"snapshot restore s.db --bump-revision x", "snapshot restore s.db --data-dir n7 --wal-dir full",
		"hashkv", "hashkv nowhere.db", "hashkv s.db --rev 100000", "defrag", "defrag --data-dir nowhere", "migrate", "version",
		"migrate --data-dir nowhere --target-version 3", "migrate --data-dir nowhere --target-version 3.4",
		"migrate --data-dir nowhere --target-version 3.6",
	} {
		words := strings.Fields(line)
		ours, theirs := RunTool(t, dir, programs.Utility, words...), RunTool(t, dir, programs.PeerUtility, words...)
		// etcd lists a member's addresses in the order of a Go map.
		listed := strings.NewReplacer("default=http://127.0.0.1:2,default=http://127.0.0.1:1", "default=http://127.0.0.1:1,default=http://127.0.0.1:2")
		if listed.Replace(errorsOf(ours)) != listed.Replace(errorsOf(theirs)) {
			t.Errorf("%s:\n ours   %s\n theirs %s", line, errorsOf(ours), errorsOf(theirs))
		}
		for i := range 8 {
			Must(t, os.RemoveAll(filepath.Join(dir, fmt.Sprintf("n%d", i))))
		}
	}
}

// errorsOf is an output without log lines and usage texts.
func errorsOf(out Output) string {
	lines := []string{fmt.Sprint("code ", out.Code), out.Stdout}
	for _, line := range strings.Split(out.Stderr, "\n") {
		if strings.HasPrefix(line, "Error: ") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n")
}

// Whoever survives alone goes on alone, and is told what that costs.
func TestRecoveryWithADamagedLog(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	member := Single(t, programs.Server)
	c, ctx := Connect(t, member)
	for n := range 300 {
		_, err := c.Put(ctx, fmt.Sprintf("k%03d", n), strings.Repeat("v", 100))
		Must(t, err)
	}
	member.Signal(syscall.SIGTERM)
	member.AwaitExit(ReadyLimit)
	logs, err := filepath.Glob(filepath.Join(member.DataDir, "member", "wal", "*.wal"))
	if err != nil || len(logs) == 0 {
		t.Fatalf("no log: %v", err)
	}
	log, err := os.OpenFile(logs[0], os.O_RDWR, 0)
	Must(t, err)
	piece := make([]byte, 1)
	_, err = log.ReadAt(piece, 30_000)
	Must(t, err)
	_, err = log.WriteAt([]byte{piece[0] ^ 4}, 30_000)
	Must(t, err)
	Must(t, log.Close())
	member.Start("", "new")
	if code := member.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(member.LogText(), "etcdutl recover") {
		t.Errorf("with a damaged log the member ended with %d:\n%s", code, member.LogText())
	}
	saved := NewServer(t, programs.Server, member.Name)
	words := []string{"recover", member.DataDir, "--data-dir", saved.DataDir, "--initial-cluster-token", "tests",
		"--initial-advertise-peer-urls", saved.PeerURL, "--yes"}
	if said := Succeed(t, t.TempDir(), programs.Utility, words...); strings.Contains(said, "Lost") {
		t.Errorf("recovery says %s", said)
	}
	saved.Start("", "new")
	saved.AwaitReady()
	c, ctx = Connect(t, saved)
	reply, err := c.Get(ctx, "k", clientv3.WithPrefix(), clientv3.WithCountOnly())
	Must(t, err)
	// The member was stopped in order: its store has everything.
	if reply.Count != 300 {
		t.Errorf("%d of 300 keys are left", reply.Count)
	}
}

// A lone member with a damaged store and log does not start, and says that `utl recover` helps. So that command must take such a store:
// it saves everything that can be read, and names what is lost.
func TestRecoveryWithADamagedStore(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	member := Single(t, programs.Server)
	c, ctx := Connect(t, member)
	older, err := c.Put(ctx, "k100", "older")
	Must(t, err)
	for n := range 300 {
		_, err := c.Put(ctx, fmt.Sprintf("k%03d", n), fmt.Sprintf("value %d.", n))
		Must(t, err)
	}
	member.Signal(syscall.SIGTERM)
	member.AwaitExit(ReadyLimit)
	segments, err := filepath.Glob(filepath.Join(member.DataDir, "member", "store", "*", "*.seg"))
	if err != nil || len(segments) != 1 {
		t.Fatalf("segments: %v, %v", segments, err)
	}
	// The log gives back the second value, but has lost the first one, too.
	log := filepath.Join(member.DataDir, "member", "wal", "0000000000000001.wal")
	for _, damage := range [][2]string{{segments[0], "value 100."}, {segments[0], "value 200."}, {log, "value 100."}} {
		content, err := os.ReadFile(damage[0])
		Must(t, err)
		content[bytes.Index(content, []byte(damage[1]))] ^= 4
		Must(t, os.WriteFile(damage[0], content, 0o600))
	}
	member.Start("", "new")
	if code := member.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(member.LogText(), "etcdutl recover") || strings.Contains(member.LogText(), "member replace") {
		t.Errorf("with a damaged store the member ended with %d:\n%s", code, member.LogText())
	}
	if said := RunTool(t, t.TempDir(), programs.Utility, "check", member.DataDir); said.Code != 1 || !strings.Contains(said.Stdout, "utl recover") {
		t.Errorf("the check says %+v", said)
	}
	saved := NewServer(t, programs.Server, member.Name)
	words := []string{"recover", member.DataDir, "--data-dir", saved.DataDir, "--initial-cluster-token", "tests",
		"--initial-advertise-peer-urls", saved.PeerURL, "--yes", "--bump-revision", "0"}
	if said := Succeed(t, t.TempDir(), programs.Utility, words...); !strings.Contains(said, `Lost: the value of key "k100"`) {
		t.Errorf("recovery says %s", said)
	}
	saved.Start("", "new")
	saved.AwaitReady()
	c, ctx = Connect(t, saved)
	reply, err := c.Get(ctx, "k", clientv3.WithPrefix())
	Must(t, err)
	gone, err := c.Get(ctx, "k100")
	if err != nil || reply.Count != 299 || gone.Count != 0 {
		t.Errorf("%d of 300 keys are left; the lost one: %v, %v", reply.Count, gone, err)
	}
	if old, err := c.Get(ctx, "k100", clientv3.WithRev(older.Header.Revision)); err == nil || !strings.Contains(err.Error(), "compacted") {
		t.Errorf("the history that is not whole: %v, %v", old, err)
	}
	if alarms, err := c.AlarmList(ctx); err != nil || len(alarms.Alarms) != 0 {
		t.Errorf("alarms after recovery: %v, %v", alarms, err)
	}
}

func TestRecoveryOfOneMember(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	cluster := StartCluster(t, programs.Server, 3)
	cluster.AwaitReady()
	Fill(t, cluster.Leader(), true)
	c, ctx := Connect(t, cluster.Leader())
	head, err := c.Get(ctx, "/last")
	Must(t, err)
	survivor := cluster.Followers()[0]
	reader, ctx := Connect(t, survivor)
	_, err = reader.Get(ctx, "/last")
	Must(t, err)
	for _, member := range cluster.Members {
		member.Kill()
	}
	alone := NewServer(t, programs.Server, survivor.Name)
	words := []string{"recover", survivor.DataDir, "--data-dir", alone.DataDir, "--initial-cluster-token", "tests",
		"--initial-advertise-peer-urls", alone.PeerURL}
	asked := RunTool(t, t.TempDir(), programs.Utility, words...)
	if asked.Code == 0 || strings.Count(asked.Stdout, "Lost: member ") != 2 {
		t.Errorf("recovery without a yes: %+v", asked)
	}
	if _, err := os.Stat(alone.DataDir); err == nil {
		t.Error("recovery without a yes made a folder")
	}
	Succeed(t, t.TempDir(), programs.Utility, append(words, "--yes")...)
	alone.Start("", "new")
	alone.AwaitReady()
	c, ctx = Connect(t, alone)
	reply, err := c.Get(ctx, "/last")
	Must(t, err)
	if len(reply.Kvs) != 1 || reply.Header.Revision != head.Header.Revision+1_000_000_000 {
		t.Errorf("after recovery: %v, before: %v", reply, head.Header)
	}
	list, err := c.MemberList(ctx)
	Must(t, err)
	if len(list.Members) != 1 {
		t.Errorf("members after recovery: %v", list.Members)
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

// `utl check` calls a whole folder sound. It names the file of a flipped byte, whatever part that hits, and a missing file.
// Missing files at the end of the log and a missing checkpoint are the ones that look most like a sound folder.
func TestCheckFindsDamage(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Server)
	Fill(t, s, true)
	c, ctx := Connect(t, s)
	for i := range 36 {
		// More than one segment of the log.
		_, err := c.Put(ctx, fmt.Sprint("/large/", i), strings.Repeat("x", 500_000))
		Must(t, err)
	}
	running := RunTool(t, t.TempDir(), programs.Utility, "check", s.DataDir)
	if running.Code != 1 || !strings.Contains(running.Stderr, "running member") {
		t.Errorf("a running member's folder: %+v", running)
	}
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)
	if said := Succeed(t, t.TempDir(), programs.Utility, "check", s.DataDir); !strings.Contains(said, "sound: ") {
		t.Errorf("a sound folder: %s", said)
	}
	// These only keep room, are left from a compression that the kill ended, tell start scripts that there is data, or name the process
	// that has the folder: none of them holds data.
	holdsNothing := func(path string) bool {
		return slices.ContainsFunc([]string{".spare", ".new", "/reserve", "/snap/db", "/member/lock"}, func(end string) bool {
			return strings.HasSuffix(path, end)
		})
	}
	var files []string
	Must(t, filepath.Walk(s.DataDir, func(path string, info os.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() && info.Size() > 0 && !holdsNothing(path) {
			files = append(files, path)
		}
		return err
	}))
	if len(files) < 4 {
		t.Fatalf("files: %q", files)
	}
	isFound := func(file, what string) {
		out := RunTool(t, t.TempDir(), programs.Utility, "check", s.DataDir, "-w", "json")
		if out.Code != 1 || !strings.Contains(out.Stdout, filepath.Base(file)) || !strings.Contains(out.Stdout, `"sound":false`) {
			t.Errorf("%s is %s: %+v", file, what, out)
		}
	}
	for _, file := range files {
		whole, err := os.ReadFile(file)
		Must(t, err)
		broken := append([]byte(nil), whole...)
		broken[40%len(whole)] ^= 4
		Must(t, os.WriteFile(file, broken, 0o600))
		isFound(file, "broken")
		Must(t, os.WriteFile(file, whole, 0o600))
		Must(t, os.Rename(file, file+".away"))
		switch filepath.Base(file) {
		case "0000000000000001.wal", "CHECKPOINT.copy":
			// The store holds all of that segment, and the member would have given it up soon. Older releases made no copy.
			Succeed(t, t.TempDir(), programs.Utility, "check", s.DataDir)
		default:
			isFound(file, "gone")
		}
		Must(t, os.Rename(file+".away", file))
	}
	for line, said := range map[string]string{"defrag": "finished defragmenting directory", "migrate --target-version 3.7": "storage version up-to-date"} {
		words := append(strings.Fields(line), "--data-dir", s.DataDir)
		if out := RunTool(t, t.TempDir(), programs.Utility, words...); out.Code != 0 || !strings.Contains(out.Stderr, said) {
			t.Errorf("%s: %+v", line, out)
		}
	}
	s.Start("", "new")
	s.AwaitReady()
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

// TestUsageIsTheSame asks both tools for help, and in wrong ways.
func TestUsageIsTheSame(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, line := range []string{
		"", "--help", "help", "help snapshot status", "help nonsense", "snapshot", "snapshot --help", "snap stat", "defrag", "defrag --data-dir", "defragg", "nonsense",
		"hashkv", "migrate", "migrate --help", "--nonsense", "--timeout=x version", "completion nonsense", "completion", "completion bash more", "version",
	} {
		words := strings.Fields(line)
		expected, got := RunTool(t, t.TempDir(), programs.PeerUtility, words...), RunTool(t, t.TempDir(), programs.Utility, words...)
		if expected != got {
			t.Errorf("%q: etcdutl\n%+v\nours\n%+v", line, expected, got)
		}
	}
}
