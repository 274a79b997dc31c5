package migration

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// outline lists the names below a folder with their inodes, so it changes with each step of a move. It leaves out the files of
// Quorate's store, which move as one folder. Unless `isFine`, it also leaves out most of the import's work folder.
func outline(root string, isFine bool) string {
	var list strings.Builder
	filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		var status unix.Stat_t
		if err != nil || unix.Lstat(path, &status) != nil {
			return nil
		}
		if isFine || !strings.Contains(path, "/etcd-import") || entry.Name() == "db" {
			fmt.Fprintln(&list, path, status.Ino)
		}
		if entry.IsDir() && entry.Name() == "store" {
			return fs.SkipDir
		}
		return nil
	})
	return list.String()
}

// isThorough tells whether every step is tried in every case, which takes minutes.
var isThorough = ByTier(false, true)

// mayChangeNames tells whether a stopped thread is about to make a system call other than the frequent ones that change no name.
// An outline at each call would take most of the test's time.
func mayChangeNames(thread int) bool {
	var call struct {
		operation uint8
		_         [23]byte
		number    uint64
	}
	unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GET_SYSCALL_INFO, uintptr(thread), unsafe.Sizeof(call), uintptr(unsafe.Pointer(&call)), 0, 0)
	return call.operation == unix.PTRACE_SYSCALL_INFO_ENTRY && !slices.Contains([]uint64{
		unix.SYS_FUTEX, unix.SYS_READ, unix.SYS_PREAD64, unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_LSEEK, unix.SYS_CLOSE,
		unix.SYS_STATX, unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_SCHED_YIELD,
	}, call.number)
}

// killAtStep starts Quorate on a member's folder, and kills it at a step, or when the kept files are logged.
func killAtStep(t *testing.T, s *Server, step int, flags []string) (steps int) {
	t.Helper()
	return traceSteps(t, s, serverCommand(t, s, flags), "kept-in", func(steps int) bool { return steps == step })
}

func serverCommand(t *testing.T, s *Server, flags []string) *exec.Cmd {
	return exec.Command(Programs(t).Server, slices.Concat(RestoreFlags(s), flags, []string{
		"--listen-peer-urls", s.PeerURL, "--listen-client-urls", s.ClientURL, "--advertise-client-urls", s.ClientURL,
	})...)
}

// traceSteps runs a command, and stops it at each system call. A step is a change of the outline of the member's folder. The process
// is killed when `isLast` says so, or when it has printed `lastWords`. The result is the number of steps.
func traceSteps(t *testing.T, s *Server, command *exec.Cmd, lastWords string, isLast func(steps int) bool) (steps int) {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	Must(t, err)
	defer log.Close()
	command.Stdout, command.Stderr = log, log
	command.SysProcAttr = &syscall.SysProcAttr{Ptrace: true, Setpgid: true, Pdeathsig: syscall.SIGKILL}
	said := func() []byte {
		text, err := os.ReadFile(log.Name())
		Must(t, err)
		return text
	}
	root := filepath.Dir(s.DataDir)
	last := outline(root, isThorough)

	// Only the thread that starts a traced process may resume it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	Must(t, command.Start())
	defer command.Process.Release()
	defer time.AfterFunc(ToolLimit, func() { command.Process.Kill() }).Stop()
	pid := command.Process.Pid
	_, err = unix.Wait4(pid, nil, unix.WALL, nil)
	Must(t, err)
	Must(t, unix.PtraceSetOptions(pid, unix.PTRACE_O_TRACECLONE|unix.PTRACE_O_TRACESYSGOOD))
	Must(t, unix.PtraceSyscall(pid, 0))

	for killed := false; ; {
		var status unix.WaitStatus
		thread, err := unix.Wait4(-pid, &status, unix.WALL, nil)
		if err == unix.EINTR {
			continue
		}
		Must(t, err)
		if thread == pid && !status.Stopped() {
			if !killed {
				t.Fatalf("the member ended after %d steps:\n%s", steps, said())
			}
			return steps
		}
		if killed || !status.Stopped() {
			continue
		}

		if mayChangeNames(thread) {
			if now := outline(root, isThorough); now != last {
				last = now
				steps++
			}
			killed = isLast(steps) || bytes.Contains(said(), []byte(lastWords))
		}
		if killed {
			Must(t, command.Process.Kill())
		} else {
			// This fails only for a thread that has just ended.
			unix.PtraceSyscall(thread, 0)
		}
	}
}

// After a kill at any step, the next start of Quorate has all data. If etcd is started in between, it either refuses the folder,
// or it has all data and its writes move, too.
func TestAStartOnEtcdsFolderSurvivesAKillAtEachStep(t *testing.T) {
	t.Parallel()
	cases := []interruption{{hasWalDir: true, etcdReturns: true}}
	if isThorough {
		cases = append(cases, interruption{}, interruption{hasWalDir: true}, interruption{etcdReturns: true})
	}
	for _, c := range cases {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			c.killAtEachStep(t)
		})
	}
}

type interruption struct{ hasWalDir, etcdReturns bool }

// member prepares an etcd whose folders are all in the parent of its data folder, and returns its further flags.
func (c interruption) member(t *testing.T) (*Server, []string) {
	s, flags := NewServer(t, Programs(t).Peer, "m0"), slices.Concat(quickElection, rareCommits)
	if c.hasWalDir {
		flags = append(flags, "--wal-dir", filepath.Join(filepath.Dir(s.DataDir), "log"))
	}
	s.AddFlags(flags...)
	return s, flags
}

func (c interruption) killAtEachStep(t *testing.T) {
	source, _ := c.member(t)
	Begun(source)
	for number := range 5 {
		PutKey(t, source, "key", fmt.Sprint(number))
	}
	wantIDs, wantHash := ids(t, source), hashOf(t, source)
	source.Kill()

	etcdServed := map[bool]int{}
	for step, more := 1, true; more && !t.Failed(); step++ {
		more = false
		t.Run(fmt.Sprint("step ", step), func(t *testing.T) {
			s, flags := c.member(t)
			s.PeerURL = source.PeerURL
			Succeed(t, "", "cp", "-a", "--sparse=always", filepath.Dir(source.DataDir)+"/.", filepath.Dir(s.DataDir))
			more = killAtStep(t, s, step, flags) == step

			want := wantHash
			if c.etcdReturns {
				served := serves(t, s, Programs(t).Peer)
				etcdServed[served]++
				if served {
					SameText(t, "etcd's hashes", hashOf(t, s), want)
					PutKey(t, s, "/between", "two imports")
					want = hashOf(t, s)
					s.Kill()
				}
			}

			become(s, Programs(t).Server)
			SameText(t, "the ids", ids(t, s), wantIDs)
			SameText(t, "the hashes", hashOf(t, s), want)
			s.Kill()

			// The kept files are whole.
			wal := ""
			if c.hasWalDir {
				wal = flags[len(flags)-1]
			}
			goBack(t, s, wal)
			SameText(t, "the hashes of the kept files", hashOf(t, become(s, Programs(t).Peer)), want)
		})
	}
	if c.etcdReturns && (etcdServed[true] == 0 || etcdServed[false] == 0) {
		t.Errorf("the kills did not fall on both sides of the switch: etcd served %v", etcdServed)
	}
}

// A supervisor may have restarted etcd, which has opened its data file and waits for the lock.
func TestEtcdIsLockedOutUntilItsLogHasMoved(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	Stop(s)
	opened, err := os.Open(dataFile(s))
	Must(t, err)
	defer opened.Close()
	original, err := opened.Stat()
	Must(t, err)

	tries := 0
	traceSteps(t, s, serverCommand(t, s, nil), "kept-in", func(int) bool {
		current, err := os.Stat(dataFile(s))
		Must(t, err)
		logs, err := filepath.Glob(filepath.Join(s.DataDir, "member/wal/*-*.wal"))
		Must(t, err)
		if !os.SameFile(original, current) && len(logs) > 0 {
			tries++
			if unix.Flock(int(opened.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil {
				t.Error("etcd gets its lock and its log in a closed directory")
			}
		}
		return t.Failed()
	})
	if tries == 0 {
		t.Error("the directory was never closed with etcd's log in place")
	}
}
