package faults

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	. "quorate/tests/harness"
)

// TestAFullDiskNeedsLittleRoomToStart fills the disk of a member until it ends, wherever that happens to be. With 4 MiB it must
// start again and take writes, so that somebody can delete and compact; and it must have all that it acknowledged. If more was under way
// than the last 16 MiB of the member's reserve hold, it needs room for that, too.
func TestAFullDiskNeedsLittleRoomToStart(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("real etcd has a file for its log ready, and needs more")
	}
	disks := []struct{ megabytes, writers, spare int }{{76, 1, 4}, {127, 16, 4}, {180, 48, 44}, {73, 1, 4}, {79, 1, 4}, {100, 1, 4}}
	for _, disk := range ByTier(disks[:3], disks) {
		t.Run(fmt.Sprint(disk.megabytes), func(t *testing.T) {
			t.Parallel()
			f := emptyField(t, 1, nemesis{flags: []string{"--quota-backend-bytes=8000000000"}})
			s := f.prepare(0)
			folder := filepath.Join(filepath.Dir(s.DataDir), "disk")
			spare := filepath.Join(folder, "spare")
			f.hosts[s].do(func() {
				Must(t, os.MkdirAll(folder, 0o700))
				Must(t, unix.Mount("tmpfs", folder, "tmpfs", 0, fmt.Sprintf("size=%dm", disk.megabytes)))
				Must(t, os.WriteFile(spare, make([]byte, disk.spare<<20), 0o600))
			})
			s.DataDir = filepath.Join(folder, "data")
			s.Start("", "new")
			s.AwaitReady()
			client := connect(t, f.observer, s)
			var asked, acknowledged atomic.Int64
			var writers sync.WaitGroup
			for range disk.writers {
				writers.Go(func() {
					for !s.Ended() && t.Context().Err() == nil {
						ctx, cancel := context.WithTimeout(t.Context(), callLimit)
						key := fmt.Sprint("key/", asked.Add(1))
						if _, err := client.Put(ctx, key, strings.Repeat("v", 900<<10)); err == nil {
							acknowledged.Add(1)
						}
						cancel()
					}
				})
			}
			writers.Wait()
			s.CloseConn()
			f.hosts[s].do(func() { Must(t, os.Remove(spare)) })
			s.Start("", "new")
			s.AwaitReady()
			reply, err := client.Get(limited(t), "key/", clientv3.WithPrefix(), clientv3.WithCountOnly())
			Must(t, err)
			if reply.Count < acknowledged.Load() {
				t.Errorf("%d keys of %d", reply.Count, acknowledged.Load())
			}
			_, err = client.Put(limited(t), "small", "v")
			Must(t, err)
		})
	}
}

func TestAMemberSpendsItsReserveOnADiskThatAnotherFileFills(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd has no reserve")
	}
	t.Run("tmpfs", func(t *testing.T) {
		spendReserve(t, 200, `mount -t tmpfs -o size=160m tmpfs "$0"`)
	})

	// btrfs frees only whole extents. It also needs new blocks to overwrite the log, so the reserve lasts for fewer puts.
	t.Run("btrfs", func(t *testing.T) {
		if known, _ := os.ReadFile("/proc/filesystems"); !bytes.Contains(known, []byte("btrfs")) {
			t.Skip("this kernel has not loaded btrfs")
		}
		spendReserve(t, 15, `truncate --size 400M "$0.image" && mkfs.btrfs -q "$0.image" && mount -o loop "$0.image" "$0"`)
	})
}

// spendReserve makes puts of 100 kB, and fills the disk before each of them. The script mounts that disk.
func spendReserve(t *testing.T, puts int, script string) {
	f := emptyField(t, 1, nemesis{})
	s := f.prepare(0)
	disk := filepath.Join(filepath.Dir(s.DataDir), "disk")
	var err error
	f.hosts[s].do(func() { err = exec.Command("sh", "-c", `mkdir -p "$0" && `+script, disk).Run() })
	Must(t, err)
	s.DataDir = filepath.Join(disk, "data")
	s.Start("", "new")
	s.AwaitReady()
	awaitReserve(t, f, s)

	var filler *os.File
	f.hosts[s].do(func() { filler, err = os.Create(filepath.Join(disk, "filler")) })
	Must(t, err)
	defer filler.Close()
	client, value := connect(t, f.observer, s), make([]byte, 100_000)
	for number := range puts {
		for err == nil {
			_, err = filler.Write(value)
		}
		rand.Read(value)
		_, err = client.Put(limited(t), fmt.Sprint("key/", number), string(value))
		Must(t, err)
	}
	s.AwaitLog("the disk is full; this member spends its reserve")
	operator := &site{field: f, folder: t.TempDir()}
	operator.await("the warning", func() error {
		if said, _ := operator.operate("ctl", "--endpoints", s.ClientURL, "health"); !strings.Contains(said, "the disk is full") {
			return Wanted("%s", said)
		}
		return nil
	})

	Must(t, filler.Truncate(0))
	awaitReserve(t, f, s)
}

func TestAFileSystemThatReportsNoSizeIsNotFull(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd has no reserve")
	}
	f := emptyField(t, 1, nemesis{})
	s := f.prepare(0)
	disk := filepath.Join(filepath.Dir(s.DataDir), "disk")
	f.hosts[s].do(func() {
		Must(t, os.MkdirAll(disk, 0o700))
		Must(t, unix.Mount("tmpfs", disk, "tmpfs", 0, "size=0"))
	})
	s.DataDir = filepath.Join(disk, "data")
	s.Start("", "new")
	s.AwaitReady()
	awaitReserve(t, f, s)

	operator := &site{field: f, folder: t.TempDir()}
	said, _ := operator.operate("ctl", "--endpoints", s.ClientURL, "health")
	if strings.Contains(said, "the disk is full") || strings.Contains(s.LogText(), "nearly full") {
		t.Errorf("the disk counts as full: %s", said)
	}
}

// filledByRoot starts a member on an ext4 file system that root then fills, and returns the filler's path.
func filledByRoot(t *testing.T, flags ...string) (*field, *Server, *thinDisk, string) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("the amounts are those of Quorate's log")
	}
	f := emptyField(t, 1, nemesis{flags: append(flags, "--snapshot-count=100")})
	s := f.prepare(0)
	disk := f.hosts[s].thin(filepath.Join(filepath.Dir(s.DataDir), "disk"))
	s.DataDir = filepath.Join(disk.folder, "data")
	s.Wrapper = []string{"setpriv", "--bounding-set=-sys_resource", "--inh-caps=-all"}
	f.hosts[s].do(func() {
		disk.run("umount", disk.folder)
		disk.run("tune2fs", "-m", "25", disk.image())
	})
	disk.mount()
	s.Start("", "new")
	s.AwaitReady()
	awaitReserve(t, f, s)

	filler := filepath.Join(disk.folder, "filler")
	f.hosts[s].do(func() {
		disk.run("sh", "-c", `! cat /dev/zero > "$0"`, filler)
		disk.run("mount", "-o", "remount,resuid=1,resgid=1", disk.folder)
	})
	return f, s, disk, filler
}

// A log on another disk would not bound the bytes that wait in memory.
func TestAMemberWithItsLogElsewhereExitsWhenRootHasFilledExt4(t *testing.T) {
	f, s, _, _ := filledByRoot(t, "--wal-dir="+filepath.Join(t.TempDir(), "wal"))
	client, value := connect(t, f.observer, s), make([]byte, 1<<20)
	rand.Read(value)
	for number := 0; number < 64 && !s.Ended(); number++ {
		if _, err := client.Put(limited(t), "k", string(value)); err != nil {
			break
		}
	}
	if s.AwaitExit(ReadyLimit) == 0 || !strings.Contains(s.LogText(), "No space left") {
		t.Error("the member does not exit with the cause")
	}
}

// Blocks that the member frees go to the share of ext4 that only the filling process may use.
func TestAMemberServesFromItsLogWhenRootHasFilledExt4(t *testing.T) {
	f, s, disk, filler := filledByRoot(t)

	// These puts need more than the two segments that the log has at its start.
	client, values := connect(t, f.observer, s), make([]byte, 36_000_000)
	rand.Read(values)
	chunks := slices.Collect(slices.Chunk(values, 300_000))
	for number, value := range chunks {
		_, err := client.Put(limited(t), fmt.Sprint(number), string(value))
		Must(t, err)
	}
	readAll := func() {
		for number, value := range chunks {
			if found, err := client.Get(limited(t), fmt.Sprint(number)); err != nil || found.Count != 1 || !bytes.Equal(found.Kvs[0].Value, value) {
				t.Fatalf("key %d is wrong: %v", number, err)
			}
		}
	}
	readAll()
	s.Kill()
	s.Start("", "new")
	s.AwaitReady()
	readAll()

	// A defragmentation ends with a checkpoint, so the next start reads the store's files.
	f.hosts[s].do(func() { Must(t, os.Remove(filler)) })
	Eventually(t, ReadyLimit, "a defragmentation", func() error {
		_, err := pb.NewMaintenanceClient(s.Conn()).Defragment(limited(t), &pb.DefragmentRequest{})
		return err
	})
	s.Kill()
	disk.forget()
	s.Start("", "new")
	s.AwaitReady()
	readAll()
}

// Nobody can free space on such a disk, so the member must not go on into the part of its reserve that a restart needs.
func TestAMemberThatFillsExt4AloneKeepsItsRestartReserve(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd has no reserve")
	}
	f := emptyField(t, 1, nemesis{})
	s := f.prepare(0)
	disk := f.hosts[s].thin(filepath.Join(filepath.Dir(s.DataDir), "disk"))
	s.DataDir = filepath.Join(disk.folder, "data")
	s.Start("", "new")
	s.AwaitReady()
	awaitReserve(t, f, s)

	// This file counts as the member's own data.
	member := filepath.Join(s.DataDir, "member")
	f.hosts[s].do(func() { disk.run("sh", "-c", `! cat /dev/zero > "$0"`, filepath.Join(member, "filler")) })
	client, value := connect(t, f.observer, s), make([]byte, 1_000_000)
	for number := range 200 {
		rand.Read(value)
		if _, err := client.Put(limited(t), fmt.Sprint(number), string(value)); err != nil {
			break
		}
	}
	s.AwaitExit(ReadyLimit)

	var reserve unix.Stat_t
	var err error
	f.hosts[s].do(func() { err = unix.Stat(filepath.Join(member, "reserve"), &reserve) })
	if err != nil || reserve.Size != 16<<20 {
		t.Errorf("the reserve has %d bytes: %v", reserve.Size, err)
	}
}

func awaitReserve(t *testing.T, f *field, s *Server) {
	Eventually(t, ReadyLimit, "a full reserve", func() (err error) {
		var file unix.Stat_t
		f.hosts[s].do(func() { err = unix.Stat(filepath.Join(s.DataDir, "member", "reserve"), &file) })
		if err == nil && file.Size != 48<<20 {
			return Wanted("it has %d bytes", file.Size)
		}
		return err
	})
}
