package conformance

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// logFolder is a folder of the test's for a server's log files.
func logFolder(t *testing.T) string {
	folder, err := os.MkdirTemp("", "quorate-log-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(folder) })
	return folder
}

// messages are what a log file tells, line by line; each must be whole.
func messages(t *testing.T, text string) []string {
	t.Helper()
	var found []string
	for line := range strings.Lines(text) {
		var said struct{ Msg string }
		if err := json.Unmarshal([]byte(line), &said); err != nil || !strings.HasSuffix(line, "\n") {
			t.Errorf("no line of a log: %q: %v", line, err)
		}
		found = append(found, said.Msg)
	}
	return found
}

func contents(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	Must(t, err)
	return string(text)
}

// The log goes to every file that is named, and nowhere else; the next start goes on where the last one was.
func TestLogToFiles(t *testing.T) {
	t.Parallel()
	folders := map[*Server]string{}
	pair := NewPairOf(t, func(s *Server) {
		folders[s] = logFolder(t)
		s.WorkDir = folders[s]
		s.AddFlags("--log-outputs=" + folders[s] + "/absolute.log,relative.log")
	})
	const ready = "ready to serve client requests"
	pair.Both(t, func(t *testing.T, s *Side) {
		absolute, relative := folders[s.Server]+"/absolute.log", folders[s.Server]+"/relative.log"
		for start := range 2 {
			Eventually(t, ReadyLimit, "the line that tells of a start", func() error {
				for _, path := range []string{absolute, relative} {
					if count := strings.Count(contents(t, path), ready); count != start+1 {
						return Wanted("%s tells %d times of it", path, count)
					}
				}
				return nil
			})
			s.Server.CloseConn()
			s.Server.Kill()
			first, second := messages(t, contents(t, absolute)), messages(t, contents(t, relative))
			s.Note("both files tell the same", fmt.Sprint(slices.Equal(first, second)))
			s.Note("elsewhere", s.Server.LogText())
			s.Server.Start("", "new")
			s.Server.AwaitReady()
		}
	})
}

// moment is what stands in the name of a log file that was set aside.
var moment = regexp.MustCompile(`\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}`)

// A full log file is set aside under the time's name and compressed; the oldest go when there are too many; no line is lost
// or cut in between.
func TestLogRotation(t *testing.T) {
	t.Parallel()
	folders := map[*Server]string{}
	// fill leaves a file that is a few lines away from its bound.
	fill := func(s *Server, word string) {
		text := strings.Repeat(`{"msg":"`+word+"\"}\n", 1<<20)[:1<<20-1500]
		text = text[:strings.LastIndexByte(text, '\n')+1]
		Must(t, os.WriteFile(folders[s]+"/etcd.log", []byte(text), 0o600))
	}
	pair := NewPairOf(t, func(s *Server) {
		folders[s] = logFolder(t)
		fill(s, "first")
		s.AddFlags("--log-outputs="+folders[s]+"/etcd.log", "--enable-log-rotation",
			`--log-rotation-config-json={"maxsize":1,"maxbackups":1,"compress":true}`)
	})
	pair.Both(t, func(t *testing.T, s *Side) {
		folder := folders[s.Server]
		aside := func() []string {
			found, err := filepath.Glob(folder + "/etcd-*")
			Must(t, err)
			slices.Sort(found)
			return found
		}
		newest := ""
		for _, word := range []string{"first", "second"} {
			if word != "first" {
				s.Server.CloseConn()
				s.Server.Kill()
				fill(s.Server, word)
				s.Server.Start("", "new")
				s.Server.AwaitReady()
			}
			Eventually(t, ReadyLimit, "a new file aside, and all packed", func() error {
				names := aside()
				isPlain := func(name string) bool { return !strings.HasSuffix(name, ".gz") }
				if len(names) != 1 || names[0] == newest || slices.ContainsFunc(names, isPlain) {
					return Wanted("%v", names)
				}
				newest = names[0]
				return nil
			})
			file, err := os.Open(newest)
			Must(t, err)
			unpacked, err := gzip.NewReader(file)
			Must(t, err)
			text, err := io.ReadAll(unpacked)
			Must(t, err)
			file.Close()
			old, now := messages(t, string(text)), messages(t, contents(t, folder+"/etcd.log"))
			s.Note("the old lines", fmt.Sprint(old[0], len(text) <= 1<<20))
			s.Note("from one file to the next", fmt.Sprint(slices.Contains(append(old, now...), "ready to serve client requests")))
		}
		for _, name := range aside() {
			s.Note("a file aside", moment.ReplaceAllString(filepath.Base(name), "MOMENT"))
		}
	})
}

func TestCollectorsCanReadLogFiles(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		fresh, rotated, group := logFolder(t)+"/etcd.log", logFolder(t)+"/etcd.log", os.Getgid()
		if os.Geteuid() == 0 {
			group = 4
		}
		Must(t, os.WriteFile(rotated, make([]byte, 1<<20-100), 0o600))
		Must(t, os.Chmod(rotated, 0o640))
		Must(t, os.Chown(rotated, -1, group))
		check := func(file string, mode os.FileMode, group int, flags ...string) {
			s := NewServer(t, binary, "m0", append(flags, "--log-outputs="+file)...)
			s.Wrapper = []string{"sh", "-c", `umask 022; exec "$@"`, "sh"}
			s.Start("", "new")
			s.AwaitReady()
			info, err := os.Stat(file)
			Must(t, err)
			if owner := int(info.Sys().(*syscall.Stat_t).Gid); info.Mode() != mode || owner != group {
				t.Errorf("%v: mode %s and group %d", flags, info.Mode(), owner)
			}
		}
		check(fresh, 0o644, os.Getgid())
		check(rotated, 0o640, group, "--enable-log-rotation", `--log-rotation-config-json={"maxsize":1}`)
		if aside, _ := filepath.Glob(filepath.Dir(rotated) + "/etcd-*"); len(aside) != 1 {
			t.Errorf("rotated files: %v", aside)
		}
	})
}

// From the first line to the last one after SIGTERM: JSON, "ready" once, and nothing at level error, plain and with TLS.
func TestLogOfALife(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for name, binary := range map[string]string{"etcd": programs.Peer, "ours": programs.Server} {
		for _, size := range []int{1, 3} {
			for _, security := range []string{"plain", "auto TLS"} {
				t.Run(fmt.Sprint(name, " ", size, " ", security), func(t *testing.T) {
					t.Parallel()
					cluster := StartClusterOf(t, binary, size, func(s *Server) {
						s.AddFlags("--log-level=debug")
						if security == "auto TLS" {
							s.Secure(trustingAnybody(), "--auto-tls")
							s.SecurePeers("--peer-auto-tls")
						}
					})
					client := Client(t, cluster.Members...)
					ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
					defer cancel()
					_, err := client.Put(ctx, "a", "1")
					Must(t, err)
					_, err = client.Get(ctx, "a")
					Must(t, err)
					client.Close()
					for _, member := range cluster.Members {
						member.CloseConn()
						member.Signal(syscall.SIGTERM)
					}
					for _, member := range cluster.Members {
						member.AwaitExit(ReadyLimit)
						ready := 0
						for _, read := range lines(t, member) {
							// etcd's own way of telling that its listeners closed.
							if read.Level == "error" && read.Msg != "setting up serving from embedded etcd failed." && binary == programs.Server {
								t.Errorf("%s: %s %v", member.Name, read.Msg, read.fields)
							}
							if read.Msg == "ready to serve client requests" {
								ready++
							}
						}
						if ready != 1 {
							t.Errorf("%s is ready %d times", member.Name, ready)
						}
						if !member.Logs("serving client traffic") {
							t.Errorf("%s does not say what it serves", member.Name)
						}
					}
				})
			}
		}
	}
}
