package budgets

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	. "quorate/tests/harness"
)

// TestAStreamThatEndsInsideAMessageIsReset lets deadlines pass while flow control holds back the rest of large answers. A client takes
// trailers inside a message for a broken server: the Go client reports "Internal: unexpected EOF".
func TestAStreamThatEndsInsideAMessageIsReset(t *testing.T) {
	t.Parallel()
	atEachDoor(t, withoutUsers, func(t *testing.T, n *neighbour) {
		n.store("data", 4, 1_000_000)
		connection, err := net.Dial("tcp", n.door.Endpoint())
		must(t, err)
		defer connection.Close()
		must(t, connection.SetDeadline(time.Now().Add(ReadyLimit)))
		succeeds(t)(io.WriteString(connection, http2.ClientPreface))
		framer := http2.NewFramer(connection, connection)
		must(t, framer.WriteSettings())
		must(t, framer.WriteWindowUpdate(0, 1<<30))

		paths, received := map[uint32]string{}, map[uint32][]byte{}
		call := func(path, timeout string, request proto.Message) uint32 {
			id := uint32(2*len(paths) + 1)
			paths[id] = path
			var block bytes.Buffer
			encoder := hpack.NewEncoder(&block)
			for _, header := range [][2]string{
				{":method", "POST"}, {":scheme", "http"}, {":path", path}, {":authority", "localhost"},
				{"content-type", "application/grpc"}, {"te", "trailers"}, {"grpc-timeout", timeout},
			} {
				must(t, encoder.WriteField(hpack.HeaderField{Name: header[0], Value: header[1], Sensitive: true}))
			}
			must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block.Bytes(), EndHeaders: true}))
			body := encode(t, request).bytes
			must(t, framer.WriteData(id, path != watchPath, append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body))), body...)))
			return id
		}
		call(rangePath, "2S", allData())
		call("/etcdserverpb.KV/RangeStream", "2S", allData())
		call(txnPath, "2S", &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(allData())}})
		// A proxy leaves the deadline of a watch to the client.
		if n.door == n.s {
			call(watchPath, "2S", watchOf(&pb.WatchCreateRequest{Key: []byte("data/"), RangeEnd: end("data"), StartRevision: 1}))
		}
		// The keys below data/ hold this lock, so the end of the call shows that the other deadlines have passed.
		clock := call("/v3lockpb.Lock/Lock", "2200m", &v3lockpb.LockRequest{Name: []byte("data")})

		for len(paths) > 0 {
			frame, err := framer.ReadFrame()
			if err != nil {
				t.Fatalf("%v; these calls have not ended: %v", err, paths)
			}
			id, isEnd := frame.Header().StreamID, false
			switch frame := frame.(type) {
			case *http2.SettingsFrame:
				if !frame.IsAck() {
					must(t, framer.WriteSettingsAck())
				}
			case *http2.DataFrame:
				received[id] = append(received[id], frame.Data()...)
			case *http2.RSTStreamFrame:
				isEnd = true
			case *http2.HeadersFrame:
				if isEnd = frame.StreamEnded(); isEnd && endsInsideAMessage(received[id]) {
					t.Errorf("%s: trailers inside a message, after %d bytes", paths[id], len(received[id]))
				}
			}
			if !isEnd || paths[id] == "" {
				continue
			}

			if id != clock && len(received[id]) < 1_000 {
				t.Errorf("%s ended before its large answer began", paths[id])
			}
			delete(paths, id)
			if id == clock {
				for open := range paths {
					must(t, framer.WriteWindowUpdate(open, 1<<30))
				}
			}
		}
	})
}

func endsInsideAMessage(data []byte) bool {
	for len(data) >= 5 {
		length := 5 + int(binary.BigEndian.Uint32(data[1:]))
		if length > len(data) {
			break
		}
		data = data[length:]
	}
	return len(data) > 0
}

// TestLogFieldsAreCut sends every method long fields, so that no client can fill the disk through the log.
func TestLogFieldsAreCut(t *testing.T) {
	t.Parallel()
	// A field has 8 KiB, and a note that it was cut.
	const fieldMax = 8<<10 + 128
	s := member(t, "--bcrypt-cost=4", "--log-level=debug", "--warning-unary-request-duration=1ns")
	withUsers(t, s)
	long := strings.Repeat("x", 3*fieldMax)
	for _, token := range []string{"", long, logIn(t, s, "alice"), logIn(t, s, "root")} {
		eachMethod(t, func(method protoreflect.MethodDescriptor, _ string) {
			// Streams may wait without an answer.
			if method.IsStreamingServer() {
				return
			}
			for what, request := range largest(method.Input(), len(long)) {
				// Requests without a long field would turn authentication off, for example.
				if what != "nothing" {
					ctx, cancel := context.WithTimeout(as(t.Context(), token), time.Second)
					ask(t, ctx, s.Conn(), pathOf(method), encode(t, request)).RecvMsg(nil)
					cancel()
				}
			}
		})
	}
	// The member writes the rest of its log when it stops.
	s.CloseConn()
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)

	if !s.Logs(long[:100]) {
		t.Error("the log has none of the long fields, so this test checks nothing")
	}
	for line := range strings.Lines(s.LogText()) {
		for tokens := json.NewDecoder(strings.NewReader(line)); ; {
			token, err := tokens.Token()
			if err == io.EOF {
				break
			}
			must(t, err)
			if text, _ := token.(string); len(text) > fieldMax {
				t.Fatalf("a field has %d bytes: %.300s", len(text), line)
			}
		}
	}
}

// TestTheDashboardsHistoryNeedsAUser checks the one page of the dashboard that carries figures of the member.
func TestTheDashboardsHistoryNeedsAUser(t *testing.T) {
	t.Parallel()
	s := member(t, "--bcrypt-cost=4")
	check := func(who, token string, wanted int) {
		t.Helper()
		reply := page(t, t.Context(), "GET", s.ClientURL+"/dashboard/history", token, "")
		reply.Body.Close()
		if reply.StatusCode != wanted {
			t.Errorf("%s: status %d instead of %d", who, reply.StatusCode, wanted)
		}
	}
	check("without authentication", "", http.StatusOK)
	withUsers(t, s)
	check("no user", "", http.StatusUnauthorized)
	check("a bad token", badToken, http.StatusUnauthorized)
	check("alice", logIn(t, s, "alice"), http.StatusOK)
	check("root", logIn(t, s, "root"), http.StatusOK)
}

// page makes an HTTP request. The body is JSON if it starts with a brace, and a form otherwise.
func page(t *testing.T, ctx context.Context, method, url, authorization, body string) *http.Response {
	t.Helper()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	must(t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.HasPrefix(body, "{") {
		request.Header.Set("Content-Type", "application/json")
	}
	if authorization != "" {
		request.Header.Set("Authorization", authorization)
	}
	reply, err := http.DefaultClient.Do(request)
	must(t, err)
	return reply
}
