package conformance

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// answers sends bytes as they are and shows what comes back: each answer's status, the headers that clients act on, its
// body, and whether the connection goes on behind it. Texts about malformed requests are each library's own;
// what is missing here, Go's takes or refuses otherwise than hyper (docs/compatibility.md).
func answers(t *testing.T, s *Side, wire string, methods ...string) string {
	connection, err := net.Dial("tcp", s.Server.Endpoint())
	Must(t, err)
	defer connection.Close()
	Must(t, connection.SetDeadline(time.Now().Add(ReadyLimit)))
	_, err = io.WriteString(connection, strings.ReplaceAll(wire, "HOST", s.Server.Endpoint()))
	Must(t, err)
	reader := bufio.NewReader(connection)
	var shown []string
	for _, method := range methods {
		reply, err := http.ReadResponse(reader, &http.Request{Method: method})
		if err != nil {
			return strings.Join(append(shown, "closed"), "; ")
		}
		text, err := io.ReadAll(reply.Body)
		Must(t, err)
		body := identities.ReplaceAllString(compact(string(text)), `"$1":"*"`)
		if reply.StatusCode == http.StatusBadRequest && !strings.HasPrefix(body, "{") {
			shown = append(shown, "malformed")
			continue
		}
		body = strings.Replace(body, "invalid byte in chunk length", "unexpected EOF", 1)
		shown = append(shown, fmt.Sprintf("%d %s [%s] %q", reply.StatusCode, reply.Header.Get("Content-Type"), reply.Header.Get("Allow"), body))
	}
	// One more, to see whether the connection lives.
	io.WriteString(connection, "GET /nosuch HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	if reply, err := http.ReadResponse(reader, nil); err != nil {
		shown = append(shown, "closed")
	} else {
		shown = append(shown, fmt.Sprint("then ", reply.StatusCode))
	}
	return strings.Join(shown, "; ")
}

// Requests as no client library writes them, but proxies, old programs and people with netcat do.
func TestHTTPAsItComes(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.AwaitVersions(t)
	const range1 = `{"key":"Zm9v"}`
	post := func(headers, body string) string {
		return "POST /v3/kv/range HTTP/1.1\r\nHost: x\r\n" + headers + "\r\n" + body
	}
	sized := fmt.Sprintf("Content-Length: %d\r\n", len(range1))
	chunked := "Transfer-Encoding: chunked\r\n"
	cases := []struct {
		name, wire string
		methods    []string
	}{
		{"expectation", post(sized+"Expect: 100-continue\r\n", range1), []string{"POST", "POST"}},
		{"another expectation", post(sized+"Expect: nonsense\r\n", range1), []string{"POST"}},
		{"chunked", post(chunked, "4\r\n{\"ke\r\na;ext=1\r\ny\":\"Zm9v\"}\r\n0\r\nTrailer: x\r\n\r\n"), []string{"POST"}},
		{"chunked with a broken size", post(chunked, "zz\r\n{}\r\n0\r\n\r\n"), []string{"POST"}},
		{"compressed chunks", post("Transfer-Encoding: gzip, chunked\r\n", "2\r\n{}\r\n0\r\n\r\n"), []string{"POST"}},
		{"two codings", post(chunked+chunked, "2\r\n{}\r\n0\r\n\r\n"), []string{"POST"}},
		{"equal lengths", post(sized+sized, range1), []string{"POST"}},
		{"different lengths", post(sized+"Content-Length: 3\r\n", range1), []string{"POST"}},
		{"a negative length", post("Content-Length: -3\r\n", range1), []string{"POST"}},
		{"no length", post("", ""), []string{"POST"}},
		{"two at once", post(sized, range1) + post(sized, range1), []string{"POST", "POST"}},
		{"line feeds alone", strings.ReplaceAll(post(sized, range1), "\r\n", "\n"), []string{"POST"}},
		{"a blank before the colon", post(sized+"X : a\r\n", range1), []string{"POST"}},
		{"a header without a name", post(sized+": a\r\n", range1), []string{"POST"}},
		{"a header without a colon", post(sized+"nonsense\r\n", range1), []string{"POST"}},
		{"a zero in a header", post(sized+"X: a\x00b\r\n", range1), []string{"POST"}},
		{"bytes beyond ASCII in a header", post(sized+"X: \xe4\xff\r\n", range1), []string{"POST"}},
		{"two hosts", post(sized+"Host: y\r\n", range1), []string{"POST"}},
		{"two content types", post(sized+"Content-Type: text/plain\r\nContent-Type: application/json\r\n", range1), []string{"POST"}},
		{"two tokens", post(sized+"Authorization: a\r\nAuthorization: b\r\n", range1), []string{"POST"}},
		{"90 headers", post(sized+strings.Repeat("X: a\r\n", 88), range1), []string{"POST"}},
		{"a long header", post(sized+"X: "+strings.Repeat("a", 60_000)+"\r\n", range1), []string{"POST"}},
		{"a body in gzip's name", post(sized+"Content-Encoding: gzip\r\n", range1), []string{"POST"}},
		{"no host", "GET /health HTTP/1.1\r\n\r\n", []string{"GET"}},
		{"an empty host", "GET /health HTTP/1.1\r\nHost:\r\n\r\n", []string{"GET"}},
		{"an odd host", "GET /health HTTP/1.1\r\nHost: a b\r\n\r\n", []string{"GET"}},
		{"HTTP/1.0", "GET /health HTTP/1.0\r\n\r\n", []string{"GET"}},
		{"HTTP/1.0 that goes on", "GET /health HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", []string{"GET"}},
		{"HTTP/1.0 with a stream", "POST /v3/lease/keepalive HTTP/1.0\r\nContent-Length: 8\r\n\r\n{\"ID\":1}", []string{"POST"}},
		{"closing", "GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", []string{"GET"}},
		{"an upgrade to HTTP/2", "GET /health HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n", []string{"GET"}},
		{"an absolute target", "GET http://HOST/health HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"an absolute target of another", "POST http://elsewhere.example/v3/kv/range HTTP/1.1\r\nHost: x\r\n" + sized + "\r\n" + range1, []string{"POST"}},
		{"an asterisk", "OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n", []string{"OPTIONS"}},
		{"a proxy's question", "CONNECT x:80 HTTP/1.1\r\nHost: x:80\r\n\r\n", []string{"CONNECT"}},
		{"a target without a slash", "GET health HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"a target with a broken escape", "GET /%zz HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"a target with a zero", "GET /%00 HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"a query that is none", "GET /health?%zz;a=b&& HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"bytes beyond ASCII in a target", "GET /\xc3\xa4 HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"a method in small letters", "get /health HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"a method of its own", "PURGE /health HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
		{"a method that is none", "G(T /health HTTP/1.1\r\nHost: x\r\n\r\n", []string{"GET"}},
	}
	for _, path := range []string{"/health", "/version", "/metrics", "/livez", "/v3/kv/range", "/nosuch", "/debug/vars"} {
		cases = append(cases, struct {
			name, wire string
			methods    []string
		}{"heads alone: " + path, "HEAD " + path + " HTTP/1.1\r\nHost: x\r\n\r\n", []string{"HEAD"}})
	}
	pair.Both(t, func(t *testing.T, s *Side) {
		for _, c := range cases {
			s.Note(c.name, answers(t, s, c.wire, c.methods...))
		}
	})
}

// Half of a request takes memory that other requests need. It is refused after a minute, over HTTP/1 and v2, too, and its
// client gets the reason.
func TestHalfRequestsEnd(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd waits for ever")
	}
	t.Parallel()
	s := Single(t, Programs(t).Server)
	var wait sync.WaitGroup
	for _, c := range []struct {
		line  string
		bytes int
	}{{"POST /v3/kv/put", 100_000}, {"PUT /v2/keys/a", 100_000}, {"POST /v3/kv/put", 4}, {"PUT /v2/keys/a", 4}} {
		line := c.line
		wait.Go(func() {
			connection, err := net.Dial("tcp", s.Endpoint())
			if err != nil {
				t.Error(err)
				return
			}
			defer connection.Close()
			fmt.Fprintf(connection, "%s HTTP/1.1\r\nHost: x\r\nContent-Length: 200000\r\n\r\n{\"key\":\"%s", line, strings.Repeat("A", c.bytes))
			connection.SetReadDeadline(time.Now().Add(60*time.Second + ReadyLimit))
			reply, err := http.ReadResponse(bufio.NewReader(connection), nil)
			if err != nil {
				t.Errorf("%s: %v", line, err)
				return
			}
			text, _ := io.ReadAll(reply.Body)
			if reply.StatusCode < 400 || !strings.Contains(string(text), "the rest of the request took too long") {
				t.Errorf("%s: %d %s", line, reply.StatusCode, text)
			}
		})
	}
	wait.Wait()
}

// headerNames are those of an answer as they stand there: scripts look for them by their letters.
func headerNames(t *testing.T, server *Server, request string) string {
	connection, err := net.Dial("tcp", strings.TrimPrefix(server.ClientURL, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()
	fmt.Fprintf(connection, "%s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", request)
	var names []string
	lines := bufio.NewScanner(connection)
	for lines.Scan() && lines.Text() != "" {
		if name, _, found := strings.Cut(lines.Text(), ":"); found {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func TestHeaderNamesAreGos(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	peer, ours := Single(t, programs.Peer), Single(t, programs.Server, "--cors=*")
	for _, request := range []string{"GET /health", "GET /version", "POST /v3/kv/range", "GET /nowhere"} {
		if expected, got := headerNames(t, peer, request), headerNames(t, ours, request); expected != got {
			t.Errorf("%s: %q, etcd has %q", request, got, expected)
		}
	}
}
