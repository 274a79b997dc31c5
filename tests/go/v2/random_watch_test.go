package v2

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate/tests/harness"
)

// waiter is a client that waits on a connection of its own.
type waiter struct {
	connection net.Conn
	response   *http.Response
}

func wait(t *testing.T, server *harness.Server, query string) waiter {
	connection, err := net.Dial("tcp", server.Endpoint())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { connection.Close() })
	fmt.Fprintf(connection, "GET %s HTTP/1.1\r\nHost: test\r\n\r\n", query)
	connection.SetReadDeadline(time.Now().Add(harness.ReadyLimit))
	response, err := http.ReadResponse(bufio.NewReader(connection), nil)
	if err != nil {
		t.Fatal(err)
	}
	return waiter{connection, response}
}

// heard are the events up to the last change of what is watched, or to the answer's end.
func (w waiter) heard(t *testing.T) string {
	reader := bufio.NewReader(w.response.Body)
	told, before := "from "+w.response.Header.Get("X-Etcd-Index")+"\n", ""
	for !strings.Contains(before, `"value":"end"`) {
		line, err := reader.ReadString('\n')
		if err == io.EOF {
			return told + "end of answer"
		}
		if err != nil {
			t.Fatal(err)
		}
		// etcd tells a stream twice of a deletion of its own node.
		if line != before {
			told += ttl.ReplaceAllString(expiration.ReplaceAllString(line, ""), "")
		}
		before = line
	}
	return told
}

// TestRandomWatches lets many wait, once or for ever, for a key or all below it, from now, from the past or the future on,
// while keys change: each hears the same from both servers.
func TestRandomWatches(t *testing.T) {
	t.Parallel()
	random := drawn(t)
	servers := pair(t)
	key := func() string {
		path := "/v2/keys"
		for range 1 + random.Intn(3) {
			path += "/" + []string{"a", "b", "_c"}[random.Intn(3)]
		}
		return path
	}
	index := regexp.MustCompile(`X-Etcd-Index: (\d+)`)
	for range 3 {
		current, _ := strconv.Atoi(index.FindStringSubmatch(ask(servers[0], request{method: "GET", path: "/v2/keys"}))[1])
		var keys, queries []string
		for i := range 40 {
			keys = append(keys, key())
			query := keys[i] + "?wait=true"
			if random.Intn(2) == 0 {
				query += "&recursive=true"
			}
			switch past := random.Intn(40); {
			case random.Intn(5) == 0:
				query += fmt.Sprintf("&waitIndex=%d", current+random.Intn(20))
			case random.Intn(2) == 0:
				query += "&stream=true"
			case past < current:
				query += fmt.Sprintf("&waitIndex=%d", current-past)
			}
			queries = append(queries, query)
		}
		var waiters [2][]waiter
		for i, server := range servers {
			for _, query := range queries {
				waiters[i] = append(waiters[i], wait(t, server, query))
			}
		}
		for range 40 {
			r := request{method: "DELETE", path: key() + "?recursive=true"}
			if change := randomRequest(random); change.form != "" {
				r = request{method: change.method, path: key(), form: change.form}
			}
			check(t, servers, r)
		}
		// The last change of each key that somebody watches.
		for _, key := range keys {
			first := strings.Join(strings.Split(key, "/")[:4], "/")
			check(t, servers, request{method: "DELETE", path: first + "?recursive=true"})
			check(t, servers, request{method: "PUT", path: key, form: "value=end"})
		}
		for i, query := range queries {
			if want, got := waiters[0][i].heard(t), waiters[1][i].heard(t); want != got {
				t.Errorf("%s\netcd tells\n%s\nwe tell\n%s", query, want, got)
			}
		}
	}
}
