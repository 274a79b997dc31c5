package budgets

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"context"
	"encoding/binary"
	"hash/crc32"
	"io"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	. "quorate/tests/harness"
)

const (
	putPath   = "/etcdserverpb.KV/Put"
	rangePath = "/etcdserverpb.KV/Range"
	txnPath   = "/etcdserverpb.KV/Txn"
	watchPath = "/etcdserverpb.Watch/Watch"
)

// message is a request that was encoded once, since that takes longer than the member's answer.
type message struct {
	bytes        []byte
	isCompressed bool
}

func encode(t *testing.T, request proto.Message) message {
	t.Helper()
	encoded, err := proto.Marshal(request)
	must(t, err)
	return message{bytes: encoded}
}

// compress deflates the start of a message once. The function that it returns adds a short end, so large messages can differ cheaply.
func compress(start []byte) func(end []byte) message {
	deflated := bytes.NewBufferString("\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff")
	writer, _ := flate.NewWriter(deflated, flate.BestSpeed)
	writer.Write(start)
	writer.Flush()
	sum := crc32.ChecksumIEEE(start)

	return func(end []byte) message {
		// The end is a final stored block (RFC 1951), which gzip's checksum and length follow (RFC 1952).
		out := append(bytes.Clone(deflated.Bytes()), 1)
		out = binary.LittleEndian.AppendUint16(out, uint16(len(end)))
		out = binary.LittleEndian.AppendUint16(out, ^uint16(len(end)))
		out = append(out, end...)
		out = binary.LittleEndian.AppendUint32(out, crc32.Update(sum, crc32.IEEETable, end))
		out = binary.LittleEndian.AppendUint32(out, uint32(len(start)+len(end)))
		return message{bytes: out, isCompressed: true}
	}
}

// verbatim is a codec and a compressor that send a message as it is. The codec discards a reply that the caller gives no place for.
type verbatim struct{ name string }

func init() { encoding.RegisterCompressor(verbatim{"gzip"}) }

func (v verbatim) Name() string                               { return v.name }
func (verbatim) Marshal(request any) ([]byte, error)          { return request.(message).bytes, nil }
func (verbatim) Compress(w io.Writer) (io.WriteCloser, error) { return unclosed{w}, nil }
func (verbatim) Decompress(r io.Reader) (io.Reader, error)    { return gzip.NewReader(r) }

func (verbatim) Unmarshal(encoded []byte, reply any) error {
	if reply == nil {
		return nil
	}
	return proto.Unmarshal(encoded, reply.(proto.Message))
}

type unclosed struct{ io.Writer }

func (unclosed) Close() error { return nil }

// begin opens a call and sends its messages, which are all compressed or all plain. It does not wait for an answer.
func begin(t *testing.T, ctx context.Context, conn *grpc.ClientConn, path string, requests ...message) grpc.ClientStream {
	t.Helper()
	options := []grpc.CallOption{grpc.ForceCodec(verbatim{"proto"}), grpc.MaxCallRecvMsgSize(1 << 30)}
	if len(requests) > 0 && requests[0].isCompressed {
		options = append(options, grpc.UseCompressor("gzip"))
	}
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, path, options...)
	must(t, err)
	for _, request := range requests {
		// A refusal before the end of the request is an answer, too.
		if err := stream.SendMsg(request); err != io.EOF {
			must(t, err)
		}
	}
	return stream
}

// ask sends the one request of a call. It does not wait for the answer, so calls on one connection are pipelined in order.
func ask(t *testing.T, ctx context.Context, conn *grpc.ClientConn, path string, request message) grpc.ClientStream {
	t.Helper()
	stream := begin(t, ctx, conn, path, request)
	must(t, stream.CloseSend())
	return stream
}

func watchOf(create *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

// must ends this test only. The harness's Must would end the whole suite when a memory cap kills a member.
func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// succeeds fails the test if a call fails.
func succeeds(t *testing.T) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		must(t, err)
	}
}

// addUser adds a user and a role of the same name, which may read and write a prefix.
func addUser(t *testing.T, s *Server, name, prefix string) {
	t.Helper()
	auth, ctx, ok := pb.NewAuthClient(s.Conn()), t.Context(), succeeds(t)
	permission := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(prefix + "/"), RangeEnd: end(prefix)}
	ok(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "password"}))
	ok(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
	ok(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: permission}))
	ok(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
}

// withUsers turns authentication on, with root and with alice, who has the prefix app/. It returns root's context.
func withUsers(t *testing.T, s *Server) context.Context {
	t.Helper()
	addUser(t, s, "root", "root")
	addUser(t, s, "alice", "app")
	succeeds(t)(pb.NewAuthClient(s.Conn()).AuthEnable(t.Context(), &pb.AuthEnableRequest{}))
	return as(t.Context(), logIn(t, s, "root"))
}

func logIn(t *testing.T, s *Server, name string) string {
	t.Helper()
	reply, err := pb.NewAuthClient(s.Conn()).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: name, Password: "password"})
	must(t, err)
	return reply.Token
}

// as adds a token to a context, unless the token is empty.
func as(ctx context.Context, token string) context.Context {
	if token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "token", token)
}
