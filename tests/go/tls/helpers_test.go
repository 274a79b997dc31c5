package tls

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
	t.Cleanup(cancel)
	return ctx
}

// server has a certificate for its address; the member is not started.
func server(t *testing.T, binary string, authority *Authority, flags ...string) *Server {
	s := NewServer(t, binary, "m0")
	own := authority.Issue("server", For(s.Endpoint()))
	s.Secure(authority.Trusting(), append([]string{"--cert-file", own.CertFile, "--key-file", own.KeyFile}, flags...)...)
	return s
}

// letIn tells whether a client with the given certificates gets an answer, and over which protocol.
func letIn(s *Server, config *tls.Config) (string, error) {
	client := &http.Client{Timeout: CallLimit, Transport: &http.Transport{
		TLSClientConfig: config, DisableKeepAlives: true, ForceAttemptHTTP2: true,
	}}
	reply, err := client.Get(s.ClientURL + "/version")
	if err != nil {
		return "", err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err == nil && !strings.Contains(string(text), `"etcdserver":"3.7.5"`) {
		err = Wanted("%s", text)
	}
	return reply.Proto, err
}

// refusal is what a client hears that shakes hands and says nothing: nil if it hears nothing.
func refusal(s *Server, config *tls.Config) error {
	conn, err := tls.Dial("tcp", s.Endpoint(), config)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetReadDeadline(time.Now().Add(CallLimit))
	_, err = conn.Read(make([]byte, 1))
	if timeout, ok := err.(net.Error); ok && timeout.Timeout() {
		return nil
	}
	return err
}

// quorate runs the program under its own name, and gives what it prints.
func quorate(t *testing.T, arguments ...string) (string, error) {
	command := exec.Command(Programs(t).Server, arguments...)
	command.Args[0] = "quorate"
	said, err := command.CombinedOutput()
	return string(said), err
}

func mustRun(t *testing.T, arguments ...string) string {
	t.Helper()
	said, err := quorate(t, arguments...)
	if err != nil {
		t.Fatalf("quorate %v: %v: %s", arguments, err, said)
	}
	return said
}

func onlyOnQuorate(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd takes every trusted certificate for a member's")
	}
}
