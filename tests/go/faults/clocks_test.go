package faults

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

const (
	root     = "root"
	password = "secret"
)

// TestDeadlinesFollowNoWallClock steps the wall clocks of members by hours. A key of v2 keeps its time to live, and every
// member accepts the tokens of the others.
func TestDeadlinesFollowNoWallClock(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd's v2 goes by the wall clock")
	}
	f := newField(t, Programs(t).Server, 1, nemesis{clocks: true, flags: []string{"--bcrypt-cost=4"}})
	members, leader := f.Members, f.Leader()
	client, ctx := connect(t, f.observer, leader), limited(t)
	_, err := client.UserAdd(ctx, root, password)
	Must(t, err)
	_, err = client.UserGrantRole(ctx, root, root)
	Must(t, err)
	_, err = client.AuthEnable(ctx)
	Must(t, err)
	for number, step := range []time.Duration{3 * time.Hour, -3 * time.Hour} {
		lives := timeToLive(t, members[number], http.MethodPut, "/v2/keys/lives", 3600)
		login, err := client.Authenticate(ctx, root, password)
		Must(t, err)
		f.clocks[members[number]].set(step)
		f.clocks[leader].set(step)
		for _, s := range members {
			asked := connect(t, f.observer, s)
			if _, err := asked.Get(metadata.AppendToOutgoingContext(ctx, "token", login.Token), "k"); err != nil {
				t.Errorf("a step of %s: %s refuses a new token: %v", step, s.Name, err)
			}
		}
		// When a key that is due has gone, the leader has looked at the others, too.
		timeToLive(t, leader, http.MethodPut, "/v2/keys/ends", 1)
		Eventually(t, ReadyLimit, "the end of a key", func() error {
			if left := timeToLive(t, leader, http.MethodGet, "/v2/keys/ends", 0); left != 0 {
				return Wanted("it has %d seconds left", left)
			}
			return nil
		})
		for _, s := range members {
			if left := timeToLive(t, s, http.MethodGet, "/v2/keys/lives", 0); left > lives || left < lives-60 {
				t.Errorf("a step of %s: %s gives a key %d seconds, which had %d", step, s.Name, left, lives)
			}
		}
	}
}

// TestCorrectedClocksSplitNothing corrects the wall clocks of all members while they run. A member that starts afterwards knows only
// the new time, and the others have begun with the old one.
func TestCorrectedClocksSplitNothing(t *testing.T) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd's v2 goes by the wall clock")
	}
	f := newField(t, Programs(t).Server, 1, nemesis{clocks: true, flags: []string{"--bcrypt-cost=4"}})
	leader := f.Leader()
	client, ctx := connect(t, f.observer, f.Members...), limited(t)
	_, err := client.UserAdd(ctx, root, password)
	Must(t, err)
	_, err = client.UserGrantRole(ctx, root, root)
	Must(t, err)
	_, err = client.AuthEnable(ctx)
	Must(t, err)
	keepsTime := func(after string) {
		t.Helper()
		timeToLive(t, f.Members[0], http.MethodPut, "/v2/keys/ends", 1)
		Eventually(t, ReadyLimit, "the end of a key", func() error {
			if left := timeToLive(t, f.Members[0], http.MethodGet, "/v2/keys/ends", 0); left != 0 {
				return Wanted("it has %d seconds left", left)
			}
			return nil
		})
		for _, s := range f.Members {
			if left := timeToLive(t, s, http.MethodGet, "/v2/keys/lock", 0); left > 300 || left < 200 {
				t.Errorf("after %s: %s gives the lock %d of its 300 seconds", after, s.Name, left)
			}
		}
	}

	timeToLive(t, f.Members[1], http.MethodPut, "/v2/keys/lock", 300)
	for _, clock := range f.clocks {
		clock.set(time.Hour)
	}
	f.restart(leader)
	f.AwaitReady()
	keepsTime("a restart of the leader")
	for _, issuer := range f.Members {
		login, err := connect(t, f.observer, issuer).Authenticate(limited(t), root, password)
		Must(t, err)
		for _, s := range f.Members {
			if _, err := connect(t, f.observer, s).Get(metadata.AppendToOutgoingContext(limited(t), "token", login.Token), "k"); err != nil {
				t.Errorf("%s refuses a new token of %s: %v", s.Name, issuer.Name, err)
			}
		}
	}

	for _, s := range f.Members {
		s.Kill()
		s.CloseConn()
		f.clocks[s].set(5 * time.Hour)
	}
	f.StartAll()
	f.AwaitReady()
	keepsTime("a restart of all members")
}

// timeToLive asks a member for a key of v2, or writes it with so many seconds to live; answers how many are left, 0: there is no such
// key.
func timeToLive(t *testing.T, s *Server, method, path string, seconds int) int {
	t.Helper()
	form := strings.NewReader(url.Values{"value": {"v"}, "ttl": {strconv.Itoa(seconds)}}.Encode())
	request, err := http.NewRequestWithContext(limited(t), method, s.ClientURL+path, form)
	Must(t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.SetBasicAuth(root, password)
	reply, err := s.HTTP().Do(request)
	Must(t, err)
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	Must(t, err)
	var answer struct{ Node struct{ TTL int } }
	Must(t, json.Unmarshal(text, &answer))
	return answer.Node.TTL
}
