package budgets

import (
	"context"
	"encoding/json"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	. "quorate/tests/harness"
)

// TestLogFieldsAreCut sends every method long fields, so that no client can fill the disk through the log.
func TestLogFieldsAreCut(t *testing.T) {
	t.Parallel()
	// A field has 8 KiB, and a note that it was cut.
	const fieldMax = 8<<10 + 128
	s := member(t, "--bcrypt-cost=4", "--log-level=debug", "--warning-unary-request-duration=1ns")
	withUsers(t, s)
	long := strings.Repeat("x", 3*fieldMax)
	for _, token := range []string{"", long, logIn(t, s, "alice"), logIn(t, s, "root")} {
		eachMethod(t, func(method protoreflect.MethodDescriptor, _ string) {
			// Streams may wait without an answer.
			if method.IsStreamingServer() {
				return
			}
			for what, request := range largest(method.Input(), len(long)) {
				// Requests without a long field would turn authentication off, for example.
				if what != "nothing" {
					ctx, cancel := context.WithTimeout(as(t.Context(), token), time.Second)
					ask(t, ctx, s.Conn(), pathOf(method), encode(t, request)).RecvMsg(nil)
					cancel()
				}
			}
		})
	}
	// The member writes the rest of its log when it stops.
	s.CloseConn()
	s.Signal(syscall.SIGTERM)
	s.AwaitExit(ReadyLimit)

	if !s.Logs(long[:100]) {
		t.Error("the log has none of the long fields, so this test checks nothing")
	}
	for line := range strings.Lines(s.LogText()) {
		for tokens := json.NewDecoder(strings.NewReader(line)); ; {
			token, err := tokens.Token()
			if err == io.EOF {
				break
			}
			must(t, err)
			if text, _ := token.(string); len(text) > fieldMax {
				t.Fatalf("a field has %d bytes: %.300s", len(text), line)
			}
		}
	}
}
