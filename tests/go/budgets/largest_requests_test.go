package budgets

import (
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/genproto/googleapis/api/annotations"
	_ "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	. "quorate/tests/harness"
)

const (
	// requestBytes is what a request may have with the standard settings, less what stands around it.
	requestBytes = 1_400_000
	// socketBytes stays below the 64 KiB of a WebSocket message in JSON.
	socketBytes = 45_000
)

var (
	// callers ask at the same time, and read nothing.
	callers = ByTier(4, 30)
	// watched is how long the neighbour is watched beside them.
	watched = ByTier[time.Duration](50, 200) * time.Millisecond
)

// services are those of the client port. What a later release of etcd adds to them is tried, too.
var services = []protoreflect.FullName{
	"etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Lease", "etcdserverpb.Cluster", "etcdserverpb.Maintenance",
	"etcdserverpb.Auth", "v3lockpb.Lock", "v3electionpb.Election", "grpc.health.v1.Health",
}

// TestEveryCallKeepsItsBudget makes every call of every service with the largest request of each kind that its message can be, from
// clients that do not read the answers. Half of the requests are compressed.
func TestEveryCallKeepsItsBudget(t *testing.T) {
	t.Parallel()
	n := beside(t)
	eachMethod(t, func(method protoreflect.MethodDescriptor, name string) {
		for what, request := range largest(method.Input(), requestBytes) {
			n.within(name+" with "+what, func() { n.flood(method, callers, request) })
		}
	})
}

// TestEveryCallThroughTheProxyKeepsItsBudget makes the same calls through the gRPC proxy, all requests of a method at once.
func TestEveryCallThroughTheProxyKeepsItsBudget(t *testing.T) {
	t.Parallel()
	s := member(t)
	n := besideAt(t, t.Context(), s, s.StartProxy())
	n.store("data", 20, requestBytes)
	eachMethod(t, func(method protoreflect.MethodDescriptor, name string) {
		requests := slices.Collect(maps.Values(largest(method.Input(), requestBytes)))
		n.within(name+" through the proxy", func() { n.flood(method, ByTier(2, 4), requests...) })
	})
}

// TestEveryCallOverWebSocketsKeepsItsBudget makes the same calls with the largest messages that a WebSocket takes.
func TestEveryCallOverWebSocketsKeepsItsBudget(t *testing.T) {
	t.Parallel()
	s := member(t)
	n := besideAt(t, t.Context(), s, s)
	n.store("data", 5, requestBytes)
	eachMethod(t, func(method protoreflect.MethodDescriptor, name string) {
		if jsonPathOf(method) == "" {
			return
		}
		n.within(name+" over WebSockets", func() {
			for _, request := range largest(method.Input(), socketBytes) {
				body, err := protojson.Marshal(request)
				must(t, err)
				for range 4 {
					socket, _, err := websocket.DefaultDialer.Dial("ws://"+s.Endpoint()+jsonPathOf(method), nil)
					must(t, err)
					defer socket.Close()
					must(t, socket.WriteMessage(websocket.TextMessage, body))
				}
			}
			n.await(20)
		})
	})
}

// TestEveryCallInJSONKeepsItsBudget makes the same calls over HTTP/1.
func TestEveryCallInJSONKeepsItsBudget(t *testing.T) {
	t.Parallel()
	n := beside(t)
	// A build without optimisation takes about 30 ms to parse one of these bodies, and a put may wait for one from each connection.
	connections := int(Setting(t, "BUDGET_JSON_CALLERS", ByTier[int64](1, 4)))
	paths := 0
	eachMethod(t, func(method protoreflect.MethodDescriptor, name string) {
		if jsonPathOf(method) == "" {
			return
		}
		paths++
		for what, request := range largest(method.Input(), requestBytes) {
			body, err := protojson.Marshal(request)
			must(t, err)
			head := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", jsonPathOf(method), len(body))
			n.within("JSON for "+name+" with "+what, func() { n.page(n.s.Endpoint(), connections, head+string(body), false) })
		}
	})
	if paths < 40 {
		t.Errorf("%d paths", paths)
	}
}

func pathOf(method protoreflect.MethodDescriptor) string {
	return fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
}

// jsonPathOf is empty for a method that the JSON API does not have.
func jsonPathOf(method protoreflect.MethodDescriptor) string {
	rule, _ := proto.GetExtension(method.Options(), annotations.E_Http).(*annotations.HttpRule)
	return rule.GetPost()
}

func eachMethod(t *testing.T, try func(method protoreflect.MethodDescriptor, name string)) {
	t.Helper()
	for _, service := range services {
		found, err := protoregistry.GlobalFiles.FindDescriptorByName(service)
		must(t, err)
		methods := found.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			try(methods.Get(i), fmt.Sprintf("%s.%s", service.Name(), methods.Get(i).Name()))
		}
	}
}

// largest gives requests that are large in one field each, and one that asks for all data if it names keys.
func largest(message protoreflect.MessageDescriptor, size int) map[string]*dynamicpb.Message {
	requests := map[string]*dynamicpb.Message{"nothing": dynamicpb.NewMessage(message)}
	fields := message.Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		request := dynamicpb.NewMessage(message)
		if filled(request, field, size) {
			requests["much "+string(field.Name())] = request
		}
	}
	key, rangeEnd := fields.ByName("key"), fields.ByName("range_end")
	if key != nil && rangeEnd != nil && message.Name() != "DeleteRangeRequest" {
		request := dynamicpb.NewMessage(message)
		request.Set(key, protoreflect.ValueOfBytes([]byte("data/")))
		request.Set(rangeEnd, protoreflect.ValueOfBytes(end("data")))
		requests["all keys"] = request
	}
	return requests
}

// filled puts as much into a field as a request may have.
func filled(request *dynamicpb.Message, field protoreflect.FieldDescriptor, size int) bool {
	text := strings.Repeat("x", size)
	switch {
	case field.IsMap():
		return false
	case field.IsList():
		list := request.Mutable(field).List()
		for range size / 8 {
			switch field.Kind() {
			case protoreflect.StringKind:
				list.Append(protoreflect.ValueOfString("http:x"))
			case protoreflect.EnumKind:
				list.Append(protoreflect.ValueOfEnum(1))
			case protoreflect.MessageKind:
				list.Append(list.NewElement())
			default:
				return false
			}
		}
		return true
	case field.Kind() == protoreflect.StringKind:
		request.Set(field, protoreflect.ValueOfString(text))
		return true
	case field.Kind() == protoreflect.BytesKind:
		request.Set(field, protoreflect.ValueOfBytes([]byte(text)))
		return true
	case field.Kind() == protoreflect.MessageKind:
		// The kinds of what a stream is asked, and the parts of a request.
		inner := dynamicpb.NewMessage(field.Message())
		fields := field.Message().Fields()
		for i := range fields.Len() {
			if filled(inner, fields.Get(i), size) {
				request.Set(field, protoreflect.ValueOfMessage(inner))
				return true
			}
		}
	}
	return false
}

// flood makes a call many times with each request, every second time compressed, and takes no answer.
func (n *neighbour) flood(method protoreflect.MethodDescriptor, count int, requests ...*dynamicpb.Message) {
	conn := n.connect()
	defer conn.Close()
	for _, request := range requests {
		plain := encode(n.t, request)
		forms := []message{plain, compress(plain.bytes)(nil)}
		for number := range count {
			begin(n.t, n.ctx, conn, pathOf(method), forms[number%2]).CloseSend()
		}
	}
	<-time.After(watched)
}

// TestEveryPageKeepsItsBudget asks for every kind of page over HTTP/1, and reads nothing.
func TestEveryPageKeepsItsBudget(t *testing.T) {
	t.Parallel()
	n := beside(t)
	for number := range 10 {
		form := "value=" + strings.Repeat("v", 1_000_000)
		n.page(n.s.Endpoint(), 1, fmt.Sprintf("PUT /v2/keys/large/%d HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
			"Content-Length: %d\r\nConnection: close\r\n\r\n%s", number, len(form), form), true)
	}
	pages := []string{
		"GET /v2/keys/?recursive=true", "GET /v2/keys/?recursive=true&quorum=true&sorted=true", "GET /v2/keys/?wait=true&recursive=true",
		"GET /v2/members", "GET /v2/stats/store", "GET /v2/stats/self", "GET /metrics", "GET /health", "GET /readyz?verbose", "GET /livez",
		"GET /version", "GET /dashboard", "GET /dashboard/history", "GET /",
	}
	for _, page := range pages {
		n.within(page, func() { n.page(n.s.Endpoint(), 200, page+" HTTP/1.1\r\nHost: x\r\n\r\n", false) })
	}
	long := strings.Repeat("x", 60_000)
	n.within("v2 watchers with long keys", func() {
		n.page(n.s.Endpoint(), 200, "GET /v2/keys/"+long+"?wait=true HTTP/1.1\r\nHost: x\r\n\r\n", false)
	})
	for _, field := range []string{"value", "prevValue", "ttl", "unknown"} {
		form := field + "=" + strings.Repeat("1", requestBytes)
		n.within("a v2 write with much "+field, func() {
			n.page(n.s.Endpoint(), 4, fmt.Sprintf("PUT /v2/keys/%s HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
				"Content-Length: %d\r\n\r\n%s", long, len(form), form), false)
		})
	}
	// Each call takes a lease of its own, so all but the first wait.
	padded := fmt.Sprintf(`{"name":"bG9jaw==","unknown":"%s"}`, strings.Repeat("x", requestBytes))
	for _, path := range []string{"/v3/lock/lock", "/v3/election/campaign"} {
		n.within("padded JSON that waits at "+path, func() {
			n.page(n.s.Endpoint(), 4, fmt.Sprintf("POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", path, len(padded), padded), false)
		})
	}
	peers := n.s.PeerURL[strings.LastIndex(n.s.PeerURL, "/")+1:]
	for _, page := range []string{"GET /members", "GET /version", "POST /raft", "POST /quorate/stream", "GET /nothing"} {
		n.within("the peer port: "+page, func() { n.page(peers, 200, page+" HTTP/1.1\r\nHost: x\r\n\r\n", false) })
	}
}

// page sends a request over many connections, and reads the answers only if it is told to.
func (n *neighbour) page(address string, count int, request string, read bool) {
	n.t.Helper()
	var connections []net.Conn
	for range count {
		connection, err := net.Dial("tcp", address)
		must(n.t, err)
		connections = append(connections, connection)
		// A refusal before the end of the request is an answer, too.
		if _, err := io.WriteString(connection, request); err != nil && read {
			n.t.Fatal(err)
		}
	}
	if read {
		for _, connection := range connections {
			answer, err := io.ReadAll(connection)
			must(n.t, err)
			if !slices.Contains([]string{"200", "201"}, strings.Fields(string(answer) + " . .")[1]) {
				n.t.Fatalf("%.200s", answer)
			}
		}
	} else {
		<-time.After(watched)
	}
	for _, connection := range connections {
		connection.Close()
	}
}
