package cluster

import (
	"bytes"
	"io"
	"net"
	"testing"

	"golang.org/x/net/http2"

	. "quorate/tests/harness"
)

// frameRelay passes HTTP/2 on to a member, and returns its own URL. Once `passes` refuses a client's frame, the member gets nothing
// more of that connection.
func frameRelay(t *testing.T, member *Server, passes func(client net.Conn, head http2.FrameHeader) bool) string {
	relay := func(client net.Conn) {
		defer client.Close()
		server, err := net.Dial("tcp", member.Endpoint())
		if err != nil {
			return
		}
		defer server.Close()
		go func() { _, _ = io.Copy(client, server) }()

		_, err = io.CopyN(server, client, int64(len(http2.ClientPreface)))
		for err == nil {
			var raw bytes.Buffer
			var head http2.FrameHeader
			if head, err = http2.ReadFrameHeader(io.TeeReader(client, &raw)); err != nil {
				return
			}
			if !passes(client, head) {
				_, _ = io.Copy(io.Discard, client)
				return
			}
			_, _ = server.Write(raw.Bytes())
			_, err = io.CopyN(server, client, int64(head.Length))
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
