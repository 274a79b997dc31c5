package faults

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// disk is a folder whose writes can be made to fail. It is there for what runs on one host.
type disk struct {
	// fault is the errno that writes and syncs end with; 0: none.
	fault atomic.Uintptr
	// syncTime is how long each sync takes, in nanoseconds.
	syncTime atomic.Int64
	// gate is locked while writes and syncs hang.
	gate sync.RWMutex
}

// mount puts a disk under a folder, as the processes of a host see it.
func (h *host) mount(folder string) *disk {
	d := &disk{}
	if err := os.MkdirAll(folder, 0o700); err != nil {
		h.net.t.Fatal(err)
	}
	var status syscall.Stat_t
	if err := syscall.Stat(folder, &status); err != nil {
		h.net.t.Fatal(err)
	}
	root := &fs.LoopbackRoot{Path: folder, Dev: status.Dev}
	root.NewNode = func(*fs.LoopbackRoot, *fs.Inode, string, *syscall.Stat_t) fs.InodeEmbedder {
		return &node{fs.LoopbackNode{RootData: root}, d}
	}
	root.RootNode = root.NewNode(root, nil, "", &status)
	// It is unmounted when the host ends, and with it the last process that sees it.
	h.do(func() {
		options := &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true, FsName: "faults"}}
		if _, err := fs.Mount(folder, root.RootNode, options); err != nil {
			h.net.t.Fatalf("a disk for faults (is /dev/fuse there?): %v", err)
		}
	})
	return d
}

// fail ends every write from now on with an error; 0 heals the disk.
func (d *disk) fail(errno syscall.Errno) { d.fault.Store(uintptr(errno)) }

// hang makes every write and sync wait until the returned function is called.
func (d *disk) hang() (release func()) {
	d.gate.Lock()
	return sync.OnceFunc(d.gate.Unlock)
}

// errno waits while the disk hangs, and gives the result of the operation that asks.
func (d *disk) errno() syscall.Errno {
	d.gate.RLock()
	defer d.gate.RUnlock()
	return syscall.Errno(d.fault.Load())
}

type node struct {
	fs.LoopbackNode
	disk *disk
}

func (n *node) Create(ctx context.Context, name string, flags, mode uint32, out *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	if errno := n.disk.errno(); errno != 0 {
		return nil, nil, 0, errno
	}
	inode, handle, more, errno := n.LoopbackNode.Create(ctx, name, flags, mode, out)
	return inode, n.disk.file(handle), more, errno
}

func (n *node) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	handle, more, errno := n.LoopbackNode.Open(ctx, flags)
	return n.disk.file(handle), more, errno
}

func (d *disk) file(handle fs.FileHandle) fs.FileHandle {
	if plain, ok := handle.(*fs.LoopbackFile); ok {
		return &file{plain, d}
	}
	return handle
}

type file struct {
	*fs.LoopbackFile
	disk *disk
}

// PassthroughFd keeps the kernel from going past this process.
func (f *file) PassthroughFd() (int, bool) { return 0, false }

func (f *file) Write(ctx context.Context, data []byte, offset int64) (uint32, syscall.Errno) {
	if errno := f.disk.errno(); errno != 0 {
		return 0, errno
	}
	return f.LoopbackFile.Write(ctx, data, offset)
}

func (f *file) Fsync(ctx context.Context, flags uint32) syscall.Errno {
	if errno := f.disk.errno(); errno != 0 {
		return errno
	}
	<-time.After(time.Duration(f.disk.syncTime.Load()))
	return f.LoopbackFile.Fsync(ctx, flags)
}

func (f *file) Allocate(ctx context.Context, offset, size uint64, mode uint32) syscall.Errno {
	if errno := f.disk.errno(); errno != 0 {
		return errno
	}
	return f.LoopbackFile.Allocate(ctx, offset, size, mode)
}
