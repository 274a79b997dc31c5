package v2

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/tests/harness"
)

// started runs a member on a backup, as its operator would: in a cluster of its own.
func started(t *testing.T, binary, folder string, flags ...string) *harness.Server {
	server := harness.NewServer(t, binary, "backup", append(flags, "--force-new-cluster")...)
	server.DataDir = folder
	server.NoCluster = true
	server.Start("", "new")
	server.AwaitReady()
	return server
}

// TestBackup copies the folder of a member that runs, by either program's own command, and starts a member on the copy.
func TestBackup(t *testing.T) {
	t.Parallel()
	programs := harness.Programs(t)
	for _, c := range []struct {
		name, server, control string
		flags                 []string
	}{
		{"etcd", oldEtcd(t), os.Getenv("OLD_CTL"), []string{"--enable-v2=true"}},
		{"quorate", programs.Server, programs.Control, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			member := harness.NewServer(t, c.server, "m0", c.flags...)
			member.Start("", "new")
			member.AwaitReady()
			awaitIndex(t, member)
			for _, words := range []string{"set /a 1", "mkdir /d", "set /d/b 2 --ttl 1000", "update /a 3"} {
				command(t, c.control, member, "", strings.Fields(words)...)
			}
			folder := filepath.Join(t.TempDir(), "copy")
			said := command(t, c.control, member, "", "backup", "--data-dir", member.DataDir, "--backup-dir", folder)
			if !strings.HasPrefix(said, "exit 0\nout:\nerr:\n") {
				t.Fatalf("backup says %s", said)
			}
			again := command(t, c.control, member, "", "backup", "--data-dir", member.DataDir, "--backup-dir", folder)
			if !strings.HasPrefix(again, "exit 1\nout:\nerr:\n") {
				t.Errorf("a backup over another one says %s", again)
			}
			for _, words := range [][]string{{}, {"--backup-dir", folder}, {"--data-dir", folder + "/none", "--backup-dir", folder + "2"}} {
				if said := command(t, c.control, member, "", append([]string{"backup"}, words...)...); !strings.HasPrefix(said, "exit 1\nout:\n") {
					t.Errorf("backup %v says %s", words, said)
				}
			}
			copied := started(t, c.server, folder, c.flags...)
			for key, want := range map[string]string{"/a": "3", "/d/b": "2"} {
				if got := command(t, c.control, copied, "", "get", key); got != "exit 0\nout:\n"+want+"\nerr:\n" {
					t.Errorf("%s of the backup: %s", key, got)
				}
			}
			// The one is not the other: both run, and neither hears of the other's keys.
			command(t, c.control, copied, "", "set", "/a", "of the backup")
			if got := command(t, c.control, member, "", "get", "/a"); got != "exit 0\nout:\n3\nerr:\n" {
				t.Errorf("the member after a write to its backup: %s", got)
			}
		})
	}
}

// TestBackupOfABusyMember takes copies while the member writes, compacts and replaces its files: each holds all that was
// acknowledged before it began, and nothing between two keys is missing.
func TestBackupOfABusyMember(t *testing.T) {
	t.Parallel()
	programs := harness.Programs(t)
	member := harness.NewServer(t, programs.Server, "m0", "--snapshot-count", "50")
	member.Start("", "new")
	member.AwaitReady()
	acknowledged, stop, done := make(chan int, 1), make(chan struct{}), make(chan struct{})
	acknowledged <- 0
	go func() {
		defer close(done)
		for number := 1; ; number++ {
			select {
			case <-stop:
				return
			default:
			}
			if answer := ask(member, request{method: "PUT", path: fmt.Sprintf("/v2/keys/n/%08d", number), form: "value=1"}); answer[0] != '2' {
				t.Errorf("key %d: %s", number, answer)
				return
			}
			<-acknowledged
			acknowledged <- number
		}
	}()
	folder := t.TempDir()
	var least []int
	for count := range 5 {
		harness.Eventually(t, harness.ReadyLimit, "more keys", func() error {
			known := <-acknowledged
			acknowledged <- known
			if known < 300*(count+1) {
				return harness.Wanted("%d keys", known)
			}
			return nil
		})
		known := <-acknowledged
		acknowledged <- known
		least = append(least, known)
		said := command(t, programs.Control, member, "", "backup", "--data-dir", member.DataDir, "--backup-dir", fmt.Sprintf("%s/%d", folder, count))
		if !strings.HasPrefix(said, "exit 0\n") {
			t.Fatalf("backup %d says %s", count, said)
		}
	}
	close(stop)
	<-done
	for count, least := range least {
		copied := started(t, programs.Server, fmt.Sprintf("%s/%d", folder, count))
		response, err := http.Get(copied.ClientURL + "/v2/keys/n?sorted=true")
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		var listed struct {
			Node struct{ Nodes []struct{ Key string } }
		}
		if err := json.Unmarshal(text, &listed); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
		for position, node := range listed.Node.Nodes {
			if want := fmt.Sprintf("/n/%08d", position+1); node.Key != want {
				t.Fatalf("backup %d: %s where %s should be", count, node.Key, want)
			}
		}
		if len(listed.Node.Nodes) < least {
			t.Errorf("backup %d has %d keys, %d were acknowledged before", count, len(listed.Node.Nodes), least)
		}
		copied.Kill()
	}
}

func TestABackupRepeatsNoRevisionOrIndex(t *testing.T) {
	t.Parallel()
	programs := harness.Programs(t)
	member := harness.Single(t, programs.Server)
	awaitIndex(t, member)
	folder := filepath.Join(t.TempDir(), "copy")
	command(t, programs.Control, member, "", "backup", "--data-dir", member.DataDir, "--backup-dir", folder)
	write := func(s *harness.Server) (revision, index int64) {
		reply, err := harness.Client(t, s).Put(t.Context(), "k", "v")
		harness.Must(t, err)
		answer := ask(s, request{method: "PUT", path: "/v2/keys/k", form: "value=1"})
		_, rest, _ := strings.Cut(answer, `"modifiedIndex":`)
		_, err = fmt.Sscanf(rest, "%d", &index)
		harness.Must(t, err)
		return reply.Header.Revision, index
	}
	for range 10 {
		write(member)
	}
	seenRevision, seenIndex := write(member)
	if revision, index := write(started(t, programs.Server, folder)); revision <= seenRevision || index <= seenIndex {
		t.Errorf("revision %d after %d, and index %d after %d", revision, seenRevision, index, seenIndex)
	}
}
