package cluster

// A cluster has its feature level before it serves, and a member talks only to the last release.

import (
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

func wantLevel(t *testing.T, level string, members ...*Server) {
	t.Helper()
	for _, s := range members {
		s.AwaitReady()
		_, text := Page(t, s.ClientURL+"/metrics")
		if found := Samples(text)["quorate_cluster_feature_level"]; found != level {
			t.Errorf("%s serves at the feature level %s, not %s", s.Name, found, level)
		}
	}
}

func TestTwoOfThreeMembersServeAtTheNewestLevel(t *testing.T) {
	a := newAutomatic(t, 3)
	first, late := a.Members[0], a.Members[2]
	a.startAs("new", a.Members[:2]...)
	wantLevel(t, "7", a.Members[:2]...)
	a.put(first, "key")
	if said, code := control(t, first, "history", "key"); code != 0 || !strings.Contains(said, "127.") {
		t.Errorf("the first write has no author: %s", said)
	}
	if said, code := control(t, first, "limit", "set", "prefix:a/", "--keys=10"); code != 0 {
		t.Error(said)
	}

	late.Install(LastRelease(t))
	a.startAs("new", late)
	if !first.Logs("too old for the feature level") && !late.Logs("must run Quorate") {
		t.Error("the last release is not refused")
	}
}

// Either release may win the election.
func TestANewClusterWithTheLastReleaseServesAtItsLevel(t *testing.T) {
	for name, follower := range map[string]int{"it leads": 0, "it follows": 1} {
		t.Run(name, func(t *testing.T) {
			a := newAutomatic(t, 3)
			ours, last, late := a.Members[0], a.Members[1], a.Members[2]
			a.Members[follower].AddFlags("--election-timeout=20000")
			last.Install(LastRelease(t))
			a.startAs("new", ours, last)
			wantLevel(t, "6", ours)

			late.Install(LastRelease(t))
			a.startAs("new", late)
			a.AwaitReady()
			a.put(late, "key")
			a.Equal()
		})
	}
}

func TestAnOlderPeerIsToldHowToUpgrade(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server)
	status, err := s.Status()
	Must(t, err)

	request, err := http.NewRequestWithContext(within(t), http.MethodPost, s.PeerURL+"/quorate/stream", nil)
	Must(t, err)
	for name, value := range map[string]string{
		"Connection": "Upgrade", "Upgrade": "quorate-peer/1", "x-quorate-version": "0.7.0", "x-quorate-level": "5", "x-member-id": "1",
		"x-cluster-id": strconv.FormatUint(status.Header.ClusterId, 16), "x-to": strconv.FormatUint(status.Header.MemberId, 16),
	} {
		request.Header.Set(name, value)
	}
	reply, err := http.DefaultClient.Do(request)
	Must(t, err)
	defer reply.Body.Close()
	if text, _ := io.ReadAll(reply.Body); !strings.Contains(string(text), "upgrade all members to 0.8.0 first") {
		t.Errorf("%s: %s", reply.Status, text)
	}
}
