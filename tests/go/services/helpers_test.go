// Package services tests what programs without an etcd client use: checks, DNS, rendered files, and commands under locks.
package services

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// scene is a member, a client of it, and a directory in which commands run.
type scene struct {
	t      *testing.T
	server *Server
	client *clientv3.Client
	folder string
}

func newScene(t *testing.T, flags ...string) *scene {
	t.Parallel()
	server := Single(t, Programs(t).Server, flags...)
	return &scene{t, server, Client(t, server), t.TempDir()}
}

// process is a `quorate ctl` that was started.
type process struct {
	t *testing.T
	*exec.Cmd
	said  *Log
	ended chan struct{}
}

func (s *scene) start(words ...string) *process {
	s.t.Helper()
	return s.prepare(words...).launch()
}

func (s *scene) prepare(words ...string) *process {
	command := exec.Command(Programs(s.t).Control, append([]string{"ctl", "--endpoints", s.server.ClientURL}, words...)...)
	p := &process{s.t, command, &Log{}, make(chan struct{})}
	p.Args[0], p.Dir, p.Stdout, p.Stderr = "quorate", s.folder, p.said, p.said
	p.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return p
}

func (p *process) launch() *process {
	Must(p.t, p.Start())
	go func() {
		p.Wait()
		close(p.ended)
	}()
	p.t.Cleanup(p.kill)
	return p
}

// run runs a command to its end, and checks its exit code and a part of its output.
func (s *scene) run(code int, text string, words ...string) {
	s.t.Helper()
	s.start(words...).endsWith(code, text)
}

// prints runs a command to its end, and checks its whole output.
func (s *scene) prints(text string, words ...string) {
	s.t.Helper()
	if got := s.output(words...); got != text {
		s.t.Fatalf("%v prints %q, not %q", words, got, text)
	}
}

func (s *scene) output(words ...string) string {
	s.t.Helper()
	p := s.start(words...)
	p.endsWith(0, "")
	return p.said.Text()
}

// kill ends the process with all that it has started.
func (p *process) kill() {
	if !p.hasEnded() {
		syscall.Kill(-p.Process.Pid, syscall.SIGKILL)
		<-p.ended
	}
}

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

func (p *process) awaitEnd() {
	p.t.Helper()
	Eventually(p.t, ReadyLimit, "the end of "+strings.Join(p.Args, " "), func() error {
		if !p.hasEnded() {
			return Wanted("%s", p.said.Text())
		}
		return nil
	})
}

func (p *process) endsWith(code int, text string) {
	p.t.Helper()
	p.awaitEnd()
	if p.ProcessState.ExitCode() != code || !strings.Contains(p.said.Text(), text) {
		p.t.Fatalf("%v ends with %v, not with %d and %q:\n%s", p.Args, p.ProcessState, code, text, p.said.Text())
	}
}

// says waits until the output has a text at least so often.
func (p *process) says(text string, times int) {
	p.t.Helper()
	Eventually(p.t, ReadyLimit, text, func() error {
		if strings.Count(p.said.Text(), text) < times {
			return Wanted("%s", p.said.Text())
		}
		return nil
	})
}

// put writes keys, each followed by its value, in one revision, and returns that.
func (s *scene) put(pairs ...string) int64 {
	s.t.Helper()
	var puts []clientv3.Op
	for i := 0; i < len(pairs); i += 2 {
		puts = append(puts, clientv3.OpPut(pairs[i], pairs[i+1]))
	}
	reply, err := s.client.Txn(s.t.Context()).Then(puts...).Commit()
	Must(s.t, err)
	return reply.Header.Revision
}

func (s *scene) delete(prefix string) {
	s.t.Helper()
	_, err := s.client.Delete(s.t.Context(), prefix, clientv3.WithPrefix())
	Must(s.t, err)
}

func (s *scene) count(prefix string) int64 {
	s.t.Helper()
	reply, err := s.client.Get(s.t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	Must(s.t, err)
	return reply.Count
}

func (s *scene) path(name string) string { return filepath.Join(s.folder, name) }

func (s *scene) write(name, text string) {
	s.t.Helper()
	Must(s.t, os.MkdirAll(filepath.Dir(s.path(name)), 0o755))
	Must(s.t, os.WriteFile(s.path(name), []byte(text), 0o644))
}

// absent stands for the content of a file that does not exist.
const absent = "(absent)"

func (s *scene) read(name string) string {
	text, err := os.ReadFile(s.path(name))
	if err != nil {
		return absent
	}
	return string(text)
}

// holds checks the content of files now; each name is followed by its content.
func (s *scene) holds(pairs ...string) {
	s.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if got := s.read(pairs[i]); got != pairs[i+1] {
			s.t.Fatalf("%s holds %q, not %q", pairs[i], got, pairs[i+1])
		}
	}
}

func (s *scene) awaitFile(name, text string) {
	s.t.Helper()
	Eventually(s.t, ReadyLimit, name+" = "+text, func() error {
		if got := s.read(name); got != text {
			return Wanted("%q", got)
		}
		return nil
	})
}

// balancer serves HTTP/2 without TLS, as a load balancer for gRPC does, and returns its address.
func balancer(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}
