package conformance

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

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

func TestTheIPv4WildcardTakesIPv6(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		var ports []string
		for range 4 {
			free, err := net.Listen("tcp", ":0")
			Must(t, err)
			ports = append(ports, fmt.Sprint(free.Addr().(*net.TCPAddr).Port))
			Must(t, free.Close())
		}
		s := NewServer(t, binary, "m0", "--listen-client-urls=http://0.0.0.0:"+ports[0], "--listen-peer-urls=http://0.0.0.0:"+ports[1],
			"--listen-metrics-urls=http://0.0.0.0:"+ports[2])
		s.ClientURL = "http://[::1]:" + ports[0]
		s.Start("", "new")
		s.AwaitReady()
		Beside(t, binary, "gateway", "start", "--listen-addr=0.0.0.0:"+ports[3], "--endpoints=127.0.0.1:"+ports[0])

		for _, host := range []string{"[::1]", "127.0.0.1"} {
			for i, path := range []string{"/version", "/version", "/metrics", "/version"} {
				Eventually(t, ReadyLimit, host+path, func() error {
					reply, err := http.Get("http://" + host + ":" + ports[i] + path)
					if err != nil {
						return err
					}
					return reply.Body.Close()
				})
			}
		}
	})
}

func TestConfigurationFilesMergeKeysInEveryEncoding(t *testing.T) {
	t.Parallel()
	wide := func(order binary.AppendByteOrder) func(string) []byte {
		return func(text string) (encoded []byte) {
			for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
				encoded = order.AppendUint16(encoded, unit)
			}
			return encoded
		}
	}
	encodings := []func(string) []byte{func(text string) []byte { return []byte(text) }, wide(binary.LittleEndian), wide(binary.BigEndian)}

	OnBoth(t, func(t *testing.T, binary string) {
		for _, encode := range encodings {
			file := filepath.Join(t.TempDir(), "member.yaml")
			s := NewServer(t, binary, "m0", "--config-file", file)
			text := fmt.Sprintf("a: &a {data-dir: %q, name: first}\r\nb: &b {<<: *a, listen-client-urls: %q}\r\nc: &c {name: second}\r\n"+
				"name: above\r\n<<: [*b, *c]\r\nadvertise-client-urls: %[2]s\r\nlisten-peer-urls: %s\r\n", s.DataDir, s.ClientURL, s.PeerURL)
			Must(t, os.WriteFile(file, encode(text), 0o600))
			s.WorkDir = t.TempDir()
			s.Start("", "new")
			s.AwaitReady()

			list, err := Client(t, s).MemberList(t.Context())
			Must(t, err)
			if _, err := os.Stat(filepath.Join(s.DataDir, "member")); err != nil || list.Members[0].Name != "first" {
				t.Errorf("the member is %q; its folder: %v", list.Members[0].Name, err)
			}
			s.Kill()
		}
	})
}
