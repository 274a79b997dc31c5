package conformance

import (
	"bytes"
	"fmt"
	"math"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"

	. "quorate/tests/harness"
)

// Requests that clients compressed; the answers may be compressed or not.
func TestCompressedRequests(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		packed := grpc.UseCompressor(gzip.Name)
		ctx, cancel := s.Context()
		defer cancel()
		note := func(what string, err error) { s.Note(what, RenderError(err)) }
		_, err := s.KV.Put(ctx, put("a", strings.Repeat("1", 10_000)), packed)
		note("put", err)
		reply, err := s.KV.Range(ctx, get("a"), packed)
		s.Note("range", fmt.Sprint(Render(reply, Identity), RenderError(err)))
		_, err = s.KV.Range(ctx, get(""), packed)
		note("refused", err)
		for _, size := range []int{1_600_000, 2_000_000, 2_097_152, 3_000_000, 50_000_000} {
			_, err = s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf("a"), Value: make([]byte, size)}, packed)
			note(fmt.Sprint("a put that unpacks to ", size), err)
		}
		stream, err := s.Lease.LeaseKeepAlive(ctx, packed)
		Must(t, err)
		for id := range 3 {
			Must(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id + 1)}))
			reply, err := stream.Recv()
			s.Note("keep-alive", fmt.Sprint(Render(reply, Identity), RenderError(err)))
		}
		Do(s, s.KV.Range, get("a"))
	})
}

// rawHTTP2 opens a connection without a client library.
func rawHTTP2(t *testing.T, s *Side) (net.Conn, *http2.Framer) {
	conn, err := net.Dial("tcp", s.Server.Endpoint())
	Must(t, err)
	_, err = conn.Write([]byte(http2.ClientPreface))
	Must(t, err)
	framer := http2.NewFramer(conn, conn)
	Must(t, framer.WriteSettings())
	return conn, framer
}

// What a server tells of its bound on streams.
func TestMaxConcurrentStreams(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--max-concurrent-streams=7", "--max-concurrent-streams=4294967295", "--max-concurrent-streams=0"} {
		t.Run(flag, func(t *testing.T) {
			pair := NewPair(t, flag)
			pair.Both(t, func(t *testing.T, s *Side) {
				conn, framer := rawHTTP2(t, s)
				defer conn.Close()
				for {
					frame, err := framer.ReadFrame()
					Must(t, err)
					if settings, isSettings := frame.(*http2.SettingsFrame); isSettings && !settings.IsAck() {
						value, given := settings.Value(http2.SettingMaxConcurrentStreams)
						if !given {
							value = math.MaxUint32
						}
						s.Note("streams", fmt.Sprint(value))
						return
					}
				}
			})
		})
	}
}

// A client may still send while it is refused. The server reads the rest of the request before it ends the stream: over TLS a
// reset can reach the client before it has read the answer.
func TestRefusalsLetTheirRequestsEnd(t *testing.T) {
	t.Parallel()
	s := &Side{Server: Single(t, Programs(t).Server)}
	conn, framer := rawHTTP2(t, s)
	defer conn.Close()
	Must(t, conn.SetDeadline(time.Now().Add(CallLimit)))
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":path", "/version"}, {":authority", "x"}} {
		Must(t, encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}))
	}
	Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true}))
	for isAnswered := false; ; {
		frame, err := framer.ReadFrame()
		Must(t, err)
		switch frame := frame.(type) {
		case *http2.DataFrame:
			if isAnswered = frame.StreamEnded(); isAnswered {
				Must(t, framer.WriteData(1, false, make([]byte, 1000)))
				Must(t, framer.WritePing(false, [8]byte{1}))
			}
		case *http2.RSTStreamFrame:
			t.Fatalf("the stream was reset: %v", frame.ErrCode)
		case *http2.PingFrame:
			if frame.IsAck() && isAnswered {
				return
			}
		}
	}
}
