package conformance

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// A cluster grows, changes and shrinks by the JSON gateway alone: a learner is added, moved and promoted, a voter is added and
// removed; both come as they are told, and the voter goes.
func TestMembersChangeThroughTheGateway(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	// Else every change but the first waits until the members have known each other for five seconds.
	pair := NewPair(t, "--strict-reconfig-check=false")
	pair.Both(t, func(t *testing.T, s *Side) {
		binary := map[*Side]string{pair.Peer: programs.Peer, pair.Ours: programs.Server}[s]
		// done asks until it is done, which a change of members may not be at once, and gives the id of whom it is about.
		done := func(what, path, body string) (id string) {
			t.Helper()
			var text string
			Eventually(t, ReadyLimit, what, func() error {
				var code int
				if code, _, text = ask(t, s, "POST", "/v3/cluster/member/"+path, body); code != http.StatusOK {
					return Wanted("%d %s", code, text)
				}
				return nil
			})
			var reply struct {
				Member  struct{ ID string }
				Members []json.RawMessage
			}
			Must(t, json.Unmarshal([]byte(text), &reply))
			// They come in the order of their ids.
			var members []string
			for _, member := range reply.Members {
				members = append(members, identities.ReplaceAllString(addresses.ReplaceAllString(compact(string(member)), "URL"), `"$1":"*"`))
			}
			slices.Sort(members)
			s.Note(what, fmt.Sprint(reply.Member.ID != "", members))
			return reply.Member.ID
		}
		joins := func(member *Server, others ...*Server) {
			cluster := "m0=" + s.Server.PeerURL + "," + member.Name + "=" + member.PeerURL
			for _, other := range others {
				cluster += "," + other.Name + "=" + other.PeerURL
			}
			member.Start(cluster, "existing")
		}
		voter, learner := NewServer(t, binary, "voter"), NewServer(t, binary, "learner")
		learnerID := done("a learner", "add", `{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}`)
		done("other addresses", "update", fmt.Sprintf(`{"ID":%q,"peerURLs":[%q,"http://127.0.0.1:2"]}`, learnerID, learner.PeerURL))
		done("its own addresses", "update", fmt.Sprintf(`{"ID":%q,"peerURLs":[%q]}`, learnerID, learner.PeerURL))
		joins(learner)
		Eventually(t, ReadyLimit, "the learner's name", func() error {
			if _, _, text := ask(t, s, "POST", "/v3/cluster/member/list", `{}`); !strings.Contains(text, `"learner"`) {
				return Wanted("%s", text)
			}
			return nil
		})
		done("the promotion", "promote", fmt.Sprintf(`{"ID":%q}`, learnerID))
		voterID := done("a voter", "add", fmt.Sprintf(`{"peerURLs":[%q]}`, voter.PeerURL))
		joins(voter, learner)
		voter.AwaitReady()
		done("all of them", "list", `{}`)
		done("the voter's end", "remove", fmt.Sprintf(`{"ID":%q}`, voterID))
		voter.AwaitExit(ReadyLimit)
		done("who is left", "list", `{}`)
	})
}
