package conformance

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"sort"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	. "quorate/tests/harness"
)

// call is one HTTP/2 stream of somebody who does not use a gRPC library.
type call struct {
	name   string
	path   string
	more   []string // further fields, or others in place of the usual ones; "-name" leaves one out
	frames [][]byte // content of DATA frames
	open   bool     // the last frame does not end the stream
}

// message is a gRPC message of the given flag and bytes, with the length that they have or one that is claimed.
func message(flag byte, content string, claimed ...int) []byte {
	length := len(content)
	if len(claimed) > 0 {
		length = claimed[0]
	}
	framed := binary.BigEndian.AppendUint32([]byte{flag}, uint32(length))
	return append(framed, content...)
}

// fields are the head of a call as gRPC's clients write it, changed by the call's own.
func (c call) fields() []hpack.HeaderField {
	fields := []hpack.HeaderField{
		{Name: ":method", Value: "POST"}, {Name: ":scheme", Value: "http"}, {Name: ":path", Value: c.path}, {Name: ":authority", Value: "x"},
		{Name: "content-type", Value: "application/grpc"}, {Name: "te", Value: "trailers"},
	}
	for i := 0; i < len(c.more); i += 2 {
		name, value := c.more[i], c.more[i+1]
		left, isLeft := strings.CutPrefix(name, "-")
		found := false
		for at := range fields {
			if fields[at].Name == name || isLeft && fields[at].Name == left {
				if found = true; isLeft {
					fields = append(fields[:at], fields[at+1:]...)
				} else {
					fields[at].Value = value
				}
				break
			}
		}
		if !found {
			fields = append(fields, hpack.HeaderField{Name: name, Value: value})
		}
	}
	return fields
}

// run makes the call on a connection of its own and shows how the server ended it: each head or trailer with what clients
// look at, the length of what was sent between them, resets and farewells.
func (c call) run(t *testing.T, s *Side) string {
	conn, framer := rawHTTP2(t, s)
	defer conn.Close()
	Must(t, conn.SetDeadline(time.Now().Add(CallLimit)))
	framer.AllowIllegalWrites = true
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for _, field := range c.fields() {
		Must(t, encoder.WriteField(field))
	}
	Must(t, framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: len(c.frames) == 0 && !c.open}))
	for i, content := range c.frames {
		if framer.WriteData(1, i == len(c.frames)-1 && !c.open, content) != nil {
			break
		}
	}
	reader := http2.NewFramer(io.Discard, conn)
	reader.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	var shown []string
	data := 0
	for {
		frame, err := reader.ReadFrame()
		if err != nil {
			return strings.Join(append(shown, "closed"), "; ")
		}
		switch frame := frame.(type) {
		case *http2.DataFrame:
			data += len(frame.Data())
		case *http2.MetaHeadersFrame:
			var fields []string
			for _, field := range frame.Fields {
				switch field.Name {
				case ":status", "content-type", "grpc-status", "grpc-message":
					// That there is nothing to say may be said, or not.
					if field.Value != "" {
						fields = append(fields, field.Name+"="+field.Value)
					}
				}
			}
			sort.Strings(fields)
			if data > 0 {
				shown = append(shown, "a message")
			}
			shown = append(shown, strings.Join(fields, " "))
			if frame.StreamEnded() {
				// Whether a failure comes at once or behind a head of its own is all the same to clients.
				text := strings.ReplaceAll(strings.Join(shown, "; "), "%C2%A0", " ")
				text = strings.Replace(text, ":status=200 content-type=application/grpc; grpc-", ":status=200 content-type=application/grpc grpc-", 1)
				return parserDetail.ReplaceAllString(text, "$1")
			}
		case *http2.RSTStreamFrame:
			return strings.Join(append(shown, fmt.Sprint("reset ", frame.ErrCode)), "; ")
		case *http2.GoAwayFrame:
			return strings.Join(append(shown, fmt.Sprint("goaway ", frame.ErrCode)), "; ")
		}
	}
}

// Calls that no gRPC library would make, and some that only other libraries than Go's make.
func TestCallsAsTheyCome(t *testing.T) {
	t.Parallel()
	const ranged, watched = "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
	const renewed = "/etcdserverpb.Lease/LeaseKeepAlive"
	key := message(0, "\x0a\x01k")
	calls := []call{
		{name: "usual", path: ranged, frames: [][]byte{key}},
		{name: "ended by an empty frame", path: ranged, frames: [][]byte{key, nil}},
		{name: "in pieces", path: ranged, frames: [][]byte{key[:1], key[1:4], key[4:6], key[6:]}},
		{name: "two messages", path: ranged, frames: [][]byte{append(key[:len(key):len(key)], key...)}},
		{name: "a message and bytes behind it", path: ranged, frames: [][]byte{append(key[:len(key):len(key)], 0, 0)}},
		{name: "compressed without an encoding", path: ranged, frames: [][]byte{message(1, "abc")}},
		{name: "compressed by nobody knows what", path: ranged, more: []string{"grpc-encoding", "zz9"}, frames: [][]byte{message(1, "abc")}},
		{name: "an unknown encoding that is not used", path: ranged, more: []string{"grpc-encoding", "zz9"}, frames: [][]byte{key}},
		{name: "an encoding called identity", path: ranged, more: []string{"grpc-encoding", "identity"}, frames: [][]byte{key}},
		{name: "identity, and compressed", path: ranged, more: []string{"grpc-encoding", "identity"}, frames: [][]byte{message(1, "abc")}},
		{name: "an odd flag", path: ranged, frames: [][]byte{message(77, "abc")}},
		{name: "a length beyond all bounds", path: ranged, frames: [][]byte{message(0, "abc", 1<<32-1)}, open: true},
		{name: "a message cut short", path: ranged, frames: [][]byte{message(0, "abc", 100)}},
		{name: "a head cut short", path: ranged, frames: [][]byte{{0, 0, 0}}},
		{name: "a stream's message cut short", path: watched, frames: [][]byte{message(0, "abc", 100)}},
		{name: "an unknown service", path: "/no.Such/Range", frames: [][]byte{key}},
		{name: "an unknown method", path: "/etcdserverpb.KV/NoSuch", frames: [][]byte{key}},
		{name: "a path without a method", path: "/x", frames: [][]byte{key}},
		{name: "a path with a query", path: ranged + "?a=b", frames: [][]byte{key}},
		{name: "a path with two slashes", path: "/" + ranged, frames: [][]byte{key}},
		{name: "GET", path: ranged, more: []string{":method", "GET"}, frames: [][]byte{key}},
		{name: "plain text", path: ranged, more: []string{"content-type", "text/plain"}, frames: [][]byte{key}},
		{name: "no content type", path: ranged, more: []string{"-content-type", ""}, frames: [][]byte{key}},
		{name: "a content type for browsers", path: ranged, more: []string{"content-type", "application/grpc-web"}, frames: [][]byte{key}},
		{name: "a content type in large letters", path: ranged, more: []string{"content-type", "Application/GRPC"}, frames: [][]byte{key}},
		{name: "no te", path: ranged, more: []string{"-te", ""}, frames: [][]byte{key}},
		{name: "no authority but a host", path: ranged, more: []string{"-:authority", "", "host", "x"}, frames: [][]byte{key}},
		{name: "https without TLS", path: ranged, more: []string{":scheme", "https"}, frames: [][]byte{key}},
		{name: "a connection field", path: ranged, more: []string{"connection", "close"}, frames: [][]byte{key}},
		{name: "bytes in base64", path: ranged, more: []string{"x-bin", "YQ", "y-bin", "YQ=="}, frames: [][]byte{key}},
		{name: "hasleader", path: ranged, more: []string{"hasleader", "maybe"}, frames: [][]byte{key}},
		{name: "grpc-accept-encoding", path: ranged, more: []string{"grpc-accept-encoding", "gzip,identity"}, frames: [][]byte{key}},
		{name: "a reserved field", path: ranged, more: []string{"grpc-status", "5"}, frames: [][]byte{key}},
		{name: "an invalid message", path: ranged, frames: [][]byte{message(0, "\xff\xff")}},
		{name: "an invalid message on a stream", path: watched, frames: [][]byte{message(0, "\xff\xff")}, open: true},
		{name: "an invalid renewal", path: renewed, frames: [][]byte{message(0, "\xff\xff")}, open: true},
		{name: "a client's version that is no text", path: ranged, more: []string{"client-api-version", "\xff"}, frames: [][]byte{key}},
		{name: "an empty key", path: ranged, frames: [][]byte{message(0, "")}},
	}
	for _, timeout := range []string{"0n", "0S", "1n", "10S", "99999999H"} {
		calls = append(calls, call{name: "timeout " + timeout, path: ranged, more: []string{"grpc-timeout", timeout}, frames: [][]byte{key}})
	}
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		for _, c := range calls {
			s.Note(c.name, c.run(t, s))
		}
		Do(s, s.KV.Range, get("a"))
	})
}
