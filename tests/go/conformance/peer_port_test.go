package conformance

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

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

// Peer port: what other members and their operators ask there.
func TestPeerPages(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.AwaitVersions(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		for _, path := range []string{"/version", "/members"} {
			reply, err := http.Get(s.Server.PeerURL + path)
			Must(t, err)
			text, err := io.ReadAll(reply.Body)
			reply.Body.Close()
			Must(t, err)
			shown := strings.NewReplacer(s.Server.PeerURL, "PEER", s.Server.ClientURL, "CLIENT").Replace(string(text))
			shown = regexp.MustCompile(`"id":\d+`).ReplaceAllString(shown, `"id":N`)
			s.Note(path, fmt.Sprint(reply.StatusCode, reply.Header.Get("Content-Type"), shown))
		}
	})
}
