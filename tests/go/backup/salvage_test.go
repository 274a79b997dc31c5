package backup

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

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
	if len(reply.Kvs) != 1 || reply.Header.Revision < head.Header.Revision+1_000_000_000 {
		t.Errorf("after recovery: %v, before: %v", reply, head.Header)
	}
	list, err := c.MemberList(ctx)
	Must(t, err)
	if len(list.Members) != 1 {
		t.Errorf("members after recovery: %v", list.Members)
	}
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
