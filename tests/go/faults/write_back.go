package faults

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// blockBytes is the block of the file system, and the page of the tmpfs below it.
	blockBytes = 4096
	// spared is how much of the log can still be written on a full disk, so that small writes, such as the commit index,
	// succeed and the large write of the test is the first one that fails.
	spared = 64 << 10
	// getBlock is the ioctl FIBMAP: it tells where a block of a file lies on the device.
	getBlock = 1
)

// thinDisk is an ext4 file system on a loop device. Its backing file lies on a tmpfs and has holes, as a thin volume does.
// When the tmpfs is full, the kernel accepts writes and later fails to write them back. It reports this error once. After
// that the pages look clean, and the next sync succeeds without writing them.
//
// The mounts belong to the mount namespace of one host. They end with the host, and so does the loop device.
type thinDisk struct {
	host *host
	// folder is where the ext4 is mounted; room is where the tmpfs is.
	folder, room string
}

// thin puts a thin disk under a folder.
func (h *host) thin(folder string) *thinDisk {
	d := &thinDisk{host: h, folder: folder, room: folder + ".room"}
	h.do(func() {
		for _, mountPoint := range []string{d.folder, d.room} {
			d.must(os.MkdirAll(mountPoint, 0o700))
		}
		d.must(unix.Mount("tmpfs", d.room, "tmpfs", 0, "size=200m"))
		d.run("truncate", "--size", "192M", d.image())
		d.run("mkfs.ext4", "-q", "-b", "4096", d.image())
		// The metadata of the file system stays writable. fill makes holes where there is none.
		d.run("fallocate", "--length", "192M", d.image())
	})
	d.mount()
	return d
}

func (d *thinDisk) image() string  { return filepath.Join(d.room, "image") }
func (d *thinDisk) filler() string { return filepath.Join(d.room, "filler") }

func (d *thinDisk) must(err error) {
	d.host.net.t.Helper()
	if err != nil {
		d.host.net.t.Fatalf("a thin disk: %v", err)
	}
}

func (d *thinDisk) run(name string, arguments ...string) {
	d.host.net.t.Helper()
	if text, err := exec.Command(name, arguments...).CombinedOutput(); err != nil {
		d.host.net.t.Fatalf("a thin disk: %s: %v: %s", name, err, text)
	}
}

func (d *thinDisk) mount() {
	d.host.do(func() {
		d.run("mount", "-t", "ext4", "-o", "loop", d.image(), d.folder)
		// The loop device reports success for a write that was cut short. A write of a single block can't be cut short.
		var status unix.Stat_t
		d.must(unix.Stat(d.folder, &status))
		limit := fmt.Sprintf("/sys/dev/block/%d:%d/queue/max_sectors_kb", unix.Major(status.Dev), unix.Minor(status.Dev))
		d.must(os.WriteFile(limit, fmt.Append(nil, blockBytes>>10), 0))
	})
}

// forget drops the page cache, as a power cut does. No process may use the disk meanwhile.
func (d *thinDisk) forget() {
	d.host.do(func() { d.run("umount", d.folder) })
	d.mount()
}

// fill makes the tmpfs full. From then on write-backs fail for free blocks and behind the end of the log's newest segment.
func (d *thinDisk) fill(wal string) {
	d.host.do(func() {
		d.run("fstrim", d.folder)
		d.thinOut(newestSegment(d, wal))
		filler, err := os.Create(d.filler())
		d.must(err)
		defer filler.Close()
		for size := 1 << 20; size >= blockBytes; size /= 2 {
			for err = nil; err == nil; {
				_, err = filler.Write(make([]byte, size))
			}
		}
	})
}

// free makes room again.
func (d *thinDisk) free() { d.host.do(func() { d.must(os.Remove(d.filler())) }) }

func newestSegment(d *thinDisk, wal string) string {
	segments, err := filepath.Glob(filepath.Join(wal, "*.wal"))
	d.must(err)
	return slices.Max(segments)
}

// isSparse tells whether the newest segment of a log was made without filling it with zeros. Blocks that are allocated but were
// never written count as a hole, too.
func (d *thinDisk) isSparse(wal string) (sparse bool) {
	d.host.do(func() {
		file, err := os.Open(newestSegment(d, wal))
		d.must(err)
		defer file.Close()
		size, err := file.Seek(0, io.SeekEnd)
		d.must(err)
		hole, err := file.Seek(0, unix.SEEK_HOLE)
		d.must(err)
		sparse = hole < size/2
	})
	return sparse
}

// thinOut makes holes in the backing file where the file has zeros at its end.
func (d *thinDisk) thinOut(path string) {
	file, err := os.Open(path)
	d.must(err)
	defer file.Close()
	content, err := io.ReadAll(file)
	d.must(err)
	image, err := os.OpenFile(d.image(), os.O_RDWR, 0)
	d.must(err)
	defer image.Close()
	end := len(bytes.TrimRight(content, "\x00")) + spared
	for number := end/blockBytes + 1; number < len(content)/blockBytes; number++ {
		block := int32(number)
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, file.Fd(), getBlock, uintptr(unsafe.Pointer(&block))); errno != 0 {
			d.must(errno)
		}
		if block != 0 { // 0: not allocated yet
			d.must(unix.Fallocate(int(image.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(block)*blockBytes, blockBytes))
		}
	}
}
