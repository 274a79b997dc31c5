// Command web_client calls a member with net/http and a WebSocket library, for tests/python/test_web_clients.py.
package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"

	gorilla "github.com/gorilla/websocket"
	"golang.org/x/net/websocket"
)

const put = `{"key":"aw=="}`

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	authority := os.Getenv("AUTHORITY")
	_, port, _ := strings.Cut(authority, ":")
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", net.JoinHostPort(os.Getenv("HOST"), port))
	}

	client := http.Client{Transport: &http.Transport{DialContext: dial}}
	for _, reply := range []*http.Response{
		must(client.Post("http://"+authority+"/v3/kv/put", "application/json", strings.NewReader(put))),
		must(client.Get("http://" + authority + "/v2/keys/")),
	} {
		fmt.Printf("%s\n", must(io.ReadAll(reply.Body)))
	}

	url, answer := "ws://"+authority+"/v3/kv/put", []byte(nil)
	if os.Args[1] == "gorilla" {
		socket, _, err := (&gorilla.Dialer{NetDialContext: dial}).Dial(url, nil)
		must(0, must(socket, err).WriteMessage(gorilla.TextMessage, []byte(put)))
		_, answer, err = socket.ReadMessage()
		must(0, err)
	} else {
		// This library cannot go without an origin.
		config := must(websocket.NewConfig(url, "http://localhost/"))
		socket := must(websocket.NewClient(config, must(dial(context.Background(), "", ""))))
		must(socket.Write([]byte(put)))
		must(0, websocket.Message.Receive(socket, &answer))
	}
	fmt.Printf("%s\n", answer)
}
