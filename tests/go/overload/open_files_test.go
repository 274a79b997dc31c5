package overload

// These tests cover a member with a low limit on open files.

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

func TestAThousandFilesServeAsManyClientsAsWithEtcd(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd does not log its limit")
	}
	s := NewServer(t, Programs(t).Server, "m0")
	s.Wrapper = []string{"prlimit", "--nofile=1024:1024"}
	s.Start("", "new")
	s.AwaitReady()

	for number := range 880 {
		connection, err := net.Dial("tcp", s.Endpoint())
		Must(t, err)
		defer connection.Close()
		if number < 870 {
			Must(t, connection.SetDeadline(time.Now().Add(ReadyLimit)))
			fmt.Fprint(connection, "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
			Must(t, only(http.ReadResponse(bufio.NewReader(connection), nil)))
		}
	}
	if !s.Logs("ulimit -n") {
		t.Error("the log names no remedy")
	}
}

// Where few files may be open, clients leave enough of them for the member, which writes on; who finds no room waits.
func TestClientsLeaveFilesForTheMember(t *testing.T) {
	binary, err := filepath.Abs(Programs(t).Server)
	Must(t, err)
	script := filepath.Join(t.TempDir(), "etcd")
	Must(t, os.WriteFile(script, []byte("#!/bin/sh\nulimit -n 400\nexec "+binary+" \"$@\"\n"), 0o755))
	server := Single(t, script)
	s := NewSide(server)
	beside(t, s, "few files")
	var crowd []net.Conn
	for range 600 {
		connection, err := net.Dial("tcp", server.Endpoint())
		Must(t, err)
		defer connection.Close()
		crowd = append(crowd, connection)
	}
	// New segments of the log and of the store.
	for number := range 40 {
		ctx, cancel := s.Context()
		Must(t, only(s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint(number)), Value: make([]byte, 1_000_000)})))
		cancel()
	}
	for _, connection := range crowd {
		connection.Close()
	}
	Eventually(t, ReadyLimit, "room for a newcomer", server.Healthy)
}

// With hardly a file to open a member says what it lacks, and writes nothing.
func TestTooFewFilesToBegin(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd begins, and ends when it opens a file too many")
	}
	for _, files := range []string{"10", "30"} {
		folder := filepath.Join(t.TempDir(), "data")
		begin := exec.Command("sh", "-c", `ulimit -n "$1"; exec "$2" --data-dir "$3"`, "sh", files, Programs(t).Server, folder)
		said, err := begin.CombinedOutput()
		if begin.ProcessState.ExitCode() != 1 || !strings.Contains(string(said), "only "+files+" files may be open") {
			t.Errorf("%v: %s", err, said)
		}
		if _, err := os.Stat(folder); !os.IsNotExist(err) {
			t.Errorf("there is a folder: %v", err)
		}
	}
}
