package overload

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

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

// A client asks for thousands of large answers at once and reads none of them. Large answers are made in turns, connection by
// connection, so that the calls of other clients run in between.
func TestAFloodOfAnswersHoldsNobodyUp(t *testing.T) {
	// Who waits for all answers that are ready to be made does one or two gets meanwhile; who has turns does dozens. Both
	// take longer on a busy machine, so that the count says it, and no clock. A put waits for the disk as well.
	const callsMin, madeBytes = 5, 500_000_000
	s := OursAlone(t, "--warning-unary-request-duration=1h")
	ctx, cancel := context.WithTimeout(t.Context(), 8*ReadyLimit)
	defer cancel()
	Must(t, only(s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf("large"), Value: make([]byte, 200_000)})))
	for number := range 1_000 {
		Must(t, only(s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint("many/", number)), Value: make([]byte, 200)})))
	}
	made := func() float64 {
		bytes, err := strconv.ParseFloat(samples(t, s)["etcd_network_client_grpc_sent_bytes_total"], 64)
		Must(t, err)
		return bytes
	}
	one, many := "\x0a\x05large", "\x0a\x05many/\x12\x05many0"
	for _, flood := range []struct{ what, path, request string }{
		{"one key", "/etcdserverpb.KV/Range", one},
		{"many keys", "/etcdserverpb.KV/Range", many},
		{"streams", "/etcdserverpb.KV/RangeStream", many},
		{"transactions", "/etcdserverpb.KV/Txn", "\x12\x09\x0a\x07" + one},
	} {
		var longest time.Duration
		before, calls := made(), 0
		connection := asking(t, s.Server, 10_000, flood.path, message(flood.request))
		Must(t, only(s.KV.Put(ctx, put("beside", "a flood"))))
		for ; made() < before+madeBytes; calls++ {
			began := time.Now()
			Must(t, only(s.KV.Range(ctx, get("beside"))))
			longest = max(longest, time.Since(began))
		}
		connection.Close()
		t.Logf("%s: %d gets, the longest took %s", flood.what, calls, longest)
		if calls < callsMin {
			t.Errorf("%s: %d gets, the longest took %s", flood.what, calls, longest)
		}
	}
	beside(t, s, "floods of answers")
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

// Large requests that come at once are all done.
func TestLargeRequestsAtOnce(t *testing.T) {
	s := OursAlone(t)
	var done, refused atomic.Int32
	var wait sync.WaitGroup
	for connection := range 10 {
		conn, err := grpc.NewClient(s.Server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry())
		Must(t, err)
		defer conn.Close()
		for number := range 30 {
			wait.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
				defer cancel()
				_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint(connection, number)), Value: make([]byte, 1_400_000)})
				switch status.Code(err) {
				case codes.OK:
					done.Add(1)
				case codes.ResourceExhausted:
					refused.Add(1)
				default:
					t.Errorf("a large put: %v", err)
				}
			})
		}
	}
	wait.Wait()
	t.Logf("%d done, %d refused", done.Load(), refused.Load())
	if refused.Load() > 0 {
		t.Error("they were refused instead of slowed down")
	}
	beside(t, s, "large requests")
}

// Where few files may be open, clients leave enough of them for the member, which writes on; who finds no room waits.
func TestClientsLeaveFilesForTheMember(t *testing.T) {
	binary, err := filepath.Abs(Programs(t).Server)
	Must(t, err)
	script := filepath.Join(t.TempDir(), "etcd")
	Must(t, os.WriteFile(script, []byte("#!/bin/sh\nulimit -n 400\nexec "+binary+" \"$@\"\n"), 0o755))
	server := Single(t, script)
	s := NewSide(server)
	beside(t, s, "few files")
	var crowd []net.Conn
	for range 600 {
		connection, err := net.Dial("tcp", server.Endpoint())
		Must(t, err)
		defer connection.Close()
		crowd = append(crowd, connection)
	}
	// New segments of the log and of the store.
	for number := range 40 {
		ctx, cancel := s.Context()
		Must(t, only(s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint(number)), Value: make([]byte, 1_000_000)})))
		cancel()
	}
	for _, connection := range crowd {
		connection.Close()
	}
	Eventually(t, ReadyLimit, "room for a newcomer", server.Healthy)
}

// With hardly a file to open a member says what it lacks, and writes nothing.
func TestTooFewFilesToBegin(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd begins, and ends when it opens a file too many")
	}
	for _, files := range []string{"10", "30"} {
		folder := filepath.Join(t.TempDir(), "data")
		begin := exec.Command("sh", "-c", `ulimit -n "$1"; exec "$2" --data-dir "$3"`, "sh", files, Programs(t).Server, folder)
		said, err := begin.CombinedOutput()
		if begin.ProcessState.ExitCode() != 1 || !strings.Contains(string(said), "only "+files+" files may be open") {
			t.Errorf("%v: %s", err, said)
		}
		if _, err := os.Stat(folder); !os.IsNotExist(err) {
			t.Errorf("there is a folder: %v", err)
		}
	}
}

// A client may hold tens of thousands of leases, and renew them all at once on one stream.
func TestRenewalsInABurst(t *testing.T) {
	const leases = 50_000
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 5, TTL: 1000})
		ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
		defer cancel()
		stream, err := s.Lease.LeaseKeepAlive(ctx)
		Must(t, err)
		began := time.Now()
		go func() {
			for number := range leases {
				if stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(number%2)*5 + 5}) != nil {
					return
				}
			}
			stream.CloseSend()
		}()
		renewed := 0
		for number := range leases {
			reply, err := stream.Recv()
			if err != nil {
				s.Note(fmt.Sprint("renewal ", number), RenderError(err))
				return
			}
			if id := int64(number%2)*5 + 5; reply.ID != id {
				t.Errorf("renewal %d: lease %d in place of %d", number, reply.ID, id)
				return
			}
			if reply.TTL > 0 {
				renewed++
			}
		}
		_, err = stream.Recv()
		s.Note("renewed", fmt.Sprint(renewed, " ", err))
		t.Logf("%s: %d renewals in %s", s.Server.ClientURL, leases, time.Since(began))
	})
}

// Many small messages on many streams of one connection, each of which goes on.
func TestManyStreamsAtOnce(t *testing.T) {
	const streams = 2_000
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		var created atomic.Int32
		var wait sync.WaitGroup
		for range streams {
			wait.Go(func() {
				stream, err := s.Watch.Watch(ctx)
				Must(t, err)
				for range 5 {
					Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchKey("k")}}))
				}
				for range 5 {
					reply, err := stream.Recv()
					Must(t, err)
					if reply.Created {
						created.Add(1)
					}
				}
			})
		}
		wait.Wait()
		s.Note("watchers", fmt.Sprint(created.Load()))
	})
}
