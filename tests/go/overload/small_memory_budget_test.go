package overload

import (
	"context"
	"encoding/base64"
	"errors"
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
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

// A test cannot count on making a cgroup. So the flag sets the budget that a limit of smallMemory leads to.
const (
	smallMemory = 256 << 20
	smallBudget = "--quorate-client-memory-bytes=67108864"
)

// saying opens a connection that sends the text and reads nothing.
func saying(t *testing.T, s *Server, text string) net.Conn {
	connection, err := net.Dial("tcp", s.Endpoint())
	Must(t, err)
	go io.WriteString(connection, text)
	return connection
}

func post(path string, length int, body string) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", path, length, body)
}

// overWebSocket returns a handshake and one short message. The mask is zero.
func overWebSocket(path, text string) string {
	return "GET " + path + " HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n" +
		"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n" + string([]byte{0x81, 0x80 | byte(len(text)), 0, 0, 0, 0}) + text
}

// lister returns a function that reads all long keys on a connection of its own.
func lister(t *testing.T, s *Side, options ...grpc.DialOption) func() error {
	kv := pb.NewKVClient(apart(t, s, options...))
	return func() error {
		return only(kv.Range(timeout(t, ReadyLimit), longKeys(), grpc.MaxCallRecvMsgSize(1<<30)))
	}
}

// listing reads all long keys again and again, until the returned function is called. The server holds such an answer whole, so this
// connection holds more than each stalled one.
func listing(t *testing.T, s *Side, options ...grpc.DialOption) (stop func()) {
	var wait sync.WaitGroup
	var ending atomic.Bool
	list := lister(t, s, options...)
	Must(t, list())
	wait.Go(func() {
		for isLast := false; !isLast; {
			isLast = ending.Load()
			if err := list(); err != nil {
				t.Errorf("a client that reads: %v", err)
				return
			}
		}
	})
	return func() {
		ending.Store(true)
		wait.Wait()
	}
}

// hiccuping is the connection of a client that is descheduled, or collects its garbage, in the middle of each long answer.
type hiccuping struct {
	net.Conn
	read int
}

func (h *hiccuping) Read(buffer []byte) (int, error) {
	if h.read > 3<<20 {
		h.read = 0
		<-time.After(250 * time.Millisecond)
	}
	count, err := h.Conn.Read(buffer)
	h.read += count
	return count, err
}

var withHiccups = grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	return &hiccuping{Conn: connection}, err
})

// Stalled connections of each kind want several times the memory of the process. They are closed, and a client that reads is served.
func TestStalledConnectionsWithLittleMemory(t *testing.T) {
	const read, watch = `{"key":"bGFyZ2U="}`, `{"create_request":{"key":"bGFyZ2U=","start_revision":1}}`
	call := func(calls int, path, request string) func(*testing.T, *Server) net.Conn {
		return func(t *testing.T, s *Server) net.Conn { return asking(t, s, calls, path, message(request)) }
	}
	say := func(text string) func(*testing.T, *Server) net.Conn {
		return func(t *testing.T, s *Server) net.Conn { return saying(t, s, text) }
	}
	ranges := call(2, "/etcdserverpb.KV/Range", "\x0a\x05large")

	for what, stall := range map[string]func(*testing.T, *Server) net.Conn{
		"ranges":           ranges,
		"ranges at proxy":  ranges,
		"watches":          call(2, "/etcdserverpb.Watch/Watch", "\x0a\x09\x0a\x05large\x18\x01"),
		"JSON":             say(post("/v3/kv/range", len(read), read)),
		"WebSocket":        say(overWebSocket("/v3/watch", watch)),
		"pages of v2":      say("GET /v2/keys/large HTTP/1.1\r\nHost: localhost\r\n\r\n"),
		"half of requests": say(post("/v3/kv/put", 2_000_000, `{"value":"`+strings.Repeat("A", 1_000_000))),
	} {
		crowd := 200
		if what == "WebSocket" {
			// Watchers of one key share its event, so each connection holds only a piece of its message.
			crowd = 1000
		}

		t.Run(what+" at once", func(t *testing.T) {
			s := withLargeAnswers(t, strings.HasSuffix(what, "proxy"))
			for range crowd {
				defer stall(t, s.Server).Close()
			}
			if what == "half of requests" {
				displaceRequests(t, s)
			}
			awaitClosing(t, s.Server)
			Eventually(t, ReadyLimit, "a list after the flood", lister(t, s))
			checkSmall(t, s.Server)
		})

		besideAReader := func(t *testing.T, gap time.Duration, options ...grpc.DialOption) {
			s := withLargeAnswers(t, strings.HasSuffix(what, "proxy"))
			stop := sync.OnceFunc(listing(t, s, options...))
			defer stop()

			pace := time.NewTicker(gap)
			defer pace.Stop()
			for range crowd {
				<-pace.C
				defer stall(t, s.Server).Close()
			}
			awaitClosing(t, s.Server)
			stop()
			checkSmall(t, s.Server)
		}
		gradually := 2 * time.Second / time.Duration(crowd)
		t.Run(what+" beside a reader", func(t *testing.T) { besideAReader(t, gradually) })

		// A new watcher needs a quarter of the budget to be free, so watches make the member close connections soonest.
		if what == "watches" {
			t.Run(what+" at once beside a reader", func(t *testing.T) { besideAReader(t, time.Nanosecond) })
			t.Run(what+" beside a reader that pauses", func(t *testing.T) { besideAReader(t, gradually, withHiccups) })
		}
	}
}

// withLargeAnswers starts a member with a small budget, a large value in both APIs, and long keys. It returns the member, or its proxy.
func withLargeAnswers(t *testing.T, hasProxy bool) *Side {
	s := OursAlone(t, smallBudget)
	large := strings.Repeat("v", 1_400_000)
	Must(t, only(s.KV.Put(timeout(t, ReadyLimit), put("large", large))))
	form := url.Values{"value": {large}}.Encode()
	if code, text := ask(t, s, "PUT", "/v2/keys/large", "application/x-www-form-urlencoded", form); code != http.StatusCreated {
		t.Fatalf("a value is refused: %d %.200s", code, text)
	}
	for number := range 100 {
		Must(t, only(s.KV.Put(timeout(t, ReadyLimit), put(fmt.Sprint("long/", number, large[:80_000]), ""))))
	}

	if hasProxy {
		return NewSide(s.Server.StartProxy(smallBudget))
	}
	return s
}

// displaceRequests waits until incomplete requests fill the budget, and then lists keys until one of them is closed to make room. Equal
// requests that arrive together do not displace each other: the member refuses those that do not fit, and keeps the rest.
func displaceRequests(t *testing.T, s *Side) {
	Eventually(t, ReadyLimit, "requests that fill the budget", func() error {
		held, err := strconv.ParseFloat(samples(t, s)[`quorate_client_memory_bytes{kind="requests"}`], 64)
		if Must(t, err); held < 48<<20 {
			return Wanted("48 MiB, they hold %.0f bytes", held)
		}
		return nil
	})

	list := lister(t, s)
	Eventually(t, ReadyLimit, "a list in place of a request", func() error {
		return errors.Join(list(), logged(s.Server, "closed a connection: requests that it began and did not finish"))
	})
}

func awaitClosing(t *testing.T, s *Server) {
	Eventually(t, ReadyLimit, "the end of a connection", func() error { return logged(s, "closed a connection") })
}

func logged(s *Server, text string) error {
	if !strings.Contains(s.LogText(), text) {
		return Wanted("%q in the log", text)
	}
	return nil
}

func checkSmall(t *testing.T, s *Server) {
	peak := s.MemoryPeak()
	t.Logf("%d closed; memory at most %d MiB", strings.Count(s.LogText(), "closed a connection"), peak>>20)
	if peak > smallMemory {
		t.Errorf("memory grew to %d MiB", peak>>20)
	}
}

// The smallest budget has room for the largest request, and for an answer that is larger than the budget.
func TestTheLargestCallsFitTheSmallestBudget(t *testing.T) {
	const keys, keyBytes = 30, 1_570_000
	s := OursAlone(t, "--quorate-client-memory-bytes=1")
	if log := s.Server.LogText(); !strings.Contains(log, `"budget-bytes":33554432,"source":"the minimum for the largest request"`) {
		t.Errorf("the log does not name the budget: %s", log)
	}

	long := strings.Repeat("k", keyBytes)
	body := fmt.Sprintf(`{"key":"aw==","value":%q}`, base64.StdEncoding.EncodeToString(bytesOf(long)))
	if code, text := ask(t, s, "POST", "/v3/kv/put", "application/json", body); code != http.StatusOK {
		t.Errorf("a put in JSON: %d %.200s", code, text)
	}

	proxy := NewSide(s.Server.StartProxy("--quorate-client-memory-bytes=1", "--experimental-serializable-ordering"))
	for _, side := range []*Side{s, proxy} {
		for number := range keys {
			Must(t, only(side.KV.Put(timeout(t, ReadyLimit), put(fmt.Sprint("long/", number, long), ""))))
		}
		request := &pb.RangeRequest{Key: bytesOf("long/"), RangeEnd: bytesOf("long0"), KeysOnly: true}
		reply, err := side.KV.Range(timeout(t, ReadyLimit), request, grpc.MaxCallRecvMsgSize(1<<30))
		if Must(t, err); len(reply.Kvs) != keys {
			t.Errorf("%d keys", len(reply.Kvs))
		}
	}
}
