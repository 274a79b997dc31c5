package kubelet

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// healthLimit is how long the load balancer waits for an API server's /readyz.
const healthLimit = 3 * time.Second

// startBalancer passes each connection to the control plane's endpoint on to an API server that is ready.
func startBalancer(t *testing.T, nodeCount int) {
	listener, err := net.Listen("tcp", workstationAddress+":6443")
	Must(t, err)
	t.Cleanup(func() { listener.Close() })

	var servers []string
	for number := 1; number <= nodeCount; number++ {
		servers = append(servers, nodeAddress(number)+":6443")
	}
	go forward(listener, func() string { return firstReady(servers) })
}

// The load balancer has no CA, since it starts before the cluster.
var healthClient = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}

// firstReady falls back to the first server, which kubeadm needs before it is ready.
func firstReady(servers []string) string {
	if len(servers) == 1 {
		return servers[0]
	}

	ready := make(chan string, len(servers))
	for _, server := range servers {
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), healthLimit)
			defer cancel()
			request, _ := http.NewRequestWithContext(ctx, "GET", "https://"+server+"/readyz", nil)
			reply, err := healthClient.Do(request)
			if err == nil {
				io.Copy(io.Discard, reply.Body)
				reply.Body.Close()
			}
			if err != nil || reply.StatusCode != http.StatusOK {
				server = ""
			}
			ready <- server
		}()
	}

	for range servers {
		if server := <-ready; server != "" {
			return server
		}
	}
	return servers[0]
}

// forward relays TCP connections until the listener is closed.
func forward(listener net.Listener, target func() string) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}

		go func() {
			defer client.Close()
			server, err := net.DialTimeout("tcp", target(), healthLimit)
			if err != nil {
				return
			}
			go func() {
				io.Copy(server, client)
				server.Close()
			}()
			io.Copy(client, server)
		}()
	}
}
