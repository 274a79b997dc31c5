package cluster

// A load balancer that reloads refuses the next call with GOAWAY, and accepts it on a new connection.

import (
	"encoding/binary"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	. "quorate/tests/harness"
)

// reloadingRelay passes HTTP/2 on to a member. If `reloads` is set, it clears it, and refuses the next call unprocessed.
func reloadingRelay(t *testing.T, member *Server, reloads *atomic.Bool) string {
	const prefaceBytes, headBytes, headersFrame = 24, 9, 1
	relay := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", member.Endpoint())
		if err != nil {
			return
		}
		defer server.Close()
		go func() { _, _ = io.Copy(client, server) }()

		_, err = io.CopyN(server, client, prefaceBytes)
		for head := make([]byte, headBytes); err == nil; {
			if _, err = io.ReadFull(client, head); err != nil {
				return
			}
			if head[3] == headersFrame && reloads.CompareAndSwap(true, false) {
				lastProcessed := max(binary.BigEndian.Uint32(head[5:]), 2) - 2
				goAway := binary.BigEndian.AppendUint32([]byte{0, 0, 8, 7, 0, 0, 0, 0, 0}, lastProcessed)
				_, _ = client.Write(append(goAway, 0, 0, 0, 0))
				_, _ = io.Copy(io.Discard, client)
				return
			}
			_, _ = server.Write(head)
			_, err = io.CopyN(server, client, int64(binary.BigEndian.Uint32(head)>>8))
		}
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	Must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go relay(client)
		}
	}()
	return "http://" + listener.Addr().String()
}

func TestAnUnprocessedWriteIsSentAgainByCtlAndByTheProxy(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	var reloads atomic.Bool
	relay := reloadingRelay(t, s, &reloads)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{{ClientURL: relay}})

	for key, endpoint := range map[string]string{"direct": relay, "proxied": proxy.ClientURL} {
		// The first put also connects the proxy.
		for _, isRefused := range []bool{false, true} {
			reloads.Store(isRefused)
			if said, err := quorate(t, "ctl", "--endpoints", endpoint, "put", key, "x"); err != nil || reloads.Load() {
				t.Fatalf("%s: %v: %s", key, err, said)
			}
		}
		if said, _ := control(t, s, "get", key, "-w", "fields"); !strings.Contains(said, `"Version" : 2`) {
			t.Errorf("%s was not written twice: %s", key, said)
		}
	}
}
