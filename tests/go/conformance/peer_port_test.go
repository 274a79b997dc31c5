package conformance

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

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
	peer, ours := Single(t, programs.Peer), Single(t, programs.Server)
	for _, request := range []string{"GET /health", "GET /version", "POST /v3/kv/range", "GET /nowhere"} {
		if expected, got := headerNames(t, peer, request), headerNames(t, ours, request); expected != got {
			t.Errorf("%s: %q, etcd has %q", request, got, expected)
		}
	}
}

// A client that hangs up while it waits for a lock must not get the lock, however soon that is free: it would hold the lock
// until its lease ends. Over HTTP/1 a client that closes its sending side may still want an answer, but waiting for a lock ends
// at once.
func TestALockIsNotForThoseWhoHungUp(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		server := Single(t, binary)
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		post := func(ctx context.Context, path, body string) (string, error) {
			request, err := http.NewRequestWithContext(ctx, "POST", server.ClientURL+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			answer, err := http.DefaultClient.Do(request)
			if err != nil {
				return "", err
			}
			defer answer.Body.Close()
			content, err := io.ReadAll(answer.Body)
			return string(content), err
		}
		must := func(path, body string) string {
			t.Helper()
			answer, err := post(ctx, path, body)
			if err != nil {
				t.Fatalf("%s %s: %v", path, body, err)
			}
			return answer
		}
		for _, lease := range []string{"16", "17", "18"} {
			must("/v3/lease/grant", `{"TTL":"1000","ID":"`+lease+`"}`)
		}
		must("/v3/lock/lock", `{"name":"bA==","lease":17}`)
		waiting, hangUp := context.WithCancel(ctx)
		left := make(chan struct{})
		go func() {
			post(waiting, "/v3/lock/lock", `{"name":"bA==","lease":16}`)
			close(left)
		}()
		client := Client(t, server)
		Eventually(t, ReadyLimit, "the one that waits", func() error {
			if reply, err := client.Get(ctx, "l/10"); err != nil || len(reply.Kvs) == 0 {
				return Wanted("its key")
			}
			return nil
		})
		hangUp()
		<-left
		began := time.Now()
		Eventually(t, ReadyLimit, "its end", func() error {
			if reply, err := client.Get(ctx, "l/10"); err != nil || len(reply.Kvs) > 0 {
				return Wanted("no key")
			}
			return nil
		})
		t.Logf("%s: gone after %v", binary, time.Since(began))
		must("/v3/lock/unlock", `{"key":"bC8xMQ=="}`)
		if answer := must("/v3/lock/lock", `{"name":"bA==","lease":18}`); !strings.Contains(answer, `"key":"bC8xMg=="`) {
			t.Errorf("%s: %s", binary, answer)
		}
	}
}

// What others than members ask of the port for members.
func TestThePeerPortAnswersOthers(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	peer, ours := Single(t, programs.Peer), Single(t, programs.Server)
	for _, question := range []string{
		"POST /raft", "GET /raft", "GET /downgrade/enabled", "GET /nowhere",
		"GET /members/hashkv {}", `GET /members/hashkv {"revision":1}`, `GET /members/hashkv {"revision":9}`,
		"GET /members/hashkv", `GET /members/hashkv {"revision":"1"}`, "POST /members/hashkv {}",
		"GET /members/promote/1", "POST /members/promote/x", "POST /members/promote/1", "POST /members/promote/SELF",
	} {
		method, rest, _ := strings.Cut(question, " ")
		path, body, _ := strings.Cut(rest, " ")
		ask := func(server *Server) string {
			members, err := Client(t, server).MemberList(t.Context())
			Must(t, err)
			path := strings.Replace(path, "SELF", fmt.Sprint(members.Members[0].ID), 1)
			request, err := http.NewRequest(method, server.PeerURL+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			answer, err := http.DefaultClient.Do(request)
			if err != nil {
				return err.Error()
			}
			defer answer.Body.Close()
			content, err := io.ReadAll(answer.Body)
			return fmt.Sprintf("%s %q allow %q %v", answer.Status, content, answer.Header["Allow"], err)
		}
		if expected, got := ask(peer), ask(ours); expected != got {
			t.Errorf("%s: %s, etcd: %s", question, got, expected)
		}
	}
}
