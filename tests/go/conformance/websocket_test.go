package conformance

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// socket opens a WebSocket under a path of the gateway.
func socket(t *testing.T, s *Side, path string, header ...string) *websocket.Conn {
	headers := http.Header{}
	for _, pair := range header {
		name, value, _ := strings.Cut(pair, "=")
		headers.Add(name, value)
	}
	dialer := websocket.Dialer{HandshakeTimeout: CallLimit}
	if s.Server.TLS != nil {
		dialer.TLSClientConfig = s.Server.TLS.Clone()
		dialer.TLSClientConfig.NextProtos = []string{"http/1.1"}
	}
	connection, reply, err := dialer.Dial("ws"+strings.TrimPrefix(s.Server.ClientURL, "http")+path, headers)
	Must(t, err)
	t.Cleanup(func() { connection.Close() })
	Must(t, connection.SetReadDeadline(time.Now().Add(CallLimit)))
	delete(reply.Header, "Sec-Websocket-Accept")
	s.Note("the head of "+path, fmt.Sprint(reply.StatusCode, reply.Header))
	return connection
}

// utter sends texts, each a message.
func utter(t *testing.T, connection *websocket.Conn, messages ...string) {
	for _, message := range messages {
		Must(t, connection.WriteMessage(websocket.TextMessage, []byte(message)))
	}
}

// next is the next message, or how the connection ended. A server that closes without a farewell is seen as an end (1006 by
// RFC 6455, 7.1.5), or as a reset when it had not read all that the client sent: the same ending, decided by timing.
func next(connection *websocket.Conn) string {
	kind, text, err := connection.ReadMessage()
	var closed *websocket.CloseError
	switch {
	case errors.As(err, &closed):
		return fmt.Sprint("closed: ", closed.Code)
	case errors.Is(err, syscall.ECONNRESET):
		return fmt.Sprint("closed: ", websocket.CloseAbnormalClosure)
	case err != nil:
		return err.Error()
	}
	return fmt.Sprint(kind, " ", identities.ReplaceAllString(compact(string(text)), `"$1":"*"`))
}

// Streams of the gateway over WebSocket, for clients in browsers: each line is a message, and requests may follow one
// another.
func TestGatewayOverWebSocket(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--cors=*")
	pair.Each(t, []Script{
		{"watch", func(t *testing.T, s *Side) {
			c := socket(t, s, "/v3/watch", "Origin=http://elsewhere")
			utter(t, c, `{"create_request":{"key":"YQ=="}}`)
			s.Note("created", next(c))
			Do(s, s.KV.Put, put("a", "1"))
			s.Note("put", next(c))
			utter(t, c, `{"create_request":{"key":"Yg==","watch_id":7}}`)
			s.Note("another", next(c))
			// A line of two megabytes.
			Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("b"), Value: bytes.Repeat([]byte("<"), 1_500_000)})
			s.Note("a long line", next(c))
			utter(t, c, `{"cancel_request":{"watch_id":7}}`)
			s.Note("cancelled", next(c))
			Must(t, c.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseNormalClosure, "")))
			s.Note("a farewell is returned", next(c))
			Eventually(t, ReadyLimit, "the end of the watch", func() error {
				if found := samples(t, s)["etcd_debugging_mvcc_watch_stream_total"]; found != "0" {
					return Wanted("%s streams", found)
				}
				return nil
			})
		}},
		{"a client that vanishes", func(t *testing.T, s *Side) {
			c := socket(t, s, "/v3/watch")
			utter(t, c, `{"create_request":{"key":"YQ=="}}`)
			s.Note("created", next(c))
			c.Close()
			Eventually(t, ReadyLimit, "the end of the watch", func() error {
				if found := samples(t, s)["etcd_debugging_mvcc_watch_stream_total"]; found != "0" {
					return Wanted("%s streams", found)
				}
				return nil
			})
		}},
		{"keep-alives", func(t *testing.T, s *Side) {
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 5, TTL: 100})
			c := socket(t, s, "/v3beta/lease/keepalive")
			for range 3 {
				utter(t, c, `{"ID":5}`)
				s.Note("one", next(c))
			}
			utter(t, c, `{"ID":5}{"ID":"6"}`, ``, `{"ID"`, `:7}`)
			for range 3 {
				s.Note("in one message, and in two", next(c))
			}
			Must(t, c.WriteMessage(websocket.BinaryMessage, []byte(`{"ID":5}`)))
			s.Note("binary", next(c))
			Must(t, c.WriteControl(websocket.PingMessage, []byte("x"), time.Now().Add(CallLimit)))
			pong := ""
			c.SetPongHandler(func(text string) error { pong = text; return nil })
			utter(t, c, `{"ID":5}`)
			s.Note("behind a ping", next(c)+pong)
			utter(t, c, `nonsense`)
			s.Note("nonsense", next(c))
		}},
		{"a method in the query", func(t *testing.T, s *Side) {
			c := socket(t, s, "/v3/lease/keepalive?method=GET")
			utter(t, c, `{"ID":8}`)
			s.Note("it counts for nothing", next(c))
		}},
		{"refusals", func(t *testing.T, s *Side) {
			for _, asked := range [][2]string{
				{"/v3/nosuch", `{}`}, {"/v3/watch/", `{}`}, {"/v3/kv/range", `nonsense`}, {"/v3/kv/put", `{"key":1}`}, {"/v3/lease/keepalive", `[]`},
			} {
				c := socket(t, s, asked[0])
				c.WriteMessage(websocket.TextMessage, []byte(asked[1]))
				s.Note(asked[0]+" "+asked[1], next(c)+", "+next(c))
			}
		}},
		{"handshakes", func(t *testing.T, s *Side) {
			const headers = "Host: x\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n"
			const key = "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
			const version = "Sec-WebSocket-Version: 13\r\n"
			for _, head := range []string{
				"GET /v3/watch HTTP/1.1\r\n" + headers, "GET /v3/watch HTTP/1.1\r\n" + headers + key, "GET /v3/watch HTTP/1.1\r\n" + headers + version,
				"GET /v3/watch HTTP/1.1\r\n" + headers + version + "Sec-WebSocket-Key: AAAA\r\n", "POST /v3/watch HTTP/1.1\r\nContent-Length: 0\r\n" + headers + key + version,
				"GET /v3/watch HTTP/1.1\r\n" + headers + key + "Sec-WebSocket-Version: 8\r\n", "GET /health HTTP/1.1\r\n" + headers + key + version,
				"GET /v3/watch HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\n" + key + version, "GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n" + key + version,
			} {
				s.Note(head, answers(t, s, head+"\r\n", strings.Fields(head)[0]))
			}
		}},
	})
}

// A browser can set no headers: the token comes as a subprotocol, or in a cookie. Over TLS, as well.
func TestTokensOverWebSocket(t *testing.T) {
	t.Parallel()
	pair := NewPairOf(t, func(s *Server) { s.Secure(trustingAnybody(), "--auto-tls", "--bcrypt-cost=4") })
	pair.Both(t, func(t *testing.T, s *Side) {
		for _, asked := range [][2]string{
			{"/v3/auth/user/add", `{"name":"root","password":"p"}`}, {"/v3/auth/user/grant", `{"user":"root","role":"root"}`}, {"/v3/auth/enable", `{}`},
		} {
			postTLS(t, s, asked[0], asked[1])
		}
		var reply struct{ Token string }
		Must(t, json.Unmarshal([]byte(postTLS(t, s, "/v3/auth/authenticate", `{"name":"root","password":"p"}`)), &reply))
		for _, header := range []string{
			"", "Sec-WebSocket-Protocol=Bearer, TOKEN", "Sec-WebSocket-Protocol=Bearer,TOKEN", "Sec-WebSocket-Protocol=json", "Sec-WebSocket-Protocol=Bearer, nonsense",
			"Cookie=a=b; token=TOKEN", "Cookie=token=\"TOKEN\"", "Cookie=token=nonsense", "Authorization=TOKEN",
		} {
			var headers []string
			if header != "" {
				headers = append(headers, strings.ReplaceAll(header, "TOKEN", reply.Token))
			}
			c := socket(t, s, "/v3/watch", headers...)
			utter(t, c, `{"create_request":{"key":"YQ=="}}`)
			s.Note("with "+header, next(c))
			c.Close()
		}
	})
}

func postTLS(t *testing.T, s *Side, path, body string) string {
	reply, err := s.Server.HTTP().Post(s.Server.ClientURL+path, "application/json", strings.NewReader(body))
	Must(t, err)
	defer reply.Body.Close()
	var text bytes.Buffer
	_, err = text.ReadFrom(reply.Body)
	Must(t, err)
	return text.String()
}

// Pages of origins that are not listed get none. What etcd leaves unanswered until the client goes is answered at once, a
// message beyond the bound ends the connection and says why, and a server that stops ends all of them.
func TestWebSocketsBeyondEtcds(t *testing.T) {
	t.Parallel()
	s := OursAlone(t, "--cors=http://good.example:80")
	for origin, wanted := range map[string]string{"http://good.example:80": "HTTP/1.1 101 ", "http://evil.example:80": "HTTP/1.1 403 "} {
		connection, err := net.Dial("tcp", s.Server.Endpoint())
		Must(t, err)
		defer connection.Close()
		fmt.Fprintf(connection, "GET /v3/watch HTTP/1.1\r\nHost: x\r\nOrigin: %s\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"User-Agent: Mozilla/5.0 Gecko/20100101\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n", origin)
		status := make([]byte, len(wanted))
		Must(t, only(io.ReadFull(connection, status)))
		if string(status) != wanted {
			t.Errorf("%s: %s", origin, status)
		}
	}
	for _, asked := range [][3]string{
		{"/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`, `"revision":"2"`}, {"/v3/kv/range", `{"key":"YQ=="}`, `"count":"1"`},
		{"/v3/maintenance/snapshot", `{}`, `{"result":{`},
	} {
		c := socket(t, s, asked[0])
		utter(t, c, asked[1])
		if text := next(c); !strings.Contains(text, asked[2]) {
			t.Errorf("%s: %s", asked[0], text)
		}
	}
	// The longer one is still on its way when it is refused.
	for _, length := range []int{70_000, 8_000_000} {
		c := socket(t, s, "/v3/watch")
		utter(t, c, `{"create_request":{"key":"`+base64.StdEncoding.EncodeToString(make([]byte, length))+`"}}`)
		if text := next(c); text != "closed: 1009" {
			t.Errorf("a message beyond the bound: %s", text)
		}
	}
	c := socket(t, s, "/v3/watch")
	utter(t, c, `{"create_request":{"key":"YQ=="}}`)
	next(c)
	s.Server.CloseConn()
	s.Server.Signal(syscall.SIGTERM)
	for text := next(c); !strings.HasPrefix(text, "closed: "); text = next(c) {
		if !strings.Contains(text, "server stopped") {
			t.Errorf("at the end: %s", text)
			break
		}
	}
	if code := s.Server.AwaitExit(ReadyLimit); code != 0 {
		t.Errorf("the server ended with %d", code)
	}
}
