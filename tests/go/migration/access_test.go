package migration

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// succeeds reports whether a request with Basic authentication, if there is a login, gets a status below 300.
func succeeds(t *testing.T, method, url, body, login string) bool {
	t.Helper()
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	Must(t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.HasPrefix(body, "{") {
		request.Header.Set("Content-Type", "application/json")
	}
	if name, password, ok := strings.Cut(login, ":"); ok {
		request.SetBasicAuth(name, password)
	}
	request.Close = true
	reply, err := (&http.Client{Timeout: CallLimit}).Do(request)
	if err != nil {
		return false
	}
	reply.Body.Close()
	return reply.StatusCode < 300
}

// permitted lists what a stranger, each user and the retired v2 root may do at the client, peer and metrics ports.
func permitted(t *testing.T, s *Server, metrics string) (allowed []string) {
	for _, login := range []string{"", "root:secret", "app:app", "root:retired"} {
		for port, url := range map[string]string{"client": s.ClientURL, "peer": s.PeerURL, "metrics": metrics} {
			for _, line := range []string{
				"GET /v2/keys/old", "PUT /v2/keys/new value=1", "GET /v2/members", "GET /v2/auth/users", "GET /v2/stats/store",
				`PUT /v2/auth/roles/r {"role":"r"}`, `POST /v3/kv/range {"key":"AA=="}`, `POST /v3/kv/put {"key":"AA=="}`,
				"POST /v3/quorate/browse {}", "POST /v3/quorate/activity {}", "GET /dashboard/history", "GET /dashboard/backup",
				"GET /quorate/settings", "GET /debug/pprof/heap", "GET /debug/vars", "GET /metrics", "GET /members",
			} {
				words := append(strings.Fields(line), "")
				if succeeds(t, words[0], url+words[1], words[2], login) {
					allowed = append(allowed, fmt.Sprintf("%q at the %s port: %s", login, port, line))
				}
			}
		}

		name, password, _ := strings.Cut(login, ":")
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{s.ClientURL}, Username: name, Password: password, Context: ctx})
		if err != nil {
			continue
		}
		defer c.Close()
		failure := func(_ any, err error) error { return err }
		for what, err := range map[string]error{
			"read app/": failure(c.Get(ctx, "app/k")), "read other/": failure(c.Get(ctx, "other/k")),
			"write app/": failure(c.Put(ctx, "app/k", "")), "write other/": failure(c.Put(ctx, "other/k", "")),
			"list users": failure(c.UserList(ctx)), "grant": failure(c.Grant(ctx, 600)), "list members": failure(c.MemberList(ctx)),
		} {
			if err == nil {
				allowed = append(allowed, fmt.Sprintf("%q over gRPC: %s", login, what))
			}
		}
	}
	return allowed
}

// withOldV2 starts a member that once served the v2 API, if its release has one, and now runs without the flag.
func withOldV2(t *testing.T, etcd string, flags ...string) *Server {
	if !slices.Contains([]string{oldEtcd(t), Of35(t, "etcd")}, etcd) {
		return etcdAlone(t, etcd, flags...)
	}
	s := NewServer(t, etcd, "m0", slices.Concat(quickElection, flags)...)
	s.Environment = []string{"ETCD_ENABLE_V2=true"}
	Begun(s)
	for _, line := range [][]string{
		{"/v2/keys/old", "value=secret"}, {"/v2/auth/users/root", `{"user":"root","password":"retired"}`}, {"/v2/auth/enable", ""},
	} {
		Eventually(t, ReadyLimit, line[0], func() error {
			if !succeeds(t, "PUT", s.ClientURL+line[0], line[1], "") {
				return Wanted("it is refused")
			}
			return nil
		})
	}
	Stop(s)
	s.Environment = nil
	return become(s, etcd)
}

func TestAMigrationOpensNothing(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, etcd string) {
		metrics := "http://" + Address(t)
		s := withOldV2(t, etcd, "--listen-metrics-urls="+metrics, "--bcrypt-cost=4")
		c, ctx := Connect(t, s)
		must := func(_ any, err error) { Must(t, err) }
		must(c.UserAdd(ctx, "app", "app"))
		must(c.RoleAdd(ctx, "app"))
		must(c.UserGrantRole(ctx, "app", "app"))
		must(c.RoleGrantPermission(ctx, "app", "app/", "app0", clientv3.PermissionType(clientv3.PermReadWrite)))
		addRoot(t, s)
		enableAuth(t, s)

		before := permitted(t, s, metrics)
		Stop(s)
		after := permitted(t, become(s, Programs(t).Server), metrics)
		for _, action := range after {
			if !slices.Contains(before, action) {
				t.Errorf("the migration has opened %s", action)
			}
		}
		if !slices.Contains(after, `"app:app" over gRPC: write app/`) || !slices.Contains(after, `"" at the client port: GET /metrics`) {
			t.Errorf("only this is permitted: %q", after)
		}
	})
}

func TestTheDefaultOfTheV2APIFollowsTheData(t *testing.T) {
	t.Parallel()
	ours := Programs(t).Server
	servesV2 := func(s *Server) bool { return succeeds(t, "GET", s.ClientURL+"/v2/keys/old", "", "") }
	restored := func(s *Server, flags ...string) *Server {
		copied := Restored(t, Programs(t).Utility, ours, Save(t, t.TempDir(), "db", s))
		Stop(copied)
		copied.AddFlags(flags...)
		return become(copied, ours)
	}

	own := Single(t, ours)
	if !succeeds(t, "PUT", own.ClientURL+"/v2/keys/old", "value=1", "") || !servesV2(restored(restored(own))) {
		t.Error("a cluster that never was etcd has lost the v2 API")
	}

	s := withOldV2(t, Of35(t, "etcd"))
	Stop(s)
	Stop(become(s, ours))
	kept, err := filepath.Glob(filepath.Join(s.DataDir, "etcd-*"))
	Must(t, err)
	Succeed(t, "", "rm", "-r", kept[0])
	if servesV2(become(s, ours)) || servesV2(restored(s)) {
		t.Error("the old v2 keys are served without etcd's files, or from a snapshot")
	}
	if !servesV2(restored(s, "--enable-v2")) {
		t.Error("the flag does not open the v2 API")
	}

	joined := NewServer(t, ours, "joined", quickElection...)
	c, ctx := Connect(t, s)
	_, err = c.MemberAdd(ctx, []string{joined.PeerURL})
	Must(t, err)
	joined.Start(s.Name+"="+s.PeerURL+",joined="+joined.PeerURL, "existing")
	joined.AwaitReady()
	if servesV2(joined) {
		t.Error("a member that has joined serves the old v2 keys")
	}
}
