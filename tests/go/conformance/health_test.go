package conformance

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"sort"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	. "quorate/tests/harness"
)

// addresses are each server's own.
var addresses = regexp.MustCompile(`http://127\.[0-9.]+:\d+`)

// identities are the numbers that differ between two servers in a JSON reply.
var identities = regexp.MustCompile(`"(cluster_id|member_id|raft_term|leader|ID)":"\d+"`)

// followingNothing shows redirections as they are.
var followingNothing = &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

func ask(t *testing.T, s *Side, method, path, body string, header ...string) (int, http.Header, string) {
	ctx, cancel := s.Context()
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, s.Server.ClientURL+path, strings.NewReader(body))
	Must(t, err)
	for _, pair := range header {
		name, value, _ := strings.Cut(pair, "=")
		if name == "Host" {
			request.Host = value
		} else if value != "" {
			request.Header.Set(name, value)
		}
	}
	reply, err := followingNothing.Do(request)
	Must(t, err)
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	Must(t, err)
	return reply.StatusCode, reply.Header, string(text)
}

// The fields that only etcd 3.4 and 3.5 add to an error. The suite etcdctl compares them with those releases.
var olderErrorFields = regexp.MustCompile(`("message":"(?:[^"\\]|\\.)*"),(?:"error":"(?:[^"\\]|\\.)*"|"grpc_code":\d+,"http_code":\d+,"http_status":"[^"]*")\}`)

// compact takes the blanks out of JSON: Go's protobuf library puts one behind a comma or not, by chance of the build, and
// one of two kinds of blanks into its errors. Behind a colon there is never one, and clients that search the text rely on it.
func compact(text string) string {
	text = olderErrorFields.ReplaceAllString(text, "$1}")
	text = strings.ReplaceAll(text, "proto:\u00a0", "proto: ")
	// At a deadline, etcd's gateway tells now and then how its own connection saw it.
	text = strings.ReplaceAll(text, "stream terminated by RST_STREAM with error code: CANCEL", "context deadline exceeded")
	if strings.Contains(text, "\": ") {
		return text
	}
	var out bytes.Buffer
	if json.Compact(&out, []byte(text)) != nil {
		return text
	}
	return out.String()
}

// page records status, the headers that matter, and body.
func page(t *testing.T, s *Side, method, path, body string, header ...string) string {
	code, headers, text := ask(t, s, method, path, body, header...)
	shown := identities.ReplaceAllString(compact(text), `"$1":"*"`)
	if checks := strings.Split(shown, "\n"); strings.HasPrefix(shown, "[") && len(checks) > 1 {
		// etcd walks its checks in the order of a Go map.
		sort.Strings(checks)
		shown = strings.Join(checks, "\n")
	}
	s.Note(fmt.Sprintf("%s %s %s %v", method, path, body, header), fmt.Sprintf("%d [%s] [%s] %s %s", code, headers.Get("Content-Type"), headers.Get("Allow"), shownHeaders(headers), shown))
	return text
}

// shownHeaders are the further headers that clients look at, those that are there.
func shownHeaders(headers http.Header) string {
	var shown []string
	for _, name := range []string{"Grpc-Metadata-Content-Type", "Location", "Www-Authenticate"} {
		if value := headers.Get(name); value != "" {
			shown = append(shown, name+": "+value)
		}
	}
	return strings.Join(shown, ", ")
}

func TestHealthPages(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.AwaitVersions(t)
	pages := func(t *testing.T, s *Side) {
		for _, path := range []string{"/health", "/health?serializable=true", "/health?serializable=false", "/health?exclude=NOSPACE", "/health?exclude=NOSPACE&exclude=CORRUPT", "/health?exclude=nonsense",
			"/livez", "/readyz", "/livez?verbose", "/readyz?verbose", "/livez?verbose=true", "/livez/serializable_read", "/readyz/linearizable_read",
			"/readyz/data_corruption", "/readyz/non_learner", "/readyz?exclude=linearizable_read&verbose", "/livez?exclude=nonsense&verbose", "/livez/nonsense", "/version"} {
			page(t, s, "GET", path, "")
		}
	}
	pair.Each(t, []Script{
		{"well", pages},
		{"methods", func(t *testing.T, s *Side) {
			for _, path := range []string{"/health", "/version", "/nosuch", "/"} {
				page(t, s, "POST", path, "")
				page(t, s, "PUT", path, "x")
			}
			page(t, s, "GET", "/nosuch", "")
			page(t, s, "GET", "/", "")
		}},
		{"without space", func(t *testing.T, s *Side) {
			Must(t, alarm(t, s, pb.AlarmRequest_ACTIVATE, pb.AlarmType_NOSPACE))
			pages(t, s)
			Must(t, alarm(t, s, pb.AlarmRequest_DEACTIVATE, pb.AlarmType_NOSPACE))
		}},
		{"corrupt", func(t *testing.T, s *Side) {
			Must(t, alarm(t, s, pb.AlarmRequest_ACTIVATE, pb.AlarmType_CORRUPT))
			pages(t, s)
			Must(t, alarm(t, s, pb.AlarmRequest_DEACTIVATE, pb.AlarmType_CORRUPT))
			pages(t, s)
		}},
	})
}

func alarm(t *testing.T, s *Side, action pb.AlarmRequest_AlarmAction, kind pb.AlarmType) error {
	_, err := s.Maintenance.Alarm(t.Context(), &pb.AlarmRequest{Action: action, MemberID: 5, Alarm: kind})
	return err
}

// What load balancers and gRPC clients ask beside etcd's own services.
func TestHealthService(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		health := healthpb.NewHealthClient(s.Server.Conn())
		for _, service := range []string{"", "etcdserverpb.KV", "no.such.Service"} {
			Do(s, health.Check, &healthpb.HealthCheckRequest{Service: service})
		}
		ctx, cancel := s.Context()
		defer cancel()
		stream, err := health.Watch(ctx, &healthpb.HealthCheckRequest{})
		Must(t, err)
		reply, err := stream.Recv()
		s.Note("watch", fmt.Sprint(Render(reply, nil), RenderError(err)))
	})
}

// A member whose others are gone: it says that it is not ready, and serves its own copy. And who is
// asked to hand over, and is no leader, says so.
func TestPagesWithoutQuorum(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	shown := map[string][]string{}
	for _, binary := range []string{programs.Peer, programs.Server} {
		// Long enough that the leader stays until its followers die.
		cluster := StartCluster(t, binary, 3, "--election-timeout=2000")
		note := func(what, got string) { shown[binary] = append(shown[binary], what+": "+got) }
		followers := cluster.Followers()
		for _, control := range []string{programs.PeerControl, programs.Control} {
			text, err := exec.Command(control, "--endpoints="+followers[0].ClientURL, "move-leader", "1").CombinedOutput()
			note("move-leader", fmt.Sprint(strings.ReplaceAll(string(text), followers[0].Endpoint(), "*"), err))
		}
		ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
		_, err := pb.NewMaintenanceClient(followers[0].Conn()).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: 1})
		note("MoveLeader at a follower", RenderError(err))
		_, err = pb.NewMaintenanceClient(cluster.Leader().Conn()).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: 1})
		note("MoveLeader to nobody", RenderError(err))
		cancel()
		alone := cluster.Leader()
		for _, member := range cluster.Members {
			if member != alone {
				member.CloseConn()
				member.Kill()
			}
		}
		Eventually(t, ReadyLimit, "the loss of the quorum", func() error {
			if text := read(alone, "/metrics"); !strings.Contains(text, "\netcd_server_has_leader 0") {
				return Wanted("no leader")
			}
			return nil
		})
		for _, path := range []string{"/health", "/health?serializable=true", "/health?serializable=false", "/livez", "/livez?verbose", "/readyz/serializable_read", "/readyz/data_corruption", "/readyz/non_learner", "/version"} {
			text := read(alone, path)
			if path == "/health" || path == "/health?serializable=false" {
				if !strings.HasPrefix(text, "503 ") {
					t.Errorf("%s %s: %s", binary, path, text)
				}
				continue
			}
			if strings.HasPrefix(text, "200 [+]") {
				lines := strings.Split(text, "\n")
				sort.Strings(lines)
				text = strings.Join(lines, "\n")
			}
			note(path, text)
		}
		if text := read(alone, "/readyz?verbose"); !strings.HasPrefix(text, "503 ") || !strings.Contains(text, "[-]linearizable_read failed: ") || !strings.Contains(text, "[+]serializable_read ok") {
			t.Errorf("%s: %s", binary, text)
		}
		ctx, cancel = context.WithTimeout(t.Context(), CallLimit)
		_, err = pb.NewKVClient(alone.Conn()).Range(ctx, &pb.RangeRequest{Key: bytesOf("a"), Serializable: true})
		note("serializable range", RenderError(err))
		cancel()
	}
	expected, got := shown[programs.Peer], shown[programs.Server]
	for i := range expected {
		if expected[i] != got[i] {
			t.Errorf("etcd: %s\nours: %s", expected[i], got[i])
		}
	}
}
