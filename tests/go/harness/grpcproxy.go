package harness

import (
	"os/exec"
	"strings"
	"syscall"
)

// StartProxy starts a gRPC proxy in front of the member and waits until it serves. The result has the proxy's address, process and log.
func (s *Server) StartProxy(flags ...string) *Server {
	s.t.Helper()
	proxy := NewServer(s.t, s.binary, "proxy")
	command := exec.Command(s.binary, "grpc-proxy", "start", "--endpoints", s.ClientURL,
		"--listen-addr", proxy.Endpoint(), "--advertise-client-url", proxy.Endpoint())
	command.Args = append(command.Args, flags...)
	command.Stdout, command.Stderr = proxy.log, proxy.log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := launch(command); err != nil {
		s.t.Fatalf("the proxy does not start: %v", err)
	}
	proxy.command, proxy.exited = command, make(chan struct{})
	go func() {
		command.Wait()
		close(proxy.exited)
	}()

	Eventually(s.t, ReadyLimit, "the start of the proxy", func() error {
		if !strings.Contains(proxy.LogText(), "started gRPC proxy") {
			return Wanted("its line in the log")
		}
		return nil
	})
	return proxy
}
