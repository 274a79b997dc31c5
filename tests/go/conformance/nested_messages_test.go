package conformance

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

// levelsMax is how many transactions may be in each other, whatever --max-txn-ops says (docs/limits.md).
const levelsMax = 500

// inEachOther is a put with so many transactions around it.
func inEachOther(levels int) *pb.TxnRequest {
	operation := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put("deep", "x")}}
	for range levels - 1 {
		inner := &pb.TxnRequest{Success: []*pb.RequestOp{operation}}
		operation = &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}
	}
	return &pb.TxnRequest{Success: []*pb.RequestOp{operation}}
}

// Messages that nest as deep as allowed pass through all members. A deeper message of a client or a peer must end no member: a
// decoder recurses, and an entry of the log that overflows the stack would end every member.
func TestMessagesInEachOther(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd has other bounds")
	}
	cluster := StartCluster(t, Programs(t).Server, 3, "--max-txn-ops=100000")
	leader, followers := cluster.Leader(), cluster.Followers()
	s := NewSide(followers[0])
	Must(t, only(s.KV.Txn(timeout(t, ReadyLimit), inEachOther(levelsMax))))
	leading, err := leader.Status()
	Must(t, err)
	for what, payload := range map[string][]byte{
		// Forward, its commands, a transaction, and 100,000 more in it.
		"forwarded transactions": within(append([]byte{0x12, 0x1a, 0x22}, slices.Repeat([]byte{0x12, 0x22}, 100_000)...)),
		"groups":                 slices.Repeat([]byte{0x0b}, 1<<20),
	} {
		own, err := followers[0].Status()
		Must(t, err)
		connection, err := net.Dial("tcp", strings.TrimPrefix(followers[0].PeerURL, "http://"))
		Must(t, err)
		defer connection.Close()
		Must(t, connection.SetDeadline(time.Now().Add(ReadyLimit)))
		fmt.Fprintf(connection, "POST /quorate/stream HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: quorate-peer/1\r\n"+
			"x-cluster-id: %x\r\nx-member-id: %x\r\nx-to: %x\r\nx-peer-urls: %s\r\nx-quorate-level: 99\r\n"+
			"x-quorate-version: 99.0.0\r\nContent-Length: 0\r\n\r\n",
			own.Header.ClusterId, leading.Header.MemberId, own.Header.MemberId, leader.PeerURL)
		frame := binary.BigEndian.AppendUint32(nil, uint32(len(payload)))
		frame = binary.BigEndian.AppendUint32(frame, crc32.Checksum(payload, crc32.MakeTable(crc32.Castagnoli)))
		connection.Write(append(frame, payload...))
		answer, _ := io.ReadAll(connection)
		if !strings.HasPrefix(string(answer), "HTTP/1.1 101 ") {
			t.Errorf("%s: %q", what, answer)
		}
		if err := only(followers[0].Status()); err != nil {
			t.Fatalf("after %s from a peer: %v", what, err)
		}
	}
	for _, levels := range []int{levelsMax + 1, 4_000} {
		if err := only(s.KV.Txn(timeout(t, ReadyLimit), inEachOther(levels))); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%d levels: %v", levels, err)
		}
	}
	cluster.Equal()
}

// timeout is a context that ends by itself.
func timeout(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

// within writes fields of these tags in each other, the first one outermost.
func within(tags []byte) []byte {
	// From the end.
	var reversed []byte
	for _, tag := range slices.Backward(tags) {
		length := binary.AppendUvarint(nil, uint64(len(reversed)))
		slices.Reverse(length)
		reversed = append(append(reversed, length...), tag)
	}
	slices.Reverse(reversed)
	return reversed
}
