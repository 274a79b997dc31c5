package conformance

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	. "quorate/tests/harness"
)

// One connection sends them all, each twice: Huffman-coded or plain, then from HPACK's table, which overflows on the way.
func TestAnyAuthorityIsAnswered(t *testing.T) {
	t.Parallel()
	authorities := []string{
		"#initially=[127.0.0.1:2379]", "#initially=[http://127.0.0.1:2379;http://127.0.0.1:22379]", "127.0.0.1:2379,127.0.0.1:22379",
		"127.0.0.1:2379%2C127.0.0.1:22379", "run%2Fetcd.sock", "/run/etcd.sock", "http://localhost:2379", "::1", "[fe80::1%eth0", "a b",
		"büro:2379", "{<|>}", "", "user@", "localhost:2379",
	}
	for number := range 40 {
		authorities = append(authorities, fmt.Sprintf("/%d/%s", number, strings.Repeat("long/", number)), authorities[number%7])
	}

	OnBoth(t, func(t *testing.T, binary string) {
		conn, err := net.Dial("tcp", Single(t, binary).Endpoint())
		Must(t, err)
		defer conn.Close()
		Must(t, conn.SetDeadline(time.Now().Add(CallLimit)))
		_, err = conn.Write([]byte(http2.ClientPreface))
		Must(t, err)
		framer := http2.NewFramer(conn, conn)
		Must(t, framer.WriteSettings())

		var block bytes.Buffer
		encoder, stream := hpack.NewEncoder(&block), uint32(1)
		for _, authority := range authorities {
			for range 2 {
				block.Reset()
				for _, field := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":path", "/etcdserverpb.KV/Range"},
					{":authority", authority}, {"content-type", "application/grpc"}, {"te", "trailers"}} {
					Must(t, encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]}))
				}
				Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true}))
				Must(t, framer.WriteData(stream, true, []byte("\x00\x00\x00\x00\x03\x0a\x01a")))
				if err := awaitMessage(framer, stream); err != nil {
					t.Fatalf("%q: %v", authority, err)
				}
				stream += 2
			}
		}
	})
}

func awaitMessage(framer *http2.Framer, stream uint32) error {
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			return err
		}
		switch header := frame.Header(); {
		case header.StreamID == stream && header.Type == http2.FrameData:
			return nil
		case header.Type == http2.FrameGoAway,
			header.StreamID == stream && (header.Type == http2.FrameRSTStream || header.Flags.Has(http2.FlagHeadersEndStream)):
			return Wanted("%v", frame)
		}
	}
}

// Old clients name an endpoint's URL where HTTP/2 wants an authority.
func TestURLAsAuthority(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		for _, authority := range []string{s.Server.ClientURL, strings.Replace(s.Server.ClientURL, "http:", "https:", 1), "http://localhost", "x"} {
			conn, err := grpc.NewClient(s.Server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithAuthority(authority), grpc.WithDisableRetry())
			Must(t, err)
			for range 3 {
				ctx, cancel := s.Context()
				_, err = pb.NewKVClient(conn).Range(ctx, get("a"))
				cancel()
				s.Note("range for authority", RenderError(err))
			}
			conn.Close()
		}
	})
}
