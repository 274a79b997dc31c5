package cluster

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	. "quorate/tests/harness"
)

// httpsProxy stands for a company's proxy: it tunnels to the server whatever name it is asked for, and notes the names.
func httpsProxy(t *testing.T, server *Server) (url string, asked func() []string) {
	t.Helper()
	var lock sync.Mutex
	var names []string
	proxy := httptest.NewServer(http.HandlerFunc(func(reply http.ResponseWriter, request *http.Request) {
		if request.Method != http.MethodConnect {
			http.Error(reply, "only CONNECT", http.StatusMethodNotAllowed)
			return
		}
		lock.Lock()
		names = append(names, request.Host)
		lock.Unlock()
		to, err := net.Dial("tcp", server.Endpoint())
		if err != nil {
			http.Error(reply, err.Error(), http.StatusBadGateway)
			return
		}
		defer to.Close()
		from, buffered, err := reply.(http.Hijacker).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer from.Close()
		io.WriteString(from, "HTTP/1.1 200 OK\r\n\r\n")
		go io.Copy(to, buffered)
		io.Copy(from, to)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL, func() []string {
		lock.Lock()
		defer lock.Unlock()
		return slices.Compact(slices.Clone(names))
	}
}

// What a client cannot reach by itself it reaches over the proxy that the environment names. No name server knows the name here.
func TestClientsUseTheProxyOfTheEnvironment(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	const name = "member.quorate.invalid:2379"
	for _, of := range []struct{ name, control, server string }{
		{"etcd", programs.PeerControl, programs.Peer}, {"Quorate", programs.Control, programs.Server},
	} {
		t.Run(of.name, func(t *testing.T) {
			t.Parallel()
			member := Single(t, of.server)
			url, asked := httpsProxy(t, member)
			environment := "HTTPS_PROXY=" + url
			control := func(variable string, args ...string) (string, error) {
				command := exec.Command(of.control, append([]string{"--endpoints", name}, args...)...)
				command.Env = append(os.Environ(), environment, variable)
				text, err := command.CombinedOutput()
				return string(text), err
			}
			if text, err := control("", "put", "key", "value"); err != nil || text != "OK\n" {
				t.Errorf("put: %v, %s", err, text)
			}
			if text, err := control("", "get", "key"); err != nil || text != "key\nvalue\n" {
				t.Errorf("get: %v, %s", err, text)
			}
			if got := asked(); !slices.Equal(got, []string{name}) {
				t.Errorf("the proxy was asked for %q", got)
			}
			if text, err := control("NO_PROXY=quorate.invalid", "--command-timeout=1s", "get", "key"); err == nil {
				t.Errorf("an exception went over the proxy: %s", text)
			}
			proxy := NewServer(t, of.server, "proxy")
			entrance(t, "started gRPC proxy", "env", environment, of.server, "grpc-proxy", "start", "--listen-addr", proxy.Endpoint(), "--endpoints", name)
			if reply, err := Client(t, proxy).Get(t.Context(), "key"); err != nil || len(reply.Kvs) != 1 {
				t.Errorf("by the gRPC proxy: %v, %v", reply, err)
			}
			copied := Single(t, of.server)
			mirror := exec.Command(of.control, "--endpoints", name, "make-mirror", copied.Endpoint())
			mirror.Env = append(os.Environ(), environment)
			said := &strings.Builder{}
			mirror.Stdout, mirror.Stderr = said, said
			Must(t, mirror.Start())
			defer func() { mirror.Process.Kill(); mirror.Wait() }()
			client := Client(t, copied)
			Eventually(t, ReadyLimit, "the copy", func() error {
				if reply, err := client.Get(t.Context(), "key"); err != nil || len(reply.Kvs) != 1 {
					return Wanted("%v, %v", reply, err)
				}
				return nil
			})
		})
	}
}
