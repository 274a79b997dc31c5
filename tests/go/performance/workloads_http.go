package main

// These kinds of the part workloads use HTTP instead of gRPC: the JSON gateway, its WebSockets, and the v2 API.

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"

	"github.com/gorilla/websocket"
)

var httpClient = &http.Client{Transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 16}}

// send returns the body of a successful reply. The JSON gateway ignores the content type.
func (w *workload) send(method, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(w.ctx, method, w.httpURL()+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	reply, err := httpClient.Do(request)
	if err != nil {
		return nil, err
	}
	if reply.StatusCode >= http.StatusMultipleChoices {
		reply.Body.Close()
		return nil, fmt.Errorf("%s %s: %s", method, path, reply.Status)
	}
	return reply.Body, nil
}

func (w *workload) httpURL() string { return cmp.Or(w.member.PagesURL, w.member.ClientURL) }

// exchange expects a reply with so many values.
func (w *workload) exchange(method, path, body string, values int) error {
	reply, err := w.send(method, path, body)
	if err != nil {
		return err
	}
	defer reply.Close()
	text, err := io.ReadAll(reply)
	return cmp.Or(err, expect("values", countValues(text), values))
}

func countValues(text []byte) int { return bytes.Count(text, []byte(`"value"`)) }

// asJSON takes pairs of a field and its bytes.
func asJSON(pairs ...string) string {
	fields := map[string][]byte{}
	for i := 0; i < len(pairs); i += 2 {
		fields[pairs[i]] = []byte(pairs[i+1])
	}
	text, _ := json.Marshal(fields)
	return string(text)
}

func (w *workload) jsonGateway() {
	values := randomBytes()
	w.fill(w.member, 100, smallPuts(100))
	w.reads("JSON: get a small key", 16, scaled(3000), func(i int) error {
		return w.exchange("POST", "/v3/kv/range", asJSON("key", smallKey(i%100)), 1)
	})
	w.writes("JSON: put 100 KB", 4, scaled(200), func(i int) error {
		return w.exchange("POST", "/v3/kv/put", asJSON("key", fmt.Sprint("/large/", i), "value", values.value(i, 100_000)), 0)
	})

	for _, f := range []struct {
		name                       string
		watch                      func(w *workload, request string) feed
		watchers, puts, valueBytes int
	}{
		{"JSON: event for 100 watchers" + floorMark, (*workload).watchAsJSON, 100, 80, 256},
		{"WebSocket: event for 100 watchers" + floorMark, (*workload).watchOnWebSocket, 100, 80, 256},
		{"WebSocket: event of 100 KB for 20 watchers", (*workload).watchOnWebSocket, 20, 25, 100_000},
	} {
		w.apart(func(r *run) {
			w := &workload{r, w.member, w.client}
			var seen atomic.Int64
			for range f.watchers {
				next := f.watch(w, `{"create_request":`+asJSON("key", "/watched")+"}")
				_, err := next()
				w.must(err)
				go func() {
					for message, err := next(); err == nil; message, err = next() {
						seen.Add(int64(countValues(message)))
					}
				}()
			}
			w.awaitRest(w.member)

			// Each put waits for its events, so that a slow reader does not make the member send several at once.
			puts := scaled(f.puts)
			w.reading(f.name, puts*f.watchers, func() {
				for i := range puts {
					_, err := w.client.Put(w.ctx, "/watched", values.value(i, f.valueBytes))
					w.must(err)
					w.await(func() bool { return seen.Load() >= int64((i+1)*f.watchers) })
				}
			})
		})
	}
}

// A feed returns the next message of a watch. The first one confirms the watcher.
type feed func() ([]byte, error)

func (w *workload) watchAsJSON(request string) feed {
	reply, err := w.send("POST", "/v3/watch", request)
	w.must(err)
	w.Cleanup(func() { reply.Close() })
	lines := bufio.NewReader(reply)
	return func() ([]byte, error) { return lines.ReadBytes('\n') }
}

func (w *workload) watchOnWebSocket(request string) feed {
	socket, _, err := websocket.DefaultDialer.DialContext(w.ctx, strings.Replace(w.httpURL(), "http", "ws", 1)+"/v3/watch", nil)
	w.must(err)
	w.Cleanup(func() { socket.Close() })
	w.must(socket.WriteMessage(websocket.TextMessage, []byte(request)))
	return func() ([]byte, error) {
		_, message, err := socket.ReadMessage()
		return message, err
	}
}

// v2Keys compares with etcd 3.4, because etcd 3.7 has no v2 API.
func v2Keys(r *run) {
	if r.subject == etcd {
		r.subject = oldEtcd
	}
	w, text := r.workloadOn(r.start(1, "--enable-v2").Members[0]), jsonText()
	path := func(i int) string { return fmt.Sprintf("/v2/keys/tree/%d/%d", i%100, i) }
	set := func(path string, i, size int) error {
		return w.exchange("PUT", path+"?noValueOnSuccess=true", "value="+url.QueryEscape(text.value(i, size)), 0)
	}

	keys := scaled(8000)
	w.writes("v2: set a small key", 16, keys, func(i int) error { return set(path(i), i, 256) })
	w.reads("v2: get a small key"+floorMark, 16, keys, func(i int) error { return w.exchange("GET", path(i), "", 1) })
	w.reads("v2: list "+grouped(keys)+" keys", 1, 10, func(int) error { return w.exchange("GET", "/v2/keys/tree?recursive=true", "", keys) })
	w.writes("v2: set 100 KB", 4, scaled(300), func(i int) error { return set("/v2/keys/large", i, 100_000) })
}
