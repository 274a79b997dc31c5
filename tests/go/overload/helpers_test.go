// Package overload sends a member more than it can serve. Its queues must keep their bounds, and other clients must be served.
package overload

import (
	"context"
	"encoding/binary"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2/hpack"

	. "quorate/tests/harness"
)

func bytesOf(text string) []byte { return []byte(text) }

func get(key string) *pb.RangeRequest { return &pb.RangeRequest{Key: bytesOf(key)} }

func put(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: bytesOf(key), Value: bytesOf(value)}
}

func watchKey(key string) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: bytesOf(key)} }

// only returns a call's error without its reply.
func only[Reply any](_ Reply, err error) error { return err }

// timeout returns a context that ends after the limit, or with the test.
func timeout(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

// callHead returns the headers with which a gRPC client begins a call.
func callHead(path string) []hpack.HeaderField {
	return []hpack.HeaderField{
		{Name: ":method", Value: "POST"}, {Name: ":scheme", Value: "http"}, {Name: ":path", Value: path}, {Name: ":authority", Value: "x"},
		{Name: "content-type", Value: "application/grpc"}, {Name: "te", Value: "trailers"},
	}
}

// announcing returns the beginning of a gRPC message of this length.
func announcing(length int, content string) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(length)), content...)
}

func message(content string) []byte { return announcing(len(content), content) }

func overHTTP2() *http.Client {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	return &http.Client{Transport: &http.Transport{Protocols: &protocols}}
}

// ask makes a request over HTTP/1, and returns the answer's code and text.
func ask(t *testing.T, s *Side, method, path, contentType, body string) (int, string) {
	ctx, cancel := s.Context()
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, s.Server.ClientURL+path, strings.NewReader(body))
	Must(t, err)
	request.Header.Set("Content-Type", contentType)

	reply, err := http.DefaultClient.Do(request)
	Must(t, err)
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	Must(t, err)
	return reply.StatusCode, string(text)
}

func samples(t *testing.T, s *Side) map[string]string {
	code, text := ask(t, s, "GET", "/metrics", "", "")
	if code != http.StatusOK {
		t.Errorf("/metrics gives %d", code)
	}
	return Samples(text)
}
