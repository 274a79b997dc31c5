package faults

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

const (
	// sizeRecord keeps a file's length in the archive: the zeros at its end are left out.
	sizeRecord = "QUORATE.size"
	fixtures   = "testdata/upgrade"
	// So many long values fill a segment, which every release from 0.3.0 on compresses.
	longValues   = 300
	oldLease     = clientv3.LeaseID(7)
	oldLifeS     = 1_000_000_000
	oldCompacted = 40
)

// TestUpgrade opens what earlier releases have stored in testdata/upgrade: it finds everything, and goes on.
// UPGRADE_RECORD=VERSION first adds the recordings of the program that LAST_RELEASE names.
func TestUpgrade(t *testing.T) {
	t.Parallel()
	if version := os.Getenv("UPGRADE_RECORD"); version != "" {
		record(t, LastRelease(t), filepath.Join(fixtures, version))
	}
	if !OursIsQuorate(t) {
		t.Skip("the folders are ours")
	}
	archives, err := filepath.Glob(filepath.Join(fixtures, "*.gz"))
	if err != nil || len(archives) == 0 {
		t.Fatalf("no folder of an earlier version: %v", err)
	}
	for _, archive := range archives {
		t.Run(strings.TrimSuffix(filepath.Base(archive), ".gz"), func(t *testing.T) {
			c := openOld(t, archive)
			for _, start := range []string{"first", "second"} {
				for _, s := range c.Members {
					s.Start("", "new")
				}
				c.AwaitReady()
				(&field{t: t}).awaitLevel(newestLevel, c.Members...)
				holdsOld(t, c.Members[0], start)
				if strings.HasSuffix(archive, ".long.tar.gz") {
					holdsLong(t, c.Members[0])
				}
				c.Equal()
				for _, s := range c.Members {
					s.Kill()
					s.CloseConn()
				}
			}
		})
	}
}

// openOld returns members of the present binary that have the data of an archive.
func openOld(t *testing.T, archive string) *Cluster {
	if strings.HasSuffix(archive, ".cluster.tar.gz") {
		c := socketCluster(t, Programs(t).Server)
		unpack(t, archive, filepath.Dir(c.Members[0].DataDir))
		return c
	}

	s, source := NewServer(t, Programs(t).Server, "old"), filepath.Join(t.TempDir(), "source")
	switch {
	case strings.HasSuffix(archive, ".db.gz"):
		content, err := io.ReadAll(unzipped(t, archive))
		Must(t, err)
		Must(t, os.WriteFile(source, content, 0o600))
		restore(t, s, "etcdutl", "snapshot", "restore", source)
	case strings.HasSuffix(archive, ".backup.tar.gz"):
		unpack(t, archive, source)
		restore(t, s, "quorate", "backup", "restore", source, "--bump-revision=0")
	default:
		unpack(t, archive, s.DataDir)
		// Release 0.3.0 writes this file beside larger stores.
		keys := filepath.Join(s.DataDir, "member", "store", "00000001", "KEYS")
		Must(t, os.WriteFile(keys, []byte("obsolete"), 0o600))
		t.Cleanup(func() {
			if _, err := os.Stat(keys); err == nil {
				t.Error("KEYS still takes space")
			}
		})
	}
	return ClusterOf(t, s)
}

// socketCluster prepares three members whose peer URLs are relative Unix sockets, so that their recorded folders run anywhere.
func socketCluster(t *testing.T, binary string, flags ...string) *Cluster {
	sockets, data, c := t.TempDir(), t.TempDir(), ClusterOf(t)
	for _, name := range []string{"m0", "m1", "m2"} {
		s := NewServer(t, binary, name, "--initial-cluster=m0=unix://m0:1,m1=unix://m1:1,m2=unix://m2:1")
		s.AddFlags(flags...)
		s.PeerURL, s.WorkDir, s.DataDir = "unix://"+name+":1", sockets, filepath.Join(data, name)
		c.Members = append(c.Members, s)
	}
	return c
}

func limited(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	t.Cleanup(cancel)
	return ctx
}

// record writes a cluster's folders as a kill leaves them, a snapshot, a backup, and a folder with a compressed segment.
func record(t *testing.T, binary, name string) {
	place := t.TempDir()
	c := socketCluster(t, binary, "--quorate-backup-to="+place)
	writeOld(t, c)
	saveSnapshot(t, c.Members[0], name+".db.gz")
	// The backup is stopped, so that the recorded members do not write to its path.
	awaitCommand(t, c.Members[0], "Everything is uploaded", "backup", "status")
	awaitCommand(t, c.Members[0], "stopped", "backup", "stop")
	for _, s := range c.Members {
		s.Kill()
	}
	pack(t, filepath.Dir(c.Members[0].DataDir), name+".cluster.tar.gz")
	pack(t, place, name+".backup.tar.gz")

	s := NewServer(t, binary, "old")
	writeOld(t, ClusterOf(t, s))
	client := Client(t, s)
	for number := range longValues {
		_, err := client.Put(limited(t), fmt.Sprintf("long/%03d", number), longValue(number))
		Must(t, err)
	}
	Eventually(t, ReadyLimit, "the compression", func() error {
		segments, _ := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
		if file, err := os.Stat(segments[0]); len(segments) < 2 || err != nil || file.Size() > 2<<20 {
			return Wanted("%v", segments)
		}
		return nil
	})
	s.Kill()
	pack(t, s.DataDir, name+".long.tar.gz")
}

// longValue is the longest at first: releases up to 0.6.0 compress such a value in several frames.
func longValue(number int) string {
	return strings.Repeat(string(rune('a'+number%26)), max(60_000, 300_000-50_000*number))
}

func holdsLong(t *testing.T, s *Server) {
	t.Helper()
	reply, err := Client(t, s).Get(limited(t), "long/", clientv3.WithPrefix())
	if err != nil || len(reply.Kvs) != longValues {
		t.Fatalf("the long values are not all there: %v", err)
	}
	for number, kv := range reply.Kvs {
		if string(kv.Value) != longValue(number) {
			t.Errorf("%s has changed", kv.Key)
		}
	}
}

// writeOld starts a cluster, and writes something of every kind: keys and the lease into a checkpoint, the rest into the
// write-ahead log only.
func writeOld(t *testing.T, c *Cluster) {
	start := func() {
		for _, s := range c.Members {
			s.Start("", "new")
		}
		c.AwaitReady()
	}
	start()
	s := c.Members[0]
	client := Client(t, s)
	ctx := limited(t)
	do := func(operation clientv3.Op) {
		t.Helper()
		_, err := client.Do(ctx, operation)
		Must(t, err)
	}
	granted, err := client.Do(ctx, clientv3.OpPut("before", ""))
	Must(t, err)
	if granted.Put().Header.Revision != 2 {
		t.Fatal("the folder is not new")
	}
	for n := range 100 {
		do(clientv3.OpPut(fmt.Sprintf("key/%d", n%10), fmt.Sprintf("value %d", n)))
	}
	do(clientv3.OpDelete("key/9"))
	_, err = client.Compact(ctx, oldCompacted, clientv3.WithCompactPhysical())
	Must(t, err)
	_, err = clientv3.RetryLeaseClient(client).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(oldLease), TTL: oldLifeS})
	Must(t, err)
	do(clientv3.OpPut("leased", "v", clientv3.WithLease(oldLease)))
	for _, s := range c.Members {
		s.Signal(syscall.SIGTERM) // its last act is a checkpoint
		s.AwaitExit(ReadyLimit)
	}
	start()
	for _, user := range []string{"root", "reader"} {
		_, err = client.UserAdd(ctx, user, "password of "+user)
		Must(t, err)
	}
	_, err = client.RoleAdd(ctx, "reading")
	Must(t, err)
	_, err = client.RoleGrantPermission(ctx, "reading", "key/", clientv3.GetPrefixRangeEnd("key/"), clientv3.PermissionType(clientv3.PermRead))
	Must(t, err)
	_, err = client.UserGrantRole(ctx, "reader", "reading")
	Must(t, err)
	_, err = client.UserGrantRole(ctx, "root", "root")
	Must(t, err)
	request, err := http.NewRequestWithContext(ctx, http.MethodPut, s.ClientURL+"/v2/keys/folder/old", strings.NewReader(url.Values{"value": {"of v2"}}.Encode()))
	Must(t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	reply, err := http.DefaultClient.Do(request)
	Must(t, err)
	reply.Body.Close()
	if reply.StatusCode != http.StatusCreated {
		t.Fatal(reply.Status)
	}
}

func saveSnapshot(t *testing.T, s *Server, archive string) {
	backup, err := Client(t, s).Snapshot(limited(t))
	Must(t, err)
	var out bytes.Buffer
	zipped, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	Must(t, err)
	_, err = io.Copy(zipped, backup)
	Must(t, err)
	Must(t, zipped.Close())
	Must(t, os.WriteFile(archive, out.Bytes(), 0o644))
}

// restore makes a member's folder with a command line of our program.
func restore(t *testing.T, s *Server, line ...string) {
	t.Helper()
	// Snapshots and old backups do not say whether their data came from etcd, where v2 is off by default.
	s.AddFlags("--enable-v2=true")
	command := exec.Command(Programs(t).Utility)
	command.Args = append(line, "--data-dir", s.DataDir, "--name", s.Name,
		"--initial-cluster", s.Name+"="+s.PeerURL, "--initial-advertise-peer-urls", s.PeerURL)
	if text, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
}

// holdsOld asks for everything that writeOld wrote, and writes something.
func holdsOld(t *testing.T, s *Server, start string) {
	t.Helper()
	ctx, client := limited(t), Client(t, s)
	var found []string
	for _, revision := range []int64{oldCompacted, 0} {
		reply, err := client.Get(ctx, "key/", clientv3.WithPrefix(), clientv3.WithRev(revision))
		Must(t, err)
		for _, kv := range reply.Kvs {
			found = append(found, fmt.Sprintf("%s=%s@%d", kv.Key, kv.Value, kv.ModRevision))
		}
	}
	var expected []string
	for n := 29; n < 39; n++ { // value N was written at revision N + 3; revision 40 is value 37's
		at := n
		if at == 38 {
			at = 28
		}
		expected = append(expected, fmt.Sprintf("key/%d=value %d@%d", at%10, at, at+3))
	}
	for n := 90; n < 99; n++ {
		expected = append(expected, fmt.Sprintf("key/%d=value %d@%d", n%10, n, n+3))
	}
	slices.Sort(expected[:10])
	if !slices.Equal(found, expected) {
		t.Errorf("%s start: keys %q, not %q", start, found, expected)
	}
	if _, err := client.Get(ctx, "key/1", clientv3.WithRev(oldCompacted-1)); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("%s start: what was compacted gives %v", start, err)
	}
	if lease, err := client.TimeToLive(ctx, oldLease, clientv3.WithAttachedKeys()); err != nil || lease.GrantedTTL != oldLifeS || lease.TTL < oldLifeS/2 || len(lease.Keys) != 1 {
		t.Errorf("%s start: the lease: %+v, %v", start, lease, err)
	}
	page, err := http.Get(s.ClientURL + "/v2/keys/folder/old")
	Must(t, err)
	defer page.Body.Close()
	if text, err := io.ReadAll(page.Body); err != nil || !strings.Contains(string(text), `"value":"of v2"`) {
		t.Errorf("%s start: v2 answers %s, %v", start, text, err)
	}
	_, err = client.AuthEnable(ctx)
	Must(t, err)
	login := func(user string) *clientv3.Client {
		logged, err := clientv3.New(clientv3.Config{Endpoints: []string{s.ClientURL}, Username: user, Password: "password of " + user, DialTimeout: ReadyLimit})
		Must(t, err)
		t.Cleanup(func() { logged.Close() })
		return logged
	}
	reader, root := login("reader"), login("root")
	if _, err := reader.Get(ctx, "key/1"); err != nil {
		t.Errorf("%s start: reader: %v", start, err)
	}
	if _, err := reader.Put(ctx, "key/1", "v"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("%s start: reader writes: %v", start, err)
	}
	_, err = root.Put(ctx, "new", start)
	Must(t, err)
	_, err = root.AuthDisable(ctx)
	Must(t, err)
}

func pack(t *testing.T, folder, archive string) {
	t.Helper()
	var out bytes.Buffer
	zipped, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	Must(t, err)
	files := tar.NewWriter(zipped)
	Must(t, filepath.WalkDir(folder, func(path string, entry fs.DirEntry, err error) error {
		// A spare segment's contents mean nothing.
		if err != nil || entry.IsDir() || filepath.Ext(path) == ".spare" {
			return err
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		name, err := filepath.Rel(folder, path)
		if err != nil {
			return err
		}
		size := strconv.Itoa(len(content))
		content = bytes.TrimRight(content, "\x00")
		header := &tar.Header{
			Name: name, Mode: 0o600, Size: int64(len(content)), ModTime: time.Unix(0, 0), Format: tar.FormatPAX,
			PAXRecords: map[string]string{sizeRecord: size},
		}
		if err := files.WriteHeader(header); err != nil {
			return err
		}
		_, err = files.Write(content)
		return err
	}))
	Must(t, files.Close())
	Must(t, zipped.Close())
	Must(t, os.MkdirAll(filepath.Dir(archive), 0o755))
	Must(t, os.WriteFile(archive, out.Bytes(), 0o644))
}

func unpack(t *testing.T, archive, folder string) {
	t.Helper()
	for files := tar.NewReader(unzipped(t, archive)); ; {
		header, err := files.Next()
		if err == io.EOF {
			return
		}
		Must(t, err)
		path := filepath.Join(folder, header.Name)
		Must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		content, err := io.ReadAll(files)
		Must(t, err)
		Must(t, os.WriteFile(path, content, 0o600))
		size, err := strconv.ParseInt(header.PAXRecords[sizeRecord], 10, 64)
		Must(t, err)
		Must(t, os.Truncate(path, size))
	}
}

// unzipped opens a fixture.
func unzipped(t *testing.T, archive string) io.Reader {
	t.Helper()
	packed, err := os.Open(archive)
	Must(t, err)
	t.Cleanup(func() { packed.Close() })
	zipped, err := gzip.NewReader(packed)
	Must(t, err)
	return zipped
}
