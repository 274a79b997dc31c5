package main

// The head of the output names the machine and the programs. Latencies are measured only when the machine is steady.

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"syscall"
	"time"
)

func printMachine(r *run) {
	firstLine := func(line ...string) string {
		first, _, _ := strings.Cut(string(r.output(line...)), "\n")
		return first
	}
	fmt.Println("| machine | |\n|---|---|")
	for _, row := range [][]string{
		{"CPU", field(r.read("/proc/cpuinfo"), "model name")},
		{"cores, shared by the members and the load", fmt.Sprint(runtime.NumCPU())},
		{"memory", fmt.Sprintf("%.1f GiB", number(r.read("/proc/meminfo"), "MemTotal")/(1<<20))},
		{"kernel", firstLine("uname", "-sr")},
		{"file system", firstLine("findmnt", "--noheadings", "--output=FSTYPE", "--target", os.TempDir())},
		{"`fdatasync` after appending 4 KiB, median", fmt.Sprintf("%d µs", syncTime(r).Microseconds())},
		{"Quorate", firstLine(tools, "--version")},
		{"etcd", strings.TrimPrefix(firstLine(etcd.binary, "--version"), "etcd Version: ")},
	} {
		printRow(row)
	}
	if *scale != 1 {
		fmt.Printf("\n**Sizes and durations are scaled by %g.**\n", *scale)
	}
}

func syncTime(r *run) time.Duration {
	file, err := os.Create(r.TempDir() + "/sync")
	r.must(err)
	defer file.Close()

	var times samples
	for range 200 {
		_, err := file.Write(make([]byte, 4096))
		r.must(err)
		began := time.Now()
		r.must(syscall.Fdatasync(int(file.Fd())))
		times.add(began)
	}
	return times.quantile(0.5)
}

// settle waits until the disk has not stalled for a while. About two seconds after files were deleted, a virtual machine may hold up every
// sync of any process, by 200 ms for 400 MB. So the end of one member would decide the p99 of the next.
func (r *run) settle() {
	const stall = 20 * time.Millisecond
	file, err := os.Create(r.TempDir() + "/sync")
	r.must(err)
	defer file.Close()

	for steadySince, patient := time.Now(), lasting(seconds(10)); time.Since(steadySince) < seconds(2.5); r.sleep(10 * time.Millisecond) {
		if !patient(0) {
			r.Logf("%s: the disk keeps stalling", r.title)
			return
		}
		_, err := file.WriteAt([]byte{1}, 0)
		r.must(err)
		if timed(func() { r.must(syscall.Fdatasync(int(file.Fd()))) }) > stall {
			steadySince = time.Now()
		}
	}
}
