package tls

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestOnePortServesPlainAndEncryptedOfEveryProtocol(t *testing.T) {
	OnBoth(t, func(t *testing.T, binary string) {
		authority := NewAuthority(t, "authority")
		s := NewServer(t, binary, "m0")
		own := authority.Issue("server", For(s.Endpoint()))
		plain := s.ClientURL
		watched := "https://" + Address(t)
		s.Secure(authority.Trusting(), "--cert-file", own.CertFile, "--key-file", own.KeyFile,
			"--listen-client-urls", plain+",https://"+s.Endpoint(), "--listen-metrics-urls", watched)
		s.Start("", "new")
		s.AwaitReady()
		for protocol, offered := range map[string][]string{"HTTP/2.0": {"h2", "http/1.1"}, "HTTP/1.1": {"http/1.1"}} {
			client := &http.Client{Timeout: CallLimit}
			config := authority.Trusting()
			config.NextProtos = offered
			client.Transport = &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: protocol == "HTTP/2.0"}
			for _, page := range []string{"/version", "/health", "/metrics"} {
				reply, err := client.Get(s.ClientURL + page)
				if err != nil {
					t.Fatalf("%s %s: %v", protocol, page, err)
				}
				io.Copy(io.Discard, reply.Body)
				reply.Body.Close()
				if reply.StatusCode != 200 || reply.Proto != protocol {
					t.Errorf("%s %s: %s over %s", protocol, page, reply.Status, reply.Proto)
				}
				// `curl -I` asks so.
				head, err := client.Head(s.ClientURL + page)
				if err != nil {
					t.Fatalf("%s HEAD %s: %v", protocol, page, err)
				}
				head.Body.Close()
				if wanted := map[string]int{"/version": 405, "/health": 405, "/metrics": 200}[page]; head.StatusCode != wanted {
					t.Errorf("%s HEAD %s: %s", protocol, page, head.Status)
				}
			}
		}
		for _, page := range []string{"/metrics", "/health"} {
			// The certificate is for another address of this machine.
			unverified := &http.Client{Timeout: CallLimit, Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
			reply, err := unverified.Get(watched + page)
			if err != nil || reply.StatusCode != 200 {
				t.Errorf("metrics address, %s: %v %v", page, reply, err)
			}
		}
		reply, err := http.Get(plain + "/version")
		if err != nil || reply.StatusCode != 200 {
			t.Errorf("plain: %v %v", reply, err)
		}
		if _, err := Client(t, s).Put(within(t), "key", "encrypted"); err != nil {
			t.Error(err)
		}
		unsafe, err := clientv3.New(clientv3.Config{Endpoints: []string{plain}, DialTimeout: 5 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		defer unsafe.Close()
		got, err := unsafe.Get(within(t), "key")
		if err != nil || string(got.Kvs[0].Value) != "encrypted" {
			t.Errorf("%v %v", got, err)
		}
		for _, wanted := range []string{"serving client traffic insecurely", "serving client traffic securely"} {
			if !s.Logs(wanted) {
				t.Errorf("not in the log: %s", wanted)
			}
		}
		// A client without TLS on a port that has nothing else is cut off, and harms nobody.
		only := server(t, binary, authority)
		only.Start("", "new")
		only.AwaitReady()
		if reply, err := http.Get("http://" + only.Endpoint() + "/version"); err == nil {
			t.Errorf("%s", reply.Status)
		}
		if _, err := letIn(only, authority.Trusting()); err != nil {
			t.Error(err)
		}
	})
}

// Connections that say nothing, or that stop in the middle of their first words, keep nobody waiting.
func TestSilentConnectionsStarveNobody(t *testing.T) {
	authority := NewAuthority(t, "authority")
	s := server(t, Programs(t).Server, authority)
	s.Start("", "new")
	s.AwaitReady()
	var silent net.Conn
	for number := range 3000 {
		conn, err := net.Dial("tcp", s.Endpoint())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if number%2 == 0 {
			conn.Write([]byte{0x16, 3, 1, 2, 0, 1})
		}
		silent = conn
	}
	if _, err := letIn(s, authority.Trusting()); err != nil {
		t.Fatal(err)
	}
	// Whoever waits for the silent ones is served when the server has hung up on them.
	silent.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := silent.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("served behind a silent connection: %v", err)
	}
	if lines := strings.Count(s.LogText(), "rejected connection on client endpoint"); lines > 200 {
		t.Errorf("%d lines in the log", lines)
	}
}
