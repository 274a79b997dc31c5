package overload

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	. "quorate/tests/harness"
)

// memoryMax is what docs/limits.md says that clients can make a member take beside its data.
const memoryMax = 3 << 30

// beside makes sure that others are served during a flood, and that memory stays within its bound.
func beside(t *testing.T, s *Side, what string) {
	t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
	defer cancel()
	if err := only(s.KV.Put(ctx, put("beside", what))); err != nil {
		t.Errorf("%s: a put beside it: %v", what, err)
	}
	if err := only(s.KV.Range(ctx, get("beside"))); err != nil {
		t.Errorf("%s: a get beside it: %v", what, err)
	}
	peak := s.Server.MemoryPeak()
	t.Logf("%s: a put and a get took %s; memory at most %d MiB", what, time.Since(began), peak>>20)
	if peak > memoryMax {
		t.Errorf("%s: memory grew to %d MiB", what, peak>>20)
	}
}

// Connections that begin in every way and go no further.
func TestSilentConnections(t *testing.T) {
	s := NewServer(t, Programs(t).Server, "m0")
	s.AddFlags("--auto-tls", "--listen-client-urls", s.ClientURL+",https://"+s.Endpoint())
	s.Start("", "new")
	s.AwaitReady()
	side := NewSide(s)
	for what, begin := range map[string]string{
		"silent connections":        "",
		"handshakes half done":      "\x16\x03\x01\x00\xa5\x01\x00\x00\xa1\x03\x03",
		"HTTP/2 and nothing more":   http2.ClientPreface + "\x00\x00\x00\x04\x00\x00\x00\x00\x00",
		"half a head":               "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nX: " + strings.Repeat("x", 10_000),
		"a body that does not come": "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n{",
	} {
		crowd := make([]net.Conn, 2_000)
		for i := range crowd {
			connection, err := net.Dial("tcp", s.Endpoint())
			Must(t, err)
			_, err = io.WriteString(connection, begin)
			Must(t, err)
			crowd[i] = connection
		}
		beside(t, side, what)
		for _, connection := range crowd {
			connection.Close()
		}
	}
}

// asking opens an HTTP/2 connection that makes so many calls, takes any amount of answers by its windows, and reads nothing.
func asking(t *testing.T, s *Server, calls int, path string, body []byte) net.Conn {
	connection, err := net.Dial("tcp", s.Endpoint())
	Must(t, err)
	var wire bytes.Buffer
	wire.WriteString(http2.ClientPreface)
	framer := http2.NewFramer(&wire, nil)
	Must(t, framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}))
	Must(t, framer.WriteWindowUpdate(0, 1<<30))
	Must(t, only(wire.WriteTo(connection)))
	// The requests together may be more than HTTP/2 lets a client send before the server has made its window larger.
	for hears, isLarger := http2.NewFramer(nil, connection), calls*len(body) < 1<<16; !isLarger; {
		frame, err := hears.ReadFrame()
		Must(t, err)
		_, isLarger = frame.(*http2.WindowUpdateFrame)
	}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for number := range calls {
		block.Reset()
		for _, field := range callHead(path) {
			Must(t, encoder.WriteField(field))
		}
		stream := uint32(2*number + 1)
		Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true}))
		Must(t, framer.WriteData(stream, true, body))
	}
	// The server need not take it all.
	go connection.Write(wire.Bytes())
	return connection
}

// More answers are asked for and not taken than may wait: the connection is closed that leaves the most waiting.
func TestAnswersThatNobodyTakes(t *testing.T) {
	s := OursAlone(t)
	for number := range 6 {
		ctx, cancel := s.Context()
		Must(t, only(s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint("large/", number)), Value: make([]byte, 200_000)})))
		cancel()
	}
	for _, calls := range []int{400, 800} {
		defer asking(t, s.Server, calls, "/etcdserverpb.KV/RangeStream", message("\x0a\x06large/\x12\x06large0")).Close()
	}
	Eventually(t, 2*ReadyLimit, "the end of a connection", func() error {
		if closed := strings.Count(s.Server.LogText(), "its client does not take its answers"); closed == 0 {
			return Wanted("one")
		}
		return nil
	})
	beside(t, s, "answers that nobody takes")
}

// Requests that arrive half and stay so: the member lets in ever fewer of them, and the others' requests pass.
func TestRequestsThatStayIncomplete(t *testing.T) {
	s := OursAlone(t)
	ctx, cancel := context.WithCancel(t.Context())
	var wait sync.WaitGroup
	defer wait.Wait()
	defer cancel()
	half := append(binary.BigEndian.AppendUint32([]byte{0}, 2_000_000), make([]byte, 1_000_000)...)
	for range 10 {
		client := overHTTP2()
		for range 60 {
			wait.Go(func() {
				request, err := http.NewRequestWithContext(ctx, "POST", s.Server.ClientURL+"/etcdserverpb.KV/Put", io.MultiReader(bytes.NewReader(half), until(ctx.Done())))
				Must(t, err)
				request.Header.Set("Content-Type", "application/grpc")
				if reply, err := client.Do(request); err == nil {
					reply.Body.Close()
				}
			})
		}
	}
	Eventually(t, 2*ReadyLimit, "half requests that fill the budget", func() error {
		held, err := strconv.ParseFloat(samples(t, s)[`quorate_client_memory_bytes{kind="requests"}`], 64)
		if Must(t, err); held < 600<<20 {
			return Wanted("600 MiB, they hold %.0f bytes", held)
		}
		return nil
	})
	for range 20 {
		Must(t, only(s.KV.Put(timeout(t, ReadyLimit), &pb.PutRequest{Key: bytesOf("beside"), Value: make([]byte, 100_000)})))
	}
	beside(t, s, "half requests")
}

// until is a body that says nothing until it ends.
func until(end <-chan struct{}) io.Reader {
	return readerFunc(func([]byte) (int, error) {
		<-end
		return 0, io.EOF
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(into []byte) (int, error) { return f(into) }
