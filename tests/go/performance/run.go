package main

// A run owns the members, clients and directories of one subject, for one repetition of a table's work. It takes the place of a
// test for the harness.

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/tests/harness"
)

// A subject is a server program with the title of its column.
type subject struct{ title, binary string }

type run struct {
	// The interface is nil. The methods below are those that the harness calls.
	testing.TB
	subject
	ctx      context.Context
	figures  []figure
	remarks  []string
	cleanups []func()
	failed   bool
}

var anyFailed bool

// do runs the work and then the cleanups. As in a test, only the goroutine of the work may call Fatal.
func (r *run) do(work func(*run)) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.must(r.ctx.Err())
		work(r)
	}()
	<-done
	for _, cleanup := range slices.Backward(r.cleanups) {
		cleanup()
	}
}

// apart runs work whose members and clients end with it, and takes over its figures.
func (r *run) apart(work func(*run)) {
	inner := &run{ctx: r.ctx, subject: r.subject}
	inner.do(work)
	r.figures, r.failed = append(r.figures, inner.figures...), r.failed || inner.failed
}

func (r *run) Helper()                           {}
func (r *run) Failed() bool                      { return r.failed }
func (r *run) Cleanup(cleanup func())            { r.cleanups = append(r.cleanups, cleanup) }
func (r *run) Logf(format string, args ...any)   { log.Printf(format, args...) }
func (r *run) Fatal(args ...any)                 { r.Fatalf("%s", fmt.Sprint(args...)) }
func (r *run) Fatalf(format string, args ...any) { r.Errorf(format, args...); runtime.Goexit() }

func (r *run) Errorf(format string, args ...any) {
	r.failed, anyFailed = true, true
	log.Printf("FAILED %s: %s", r.title, fmt.Sprintf(format, args...))
}

func (r *run) TempDir() string {
	directory, err := os.MkdirTemp("", "quorate-performance-")
	r.must(err)
	r.Cleanup(func() { os.RemoveAll(directory) })
	return directory
}

func (r *run) must(err error) {
	if err != nil {
		_, file, line, _ := runtime.Caller(1)
		r.Fatalf("%s:%d: %v", filepath.Base(file), line, err)
	}
}

func (r *run) sleep(length time.Duration) {
	select {
	case <-time.After(length):
	case <-r.ctx.Done():
		r.Fatal(r.ctx.Err())
	}
}

// await asks every 5 ms until the condition holds.
func (r *run) await(condition func() bool) {
	for !condition() {
		r.sleep(5 * time.Millisecond)
	}
}

// This is the largest quota that etcd recommends.
const quotaBytes = 8_000_000_000

var largeQuota = fmt.Sprint("--quota-backend-bytes=", quotaBytes)

// start returns fresh members. Earlier work is flushed first, so that it does not slow their disk.
func (r *run) start(size int, flags ...string) *harness.Cluster {
	syscall.Sync()
	return harness.StartClusterOf(r, r.binary, size, func(member *harness.Server) { r.configure(member, flags...) })
}

// configure gives etcd its best settings, and leaves Quorate's defaults. Since 3.6, etcd's defaults already include the faster
// freelist (map) and a snapshot count that saves memory (10,000).
func (r *run) configure(member *harness.Server, flags ...string) {
	member.AddFlags(largeQuota)
	if r.subject == etcd {
		// On a port that also serves HTTP, gRPC over TLS goes through Go's HTTP handler, which costs several times as much.
		member.PagesURL = "http://" + harness.Address(r)
		// Under load, etcd would otherwise spend time on a warning for each slow request.
		member.AddFlags("--listen-client-http-urls="+member.PagesURL, "--log-level=error")
	}
	member.AddFlags(flags...)
}

// clients returns official clients, each with a connection to every given member.
func (r *run) clients(count int, members ...*harness.Server) (all []*clientv3.Client) {
	for range count {
		client, err := clientv3.New(r.clientConfig(members...))
		r.must(err)
		r.Cleanup(func() { client.Close() })
		all = append(all, client)
	}
	return all
}

func (r *run) clientConfig(members ...*harness.Server) clientv3.Config {
	return clientv3.Config{Context: r.ctx, Logger: zap.NewNop(), TLS: members[0].TLS, Endpoints: clientURLs(members)}
}

func clientURLs(members []*harness.Server) (urls []string) {
	for _, member := range members {
		urls = append(urls, member.ClientURL)
	}
	return urls
}

// launch starts a program that ends with the run at the latest. The returned function waits for its output.
func (r *run) launch(line ...string) (pid int, output func() []byte) {
	ctx, cancel := context.WithCancel(r.ctx)
	command := exec.CommandContext(ctx, line[0], line[1:]...)
	var out, problems bytes.Buffer
	command.Stdout, command.Stderr = &out, &problems
	// The program gets a process group of its own, so that its children end with it.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGKILL) }
	r.Cleanup(func() { cancel(); command.Wait() })
	r.must(command.Start())

	return command.Process.Pid, func() []byte {
		if err := command.Wait(); err != nil {
			r.Fatalf("%s: %v\n%s", command, err, &problems)
		}
		return out.Bytes()
	}
}

func (r *run) output(line ...string) []byte {
	_, output := r.launch(line...)
	return output()
}

// repository is the root of the sources from which this program was built.
func repository() string {
	_, file, _, _ := runtime.Caller(0)
	return filepath.Join(file, "../../../..")
}
