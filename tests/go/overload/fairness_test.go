package overload

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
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

// One client that uses up what all clients share: the others are served as before.

// apart is a connection of its own to a server.
func apart(t *testing.T, s *Side, options ...grpc.DialOption) *grpc.ClientConn {
	options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry())
	conn, err := grpc.NewClient(s.Server.Endpoint(), options...)
	Must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// neighbour is a second client that puts one value after the other. None may be refused. In the release check, none may wait
// for more work of the member than docs/limits.md allows.
func neighbour(t *testing.T, s *Side, what string, size int) (stop func()) {
	kv := pb.NewKVClient(apart(t, s))
	ctx, cancel := context.WithTimeout(t.Context(), 8*ReadyLimit)
	var wait sync.WaitGroup
	var puts int
	var slowest, when time.Duration
	var ending atomic.Bool
	begun := time.Now()
	waits := MeasureWaits(t, s.Server)
	request := &pb.PutRequest{Key: bytesOf("neighbour"), Value: make([]byte, size)}
	wait.Go(func() {
		for !ending.Load() {
			began := time.Now()
			var err error
			waits.During(func() { err = only(kv.Put(ctx, request)) })
			if err != nil {
				t.Errorf("%s: put %d of %d bytes: %v", what, puts, size, err)
				return
			}
			if took := time.Since(began); took > slowest {
				slowest, when = took, began.Sub(begun)
			}
			puts++
		}
	})
	return func() {
		ending.Store(true)
		wait.Wait()
		cancel()
		work := waits.Take()
		t.Logf("%s: %d puts of %d bytes beside it, the slowest took %s, after %s; most work %s", what, puts, size, slowest, when, work)
		if err := waits.Judge(work); err != nil && OursIsQuorate(t) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// holding opens an HTTP/2 connection with so many calls that never end. Each piece is sent on every stream before the next one. The
// server has read all of it when this returns.
func holding(t *testing.T, s *Side, calls int, path string, pieces ...[]byte) net.Conn {
	connection, err := net.Dial("tcp", s.Server.Endpoint())
	Must(t, err)
	t.Cleanup(func() { connection.Close() })
	var wire bytes.Buffer
	wire.WriteString(http2.ClientPreface)
	framer := http2.NewFramer(&wire, nil)
	Must(t, framer.WriteSettings())
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for number := range calls {
		block.Reset()
		for _, field := range callHead(path) {
			Must(t, encoder.WriteField(field))
		}
		Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: uint32(2*number + 1), BlockFragment: block.Bytes(), EndHeaders: true}))
	}
	for _, piece := range pieces {
		for number := range calls {
			Must(t, framer.WriteData(uint32(2*number+1), false, piece))
		}
	}
	Must(t, framer.WritePing(false, [8]byte{7}))
	go wire.WriteTo(connection)
	Must(t, connection.SetReadDeadline(time.Now().Add(2*ReadyLimit)))
	reader := bufio.NewReader(connection)
	for hears, isRead := http2.NewFramer(nil, reader), false; !isRead; {
		frame, err := hears.ReadFrame()
		Must(t, err)
		ping, isPing := frame.(*http2.PingFrame)
		isRead = isPing && ping.IsAck()
	}
	Must(t, connection.SetReadDeadline(time.Time{}))
	go io.Copy(io.Discard, reader)
	return connection
}

// What a client announces and does not send takes no room from the others.
func TestWhatIsAnnouncedTakesNoRoom(t *testing.T) {
	s := NewSide(Single(t, Programs(t).Server))
	for _, announced := range []int{2_000_000, 100_000, 10_000, 1_000} {
		holding(t, s, 300, "/etcdserverpb.KV/Put", announcing(announced, "\x0a\x01k"), bytesOf("\x12"), bytesOf("\x80"))
	}
	stop := neighbour(t, s, "1,200 requests of which the rest does not come", 20_000)
	for range 200 {
		Must(t, only(s.KV.Put(timeout(t, ReadyLimit), &pb.PutRequest{Key: bytesOf("k"), Value: make([]byte, 100_000)})))
	}
	stop()
}

// However many calls go on at one connection, the others may call, and what keeps a cluster alive is done.
func TestCallsOfOneConnectionLeaveRoomForOthers(t *testing.T) {
	s := NewSide(Single(t, Programs(t).Server))
	Must(t, only(s.Lease.LeaseGrant(timeout(t, ReadyLimit), &pb.LeaseGrantRequest{ID: 7, TTL: 1000})))
	// Ranges come first, since the test itself makes some that are not given up.
	for _, calls := range [][2]string{
		{"/etcdserverpb.KV/Range", `{grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}`},
		{"/etcdserverpb.Watch/Watch", `{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}`},
	} {
		path, started := calls[0], calls[1]
		t.Run(path[strings.LastIndexByte(path, '/')+1:], func(t *testing.T) {
			stop := neighbour(t, s, "270,000 calls of "+path, 100)
			connection := holding(t, s, 270_000, path)
			begun := ""
			Eventually(t, 2*ReadyLimit, "all calls to begin", func() error {
				before := begun
				begun = samples(t, s)["grpc_server_started_total"+started]
				if begun != before {
					return Wanted("%s to stay, it was %s", begun, before)
				}
				return nil
			})
			t.Logf("%s calls have begun", begun)
			for range 50 {
				Must(t, only(s.KV.Range(timeout(t, ReadyLimit), get("k"))))
				Must(t, only(s.Lease.LeaseTimeToLive(timeout(t, ReadyLimit), &pb.LeaseTimeToLiveRequest{ID: 7})))
				Must(t, only(s.Cluster.MemberList(timeout(t, ReadyLimit), &pb.MemberListRequest{})))
			}
			connection.Close()
			Must(t, only(s.KV.Range(timeout(t, ReadyLimit), get("k"))))
			stop()
			Eventually(t, 2*ReadyLimit, "the end of the calls", func() error {
				for name, count := range samples(t, s) {
					if strings.HasPrefix(name, "grpc_server_handled_total") && strings.Contains(name, `"Canceled"`) && strings.HasSuffix(name, started[1:]) && count == begun {
						return nil
					}
				}
				return Wanted("%s that were given up", begun)
			})
			if lines := strings.Count(s.Server.LogText(), "\n"); lines > 1_000 {
				t.Errorf("%d lines of log about calls that asked for nothing", lines)
			}
		})
	}
}

// Commands that one connection sends by the ten thousand are done or refused; the others' are done.
func TestCommandsOfOneConnectionLeaveRoomForOthers(t *testing.T) {
	const callers = 40_000
	s := NewSide(Single(t, Programs(t).Server, "--warning-unary-request-duration=1h"))
	for _, size := range []int{10, 10_000} {
		stop := neighbour(t, s, fmt.Sprintf("%d puts of %d bytes at a time", callers, size), 100)
		kv := pb.NewKVClient(apart(t, s))
		ctx := timeout(t, 4*ReadyLimit)
		var done, refused atomic.Int32
		var wait sync.WaitGroup
		for range callers {
			wait.Go(func() {
				switch err := only(kv.Put(ctx, &pb.PutRequest{Key: bytesOf("k"), Value: make([]byte, size)})); status.Code(err) {
				case codes.OK:
					done.Add(1)
				case codes.ResourceExhausted:
					refused.Add(1)
				default:
					t.Errorf("a put of %d bytes: %v", size, err)
				}
			})
		}
		wait.Wait()
		stop()
		t.Logf("%d were done and %d refused", done.Load(), refused.Load())
		if done.Load() < callers/4 {
			t.Error("too few were done")
		}
	}
	if waited := samples(t, s)["quorate_flood_writes_total"]; OursIsQuorate(t) && (waited == "" || waited == "0") {
		t.Errorf("%q writes are counted as having waited", waited)
	}
}

// Pages over HTTP/1 that nobody takes wait within the same bound as all other answers.
func TestPagesThatNobodyTakes(t *testing.T) {
	// The bound for untaken answers, and what a member takes without them.
	const clients, memoryMax = 130, 1_500 << 20
	s := OursAlone(t)
	form := url.Values{"value": {strings.Repeat("v", 1_000_000)}}.Encode()
	for number := range 10 {
		code, text := ask(t, s, "PUT", fmt.Sprint("/v2/keys/large/", number), "application/x-www-form-urlencoded", form)
		if code != http.StatusCreated {
			t.Fatalf("a value is refused: %d %.200s", code, text)
		}
	}
	stop := neighbour(t, s, "pages that nobody takes", 100)
	for range clients {
		connection, err := net.Dial("tcp", s.Server.Endpoint())
		Must(t, err)
		defer connection.Close()
		Must(t, only(fmt.Fprint(connection, "GET /v2/keys/large?recursive=true HTTP/1.1\r\nHost: localhost\r\n\r\n")))
	}
	Eventually(t, 2*ReadyLimit, "the end of connections", func() error {
		if closed := strings.Count(s.Server.LogText(), "its client does not take its answers"); closed < clients/20 {
			return Wanted("a few of them, %d are closed", closed)
		}
		return nil
	})
	stop()
	if peak := s.Server.MemoryPeak(); peak > memoryMax {
		t.Errorf("memory grew to %d MiB", peak>>20)
	}
}

// overtakes makes wrong log-ins at once, then the right one, before which only a few of the wrong ones may be checked. wrong tells
// whether one was, or was refused unseen.
func overtakes(t *testing.T, what string, wrong func(ctx context.Context, number int) bool, right func()) {
	const count, before = 1_000, 30
	ctx, end := context.WithCancel(t.Context())
	var answered atomic.Int32
	var wait sync.WaitGroup
	for number := range count {
		wait.Go(func() {
			if wrong(ctx, number) {
				answered.Add(1)
			}
		})
	}
	Eventually(t, ReadyLimit, "the first refusal", func() error {
		if answered.Load() == 0 {
			return Wanted("one")
		}
		return nil
	})
	begun, began := answered.Load(), time.Now()
	right()
	passed := answered.Load() - begun
	t.Logf("%d wrong log-ins of %s: the right one took %s, and %d of them went before", count, what, time.Since(began), passed)
	if passed > before {
		t.Errorf("%s: %d wrong log-ins went before", what, passed)
	}
	end()
	wait.Wait()
}

// A right log-in waits for a few wrong ones at the most, whoever makes them and however many there are.
func TestWrongLogInsPushNobodyBack(t *testing.T) {
	s := NewSide(Single(t, Programs(t).Server, "--bcrypt-cost=10"))
	ctx := timeout(t, 8*ReadyLimit)
	for _, name := range []string{"root", "bob", "alice0", "alice1", "alice2"} {
		Must(t, only(s.Auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "right"})))
	}
	Must(t, only(s.Auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})))
	Must(t, only(s.Auth.AuthEnable(ctx, &pb.AuthEnableRequest{})))
	for number, flood := range []struct {
		what string
		name func(int) string
	}{
		{"unknown users", func(number int) string { return fmt.Sprint("nobody", number) }},
		{"another user", func(int) string { return "bob" }},
		{"the same user", func(int) string { return "alice2" }},
	} {
		auth := pb.NewAuthClient(apart(t, s))
		overtakes(t, flood.what, func(ctx context.Context, number int) bool {
			err := only(auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: flood.name(number), Password: fmt.Sprint(number)}))
			return status.Code(err) != codes.ResourceExhausted
		}, func() {
			Must(t, only(s.Auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: fmt.Sprint("alice", number), Password: "right"})))
		})
	}
}

// The same for the v2 API, which is told the password with each request.
func TestWrongPasswordsOfV2PushNobodyBack(t *testing.T) {
	s := OursAlone(t, "--bcrypt-cost=10")
	for _, name := range []string{"root", "bob"} {
		code, text := ask(t, s, "PUT", "/v2/auth/users/"+name, "application/json", fmt.Sprintf(`{"user":%q,"password":"right"}`, name))
		if code != http.StatusCreated {
			t.Fatalf("%s: %d %s", name, code, text)
		}
	}
	if code, text := ask(t, s, "PUT", "/v2/auth/enable", "", ""); code != http.StatusOK {
		t.Fatalf("auth stays off: %d %s", code, text)
	}
	get := func(ctx context.Context, name, password string) int {
		request, err := http.NewRequestWithContext(ctx, "GET", s.Server.ClientURL+"/v2/keys/", nil)
		Must(t, err)
		request.SetBasicAuth(name, password)
		reply, err := http.DefaultClient.Do(request)
		if err != nil {
			return 0
		}
		reply.Body.Close()
		return reply.StatusCode
	}
	overtakes(t, "another user", func(ctx context.Context, number int) bool {
		return get(ctx, "bob", fmt.Sprint(number)) != 0
	}, func() {
		if code := get(t.Context(), "root", "right"); code != http.StatusOK {
			t.Errorf("the right password: %d", code)
		}
	})
}

// A watch ends with its client, also when that client had more to say.
func TestAWatchEndsWithAnUnfinishedRequest(t *testing.T) {
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		watchers := func(count string) {
			Eventually(t, ReadyLimit, count+" watchers", func() error {
				if found := samples(t, s)["etcd_debugging_mvcc_watcher_total"]; found != count {
					return Wanted("%s, there are %s", count, found)
				}
				return nil
			})
		}
		var crowd []net.Conn
		for range 20 {
			connection, err := net.Dial("tcp", s.Server.Endpoint())
			Must(t, err)
			defer connection.Close()
			create := `{"create_request":{"key":"Zm9v"}}`
			fmt.Fprintf(connection, "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n", len(create), create)
			crowd = append(crowd, connection)
		}
		watchers("20")
		for _, connection := range crowd {
			connection.Close()
		}
		watchers("0")
		s.Note("watchers", "came and went")
	})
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
