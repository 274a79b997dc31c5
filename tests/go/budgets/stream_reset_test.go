package budgets

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"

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
