package etcdctl

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

type supportFile struct {
	Health  struct{ Verdict, Summary string }
	Missing []string
	Members []map[string]json.RawMessage
}

// supportFileOf runs `health --report` at a member, and returns the file as text and decoded.
func supportFileOf(t *testing.T, s *Server, flags ...string) (text string, file supportFile) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "support.json")
	said, _ := runCtl(t, s, append(flags, "health", "--report", path, "--command-timeout=3s", "--dial-timeout=5s")...)
	bytes, err := os.ReadFile(path)
	if err != nil || json.Unmarshal(bytes, &file) != nil {
		t.Fatalf("%v: %s\n%s", err, bytes, said)
	}
	return string(bytes), file
}

func runCtl(t *testing.T, s *Server, words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*ReadyLimit)
	defer cancel()
	program := filepath.Join(filepath.Dir(Programs(t).Control), "quorate")
	said, err := exec.CommandContext(ctx, program, append([]string{"ctl", "--endpoints", s.ClientURL}, words...)...).CombinedOutput()
	return string(said), err
}

func TestOnlyAReportWithAnswersReplacesAnEarlierOne(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server)
	path := filepath.Join(t.TempDir(), "support.json")
	Must(t, os.WriteFile(path, []byte(strings.Repeat("x", 1<<20)), 0o644))
	said, _ := runCtl(t, s, "health", "--report", path)
	good, _ := os.ReadFile(path)
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 || !json.Valid(good) {
		t.Fatalf("%v, %v: %s", info, err, said)
	}

	s.Kill()
	said, _ = runCtl(t, s, "health", "--report", path, "--command-timeout=200ms", "--dial-timeout=200ms")
	if kept, _ := os.ReadFile(path); string(kept) != string(good) || !strings.Contains(said, "the existing file is kept") {
		t.Error(said)
	}
}

func TestTheSupportFileHasNoSecretsAndNeedsNoQuorum(t *testing.T) {
	t.Parallel()
	const secret = "S3CR3T"
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4", "--max-txn-ops=77", "--warning-unary-request-duration=1ns",
		"--initial-cluster-token="+secret+"-cluster", "--discovery-user=finder:"+secret, "--discovery-password="+secret,
		"--distributed-tracing-instance-id=https://"+secret+"@127.0.0.1/path?key="+secret)
	s := c.Leader()
	ctl := func(words ...string) {
		t.Helper()
		if said, err := runCtl(t, s, words...); err != nil {
			t.Fatalf("%v: %s", words, said)
		}
	}
	post := func(path, kind, body string) {
		t.Helper()
		request, err := http.NewRequest("PUT", s.ClientURL+path, strings.NewReader(body))
		Must(t, err)
		if strings.HasPrefix(path, "/v3") {
			request.Method = "POST"
		}
		request.Header.Set("Content-Type", kind)
		reply, err := s.HTTP().Do(request)
		Must(t, err)
		reply.Body.Close()
	}
	ctl("put", "sessions/"+secret, secret)
	for range 2 {
		post("/v2/keys/a?prevValue="+secret+"-other", "application/x-www-form-urlencoded", "value="+secret)
		post("/v2/keys/a", "application/x-www-form-urlencoded", "value="+secret)
	}
	post("/v3/kv/put", "application/json", `{"key":"aw==","value":"`+secret+`!"}`)
	ctl("user", "add", "root:"+secret+"-root")
	ctl("user", "add", "anna:"+secret+"-anna")
	ctl("user", "grant-role", "root", "root")
	ctl("auth", "enable")
	root, anna := "--user=root:"+secret+"-root", "--user=anna:"+secret+"-anna"
	runCtl(t, s, anna, "put", "denied/"+secret, secret)
	runCtl(t, s, "--user="+secret+":"+secret, "get", "k")

	check := func(text string, file supportFile, members int) {
		t.Helper()
		for _, form := range []string{secret, base64.StdEncoding.EncodeToString([]byte(secret)), "$2a$", "$2b$"} {
			if at := strings.Index(text, form); at >= 0 {
				t.Errorf("a secret: %s", text[max(0, at-300):at+len(form)])
			}
		}
		if len(file.Members) != members {
			t.Fatalf("%d members, and missing: %v", len(file.Members), file.Missing)
		}
		for _, member := range file.Members {
			for field, wanted := range map[string]string{"settings": `"max-txn-ops": "77"`, "metrics": "etcd_server_has_leader",
				"history": "columns", "activity": "started.", "status": "raft_term", "member_list": "m2"} {
				if !strings.Contains(string(member[field]), wanted) {
					t.Errorf("the %s lacks %s: %.300s", field, wanted, member[field])
				}
			}
		}
		if !strings.Contains(text, "etcdserver: permission denied") {
			t.Error("the refused call is missing")
		}
	}
	var text string
	var file supportFile
	Eventually(t, ReadyLimit, "a complete file", func() error {
		if text, file = supportFileOf(t, s, root); file.Health.Verdict != "healthy" || len(file.Missing) > 0 {
			return Wanted("%+v: %v", file.Health, file.Missing)
		}
		return nil
	})
	check(text, file, 3)

	for _, member := range c.Members {
		if member != s {
			member.Kill()
		}
	}
	text, file = supportFileOf(t, s, root)
	check(text, file, 1)
	if file.Health.Verdict != "unhealthy" || len(file.Missing) != 2 {
		t.Errorf("%+v: %v", file.Health, file.Missing)
	}

	// A lost quorum gives nobody more permissions.
	text, file = supportFileOf(t, s, anna)
	if strings.Contains(text, "max-txn-ops") || !strings.Contains(fmt.Sprint(file.Missing), "the settings of "+s.ClientURL+": permission denied") {
		t.Errorf("as another user: %v", file.Missing)
	}
}

func TestTheSupportFileOfOtherServersSaysWhatItLacks(t *testing.T) {
	t.Parallel()
	_, file := supportFileOf(t, Single(t, Programs(t).Peer))
	if file.Health.Summary != "healthy" || len(file.Members) != 1 || file.Members[0]["metrics"] == nil || !strings.Contains(fmt.Sprint(file.Missing), "the settings of") {
		t.Errorf("%+v, %v", file.Health, file.Missing)
	}
}
