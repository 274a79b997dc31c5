package conformance

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	. "quorate/tests/harness"
)

// own shows addresses that each server has for itself.
var own = Identity.With(Scrub{
	"Member.ID":         Presence,
	"Member.peerURLs":   listLength,
	"Member.clientURLs": listLength,
})

func listLength(v protoreflect.Value) string { return fmt.Sprintf("%d URLs", v.List().Len()) }

// inAnyOrder is own for several members: they are listed by their IDs, which come of addresses drawn by chance.
var inAnyOrder = own.With(Scrub{"members": func(v protoreflect.Value) string {
	var members []string
	for i := range v.List().Len() {
		members = append(members, Render(v.List().Get(i).Message().Interface(), own))
	}
	slices.Sort(members)
	return fmt.Sprint(members)
}})

// with are the lines of a message.
func with(found []line, message string) []line {
	return slices.DeleteFunc(slices.Clone(found), func(read line) bool { return read.Msg != message })
}

// read is a page's status and text.
func read(s *Server, path string) string {
	client := &http.Client{Timeout: ReadyLimit}
	reply, err := client.Get(s.ClientURL + path)
	if err != nil {
		return err.Error()
	}
	defer reply.Body.Close()
	var text strings.Builder
	buffer := make([]byte, 4096)
	for {
		count, err := reply.Body.Read(buffer)
		text.Write(buffer[:count])
		if err != nil {
			break
		}
	}
	return fmt.Sprint(reply.StatusCode, " ", text.String())
}

// samples reads the text format into name{labels} -> value.
func samples(t *testing.T, s *Side) map[string]string {
	code, _, text := ask(t, s, "GET", "/metrics", "")
	if code != http.StatusOK {
		t.Errorf("/metrics gives %d", code)
	}
	return Samples(text)
}
