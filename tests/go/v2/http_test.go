package v2

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/tests/harness"
)

// TestBodiesThatNobodyWants sends more than fits into one read with requests that are refused by their heads: each is
// answered, and the connection stays.
func TestBodiesThatNobodyWants(t *testing.T) {
	t.Parallel()
	for _, server := range pair(t) {
		connection, err := net.Dial("tcp", strings.TrimPrefix(server.ClientURL, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer connection.Close()
		connection.SetDeadline(time.Now().Add(harness.CallLimit))
		answers, body := bufio.NewReader(connection), bytes.Repeat([]byte("x"), 200<<10)
		for _, asked := range []struct {
			line   string
			status int
		}{
			{"POST /v2/machines", 405}, {"PUT /v2/keys//a", 301}, {"POST /v2/none", 404}, {"PUT /version", 405}, {"POST /none", 404},
			{"GET /v2/keys", 200},
		} {
			head := fmt.Sprintf("%s HTTP/1.1\r\nHost: m0\r\nContent-Length: %d\r\n\r\n", asked.line, len(body))
			if _, err := connection.Write(append([]byte(head), body...)); err != nil {
				t.Fatalf("%s %s: %v", server.Name, asked.line, err)
			}
			answer, err := http.ReadResponse(answers, nil)
			if err != nil {
				t.Fatalf("%s %s: %v", server.Name, asked.line, err)
			}
			io.Copy(io.Discard, answer.Body)
			if answer.StatusCode != asked.status {
				t.Errorf("%s %s: wanted %d, got %s", server.Name, asked.line, asked.status, answer.Status)
			}
		}
	}
}

// TestAWaitBreaksOffWithItsServer stops servers while clients wait. The answer must break off: libraries take an orderly end
// for an answer without an event, and ask another member only after a break.
func TestAWaitBreaksOffWithItsServer(t *testing.T) {
	t.Parallel()
	for _, server := range pair(t) {
		var waiting []waiter
		for _, query := range []string{"wait=true", "wait=true&stream=true&recursive=true", "wait=true&waitIndex=1000000"} {
			waiting = append(waiting, wait(t, server, "/v2/keys/a?"+query))
		}
		server.Signal(syscall.SIGTERM)
		for _, client := range waiting {
			if text, err := io.ReadAll(client.response.Body); err == nil || len(text) > 0 {
				t.Errorf("%s: %q, %v", server.Name, text, err)
			}
		}
		server.AwaitExit(harness.ReadyLimit)
	}
}

// A library for URLs drops what follows a number sign. In the path of a v2 request the sign belongs to the key: without it the
// request would change another key.
func TestAPathKeepsItsNumberSign(t *testing.T) {
	t.Parallel()
	var told [2]string
	for number, server := range pair(t) {
		ask(server, request{method: "PUT", path: "/v2/keys/a", form: "value=good"})
		connection, err := net.Dial("tcp", server.Endpoint())
		if err != nil {
			t.Fatal(err)
		}
		defer connection.Close()
		connection.SetDeadline(time.Now().Add(harness.CallLimit))
		form := "Host: m0\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: 9\r\n\r\nvalue=bad"
		fmt.Fprintf(connection, "PUT /v2/keys/a#b HTTP/1.1\r\n%s", form)
		answer, err := http.ReadResponse(bufio.NewReader(connection), nil)
		if err != nil {
			t.Fatal(err)
		}
		io.Copy(io.Discard, answer.Body)
		told[number] = answer.Status + "\n" + ask(server, request{method: "GET", path: "/v2/keys/?sorted=true"})
	}
	if told[0] != told[1] || !strings.Contains(told[1], `"value":"good"`) {
		t.Errorf("etcd: %s\nwe: %s", told[0], told[1])
	}
}
