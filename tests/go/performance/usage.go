package main

// These functions read what members use: processor time and disk.

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"quorate/tests/harness"
)

func (r *run) read(path string) string {
	text, err := os.ReadFile(path)
	r.must(err)
	return string(text)
}

// field returns the rest of the first line that begins with the name.
func field(text, name string) string {
	for line := range strings.Lines(text) {
		if rest, found := strings.CutPrefix(line, name); found {
			return strings.Trim(rest, ": \t\n")
		}
	}
	return ""
}

// number is 0 if the field is absent.
func number(text, name string) (value float64) {
	fmt.Sscan(field(text, name), &value)
	return value
}

// cpu reads the CPU clock of a process. That is the user and system time of /proc/PID/stat without its steps of 10 ms, which are too
// coarse for an idle member.
func (r *run) cpu(pid int) time.Duration {
	var now unix.Timespec
	r.must(unix.ClockGettime(int32(^pid<<3|2), &now))
	return time.Duration(now.Nano())
}

// childrenCPU returns the time of all programs that this one has started and that have ended.
func (r *run) childrenCPU() time.Duration {
	var used syscall.Rusage
	r.must(syscall.Getrusage(syscall.RUSAGE_CHILDREN, &used))
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

// usage is summed over members. generatorCPU is the time of this program.
type usage struct {
	cpu, generatorCPU, elapsed time.Duration
	dirtiedBytes               int
}

func (u usage) percent() float64 { return 100 * u.cpu.Seconds() / u.elapsed.Seconds() }
func (u usage) generatorPercent() float64 {
	return 100 * u.generatorCPU.Seconds() / u.elapsed.Seconds()
}
func (u usage) microsPer(count int) float64 { return u.cpu.Seconds() * 1e6 / float64(count) }

// during returns what the members use while the work runs.
func (r *run) during(members []*harness.Server, work func()) (u usage) {
	count := func(sign int) {
		u.generatorCPU += time.Duration(sign) * r.cpu(os.Getpid())
		for _, member := range members {
			u.cpu += time.Duration(sign) * r.cpu(member.PID())
			u.dirtiedBytes += sign * r.ioCounter(member, "write_bytes")
		}
	}
	count(-1)
	u.elapsed = timed(work)
	count(1)
	return u
}

func (r *run) ioCounter(member *harness.Server, name string) int {
	return int(number(r.read(fmt.Sprintf("/proc/%d/io", member.PID())), name))
}

// freeDisk returns the bytes that are available below TMPDIR.
func (r *run) freeDisk() int {
	var status syscall.Statfs_t
	r.must(syscall.Statfs(os.TempDir(), &status))
	return int(status.Bavail) * int(status.Bsize)
}

// deviceWrites returns the bytes that the device below TMPDIR has taken from all processes, or 0 if the file system names no device.
// The count of a process can be far higher: the kernel charges it a whole folio of the page cache for each small write.
func (r *run) deviceWrites() int {
	syscall.Sync()
	var status syscall.Stat_t
	r.must(syscall.Stat(os.TempDir(), &status))
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(status.Dev), unix.Minor(status.Dev)))
	if err != nil {
		return 0
	}
	const sectorsWrittenAt, sectorSize = 6, 512
	sectors, err := strconv.Atoi(strings.Fields(string(text))[sectorsWrittenAt])
	r.must(err)
	return sectors * sectorSize
}

func largest(members []*harness.Server, of func(*harness.Server) int) (most int) {
	for _, member := range members {
		most = max(most, of(member))
	}
	return most
}

// diskUsed counts allocated blocks. It skips files that the member removes meanwhile.
func diskUsed(directory string) (total int) {
	filepath.WalkDir(directory, func(path string, _ fs.DirEntry, _ error) error {
		var status syscall.Stat_t
		if syscall.Lstat(path, &status) == nil {
			total += int(status.Blocks) * 512
		}
		return nil
	})
	return total
}

// metric returns the sum of a metric over all its labels, or 0 if the member does not have it.
func (r *run) metric(member *harness.Server, name string) (sum float64) {
	_, page := harness.Page(r, cmp.Or(member.PagesURL, member.ClientURL)+"/metrics")
	for sample, value := range harness.Samples(page) {
		if sample == name || strings.HasPrefix(sample, name+"{") {
			sum += number(value, "")
		}
	}
	return sum
}

func isCompressing(r *run, member *harness.Server) bool {
	return r.metric(member, "quorate_store_compression_pending_segments") > 0
}

// awaitCompression waits until no member has segments left to compress.
func (r *run) awaitCompression(members ...*harness.Server) {
	for _, member := range members {
		for isCompressing(r, member) {
			r.sleep(200 * time.Millisecond)
		}
	}
}

// restart ends a single member by a signal, and adds the time from its next start until it is healthy.
func (r *run) restart(c *harness.Cluster, signal syscall.Signal) {
	member := c.Members[0]
	member.Signal(signal)
	r.await(member.Ended)
	r.addSeconds("start until healthy, after "+unix.SignalName(signal), r.startAgain(c, member))
}

// startAgain returns the time until the member serves a linearizable read, which is what /health tries.
func (r *run) startAgain(c *harness.Cluster, member *harness.Server) time.Duration {
	return timed(func() {
		c.Start(member)
		r.awaitHealth(member)
	})
}

func (r *run) awaitHealth(member *harness.Server) {
	r.await(func() bool {
		if member.Ended() {
			r.Fatalf("%s ended during its start", member.Name)
		}
		return member.Healthy() == nil
	})
}
