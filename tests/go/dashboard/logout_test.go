package dashboard

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

// send makes a request to a member with a token, and returns the status and the body.
func send(t *testing.T, s *Server, method, path, token, body string) (int, string) {
	t.Helper()
	request, err := http.NewRequestWithContext(within(t), method, s.ClientURL+path, strings.NewReader(body))
	Must(t, err)
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	reply, err := s.HTTP().Do(request)
	Must(t, err)
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	Must(t, err)
	return reply.StatusCode, string(text)
}

// tokenOf logs a user in whose password is the name and "-password".
func tokenOf(t *testing.T, s *Server, name string) string {
	t.Helper()
	var reply struct{ Token string }
	Eventually(t, callLimit, "a login", func() error {
		_, text := send(t, s, "POST", "/v3/auth/authenticate", "", `{"name":"`+name+`","password":"`+name+`-password"}`)
		if json.Unmarshal([]byte(text), &reply) != nil || reply.Token == "" {
			return Wanted("%s", text)
		}
		return nil
	})
	return reply.Token
}

// accepts tells whether a member lets a token read. It waits while the member has no quorum.
func accepts(t *testing.T, s *Server, token string) (isAccepted bool) {
	t.Helper()
	Eventually(t, callLimit, "an answer", func() error {
		status, text := send(t, s, "POST", "/v3/kv/range?dashboard", token, `{"key":"aw=="}`)
		if status >= 500 {
			return Wanted("%s", text)
		}
		isAccepted = status == 200
		return nil
	})
	return isAccepted
}

func logOut(t *testing.T, s *Server, token, wanted string) {
	t.Helper()
	Eventually(t, callLimit, "a logout", func() error {
		if _, text := send(t, s, "POST", "/dashboard/logout", token, ""); !strings.Contains(text, wanted) {
			return Wanted("%s", text)
		}
		return nil
	})
}

func TestALogoutEndsOneSessionAtEveryMember(t *testing.T) {
	binary := Programs(t).Server
	c := StartCluster(t, binary, 3, "--bcrypt-cost=4")
	leader, absent := c.Leader(), c.Followers()[0]
	enableAuth(t, leader)
	ended, other := tokenOf(t, leader, "root"), tokenOf(t, leader, "root")
	check := func(members ...*Server) {
		t.Helper()
		for _, s := range members {
			if accepts(t, s, ended) || !accepts(t, s, other) {
				t.Errorf("%s accepts the ended session, or refuses the other one", s.Name)
			}
		}
	}
	for _, s := range c.Members {
		if !accepts(t, s, ended) {
			t.Fatalf("%s refuses a new token", s.Name)
		}
	}

	watching, cancel := context.WithCancel(metadata.AppendToOutgoingContext(within(t), "token", ended))
	defer cancel()
	watch, err := pb.NewWatchClient(leader.Conn()).Watch(watching)
	Must(t, err)
	Must(t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}}))
	_, err = watch.Recv()
	Must(t, err)

	absent.Kill()
	logOut(t, leader, ended, `"ended":true`)
	if status, text := send(t, leader, "POST", "/v3/kv/put", other, `{"key":"aw==","value":"dg=="}`); status != 200 {
		t.Fatal(text)
	}
	if response, err := watch.Recv(); err != nil || !response.Canceled || len(response.Events) > 0 {
		t.Errorf("the watch of the ended session got %v, %v", response, err)
	}
	c.Start(absent)
	c.AwaitReady()
	check(c.Members...)

	// A clean stop leaves the logout in a checkpoint.
	for _, s := range c.Members {
		s.Signal(syscall.SIGTERM)
	}
	for _, s := range c.Members {
		s.AwaitExit(ReadyLimit)
	}
	c.StartAll()
	c.AwaitReady()
	check(c.Members...)

	// Without a quorum, the answer must not claim that the session has ended.
	c.Members[1].Kill()
	c.Members[2].Kill()
	if status, text := send(t, c.Members[0], "POST", "/dashboard/logout", other, ""); status != 503 {
		t.Errorf("%d: %s", status, text)
	}
}
