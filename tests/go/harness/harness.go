// Package harness starts and ends the server processes that the tests speak to, and waits for conditions.
//
// It owns processes, their addresses, folders and logs. It knows no expected reply: that is the tests' part.
// A process started here never outlives the test that started it, and every wait has a deadline.
package harness

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// A shell's background job ignores the interrupt, and what runs under nohup ignores the hangup. Every process started from
// there does too, so the clients that the tests signal would go on until their deadline. Programs that are started with a
// signal caught have its default again.
func init() {
	for _, inherited := range []os.Signal{os.Interrupt, syscall.SIGHUP} {
		if signal.Ignored(inherited) {
			signal.Notify(make(chan os.Signal, 1), inherited)
		}
	}
}

// Binaries names the programs under test and the ones they are held against.
type Binaries struct {
	Server      string // ours; speaks etcd's command line
	Peer        string // real etcd
	Control     string // our etcdctl
	PeerControl string // real etcdctl 3.7.5
	OldControl  string // etcdctl 3.4, as distributions ship it
	Utility     string // our etcdutl
	PeerUtility string // real etcdutl 3.7.5
	Next        string // real etcd 3.8
	PeerBolt    string // bbolt's command line, which etcdutl 3.8 has as a subcommand
}

// Programs finds the binaries: from the environment (QUORATE_BIN, PEER_BIN, QUORATE_CTL, PEER_CTL, OLD_CTL,
// QUORATE_UTL, PEER_UTL, NEXT_ETCD, PEER_BBOLT),
// else where `cargo xtask test --rest` puts them.
func Programs(t testing.TB) Binaries {
	t.Helper()
	return Binaries{
		Server:      program(t, "QUORATE_BIN", "etcd"),
		Peer:        program(t, "PEER_BIN", "etcd-peer"),
		Control:     program(t, "QUORATE_CTL", "etcdctl"),
		PeerControl: program(t, "PEER_CTL", "etcdctl-peer"),
		OldControl:  program(t, "OLD_CTL", "etcdctl-old"),
		Utility:     program(t, "QUORATE_UTL", "etcdutl"),
		PeerUtility: program(t, "PEER_UTL", "etcdutl-peer"),
		Next:        program(t, "NEXT_ETCD", "etcd-next"),
		PeerBolt:    program(t, "PEER_BBOLT", "bbolt-peer"),
	}
}

func program(t testing.TB, variable, name string) string {
	t.Helper()
	if path := os.Getenv(variable); path != "" {
		return path
	}
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "Cargo.lock")); err == nil {
			return filepath.Join(dir, "target", "test-bin", name)
		}
	}
	t.Fatalf("%s is not set and no target/test-bin was found: run `cargo xtask test --rest`", variable)
	return ""
}

// Eventually waits until the condition gives nil, and fails the test with its last error when the deadline passes first.
func Eventually(t testing.TB, limit time.Duration, what string, condition func() error) {
	t.Helper()
	if err := Within(limit, condition); err != nil {
		t.Fatalf("%s: not within %s: %v", what, limit, err)
	}
}

// Within is Eventually for callers that handle the failure themselves.
func Within(limit time.Duration, condition func() error) error {
	pauseMin, pauseMax := 10*time.Millisecond, 200*time.Millisecond
	if !testing.Testing() {
		// A program that is no test measures how long it waits.
		pauseMax = pauseMin
	}

	began := time.Now()
	for {
		err := condition()
		waited := time.Since(began)
		if err == nil || waited > limit {
			return err
		}
		// Many conditions start a process or read all metrics, so a long wait asks less often and leaves the processors to others.
		<-time.After(min(pauseMin+waited/10, pauseMax))
	}
}

// Wanted is the error of a condition that does not hold yet.
func Wanted(format string, args ...any) error { return fmt.Errorf(format, args...) }

// Setting is a number from the environment, such as RANDOM_SEED, or what a test does by itself.
func Setting(t testing.TB, variable string, standard int64) int64 {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return standard
	}
	number, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return number
}

// Page asks for a page, and gives its code and text.
func Page(t testing.TB, url string) (int, string) {
	t.Helper()
	reply, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil {
		t.Fatal(err)
	}
	return reply.StatusCode, string(text)
}
