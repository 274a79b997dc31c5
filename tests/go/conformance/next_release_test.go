package conformance

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// etcd 3.8 has one more feature gate, and names the leader in each header.
func TestTheGateAndTheHeadersOfTheNextRelease(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("the flag is ours")
	}
	for _, release := range []string{"3.7", "3.8"} {
		s := Single(t, Programs(t).Server, "--quorate-etcd-version="+release, "--feature-gates=NonBlockingDefrag=false")
		status, err := s.Status()
		Must(t, err)
		expected := map[string]string{"3.8": fmt.Sprint(status.Leader)}[release]

		for path, body := range map[string]string{"kv/put": `{"key":"aw=="}`, "kv/range": `{"key":"aw=="}`, "maintenance/defragment": "{}"} {
			reply, err := http.Post(s.ClientURL+"/v3/"+path, "application/json", strings.NewReader(body))
			Must(t, err)
			var answer struct{ Header map[string]string }
			Must(t, json.NewDecoder(reply.Body).Decode(&answer))
			reply.Body.Close()
			if reply.StatusCode != http.StatusOK || answer.Header["leader_id"] != expected {
				t.Errorf("%s as %s: %s, %v", path, release, reply.Status, answer.Header)
			}
		}
	}
}
