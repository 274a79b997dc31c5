package cluster

import (
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// usersFile writes a file for root and web. It returns the flag that names it, and the path of web's password.
func usersFile(t *testing.T) (flag, password string) {
	folder := t.TempDir()
	for name, text := range map[string]string{"root": "secret\n", "web": "page",
		"users": `{"root": {"password-file": "{folder}/root"}, "web": {"password-file": "{folder}/web", "readwrite": ["web/"]}}`} {
		Must(t, os.WriteFile(filepath.Join(folder, name), []byte(text), 0o600))
	}
	return "--quorate-users-file=" + filepath.Join(folder, "users"), filepath.Join(folder, "web")
}

// firstAnswer reads without a user until the member answers, and then sends that answer. The request waits in the port's backlog, so
// it is among the first that the member serves.
func firstAnswer(ctx context.Context, s *Server) <-chan string {
	answer := make(chan string, 1)
	go func() {
		var text []byte
		Within(ReadyLimit, func() error {
			body := strings.NewReader(`{"key": "YQ==", "serializable": true}`)
			request, _ := http.NewRequestWithContext(ctx, http.MethodPost, s.ClientURL+"/v3/kv/range", body)
			reply, err := (&http.Client{Transport: &http.Transport{}, Timeout: time.Minute}).Do(request)
			if err != nil {
				return err
			}
			defer reply.Body.Close()
			text, err = io.ReadAll(reply.Body)
			return err
		})
		answer <- string(text)
	}()
	return answer
}

func expectNoAccess(t *testing.T, answer <-chan string) {
	t.Helper()
	if text := <-answer; !strings.Contains(text, "user name is empty") {
		t.Errorf("the first answer to a client without a user: %s", text)
	}
}

func expectSaid(t *testing.T, s *Server, line, said string) {
	t.Helper()
	if text, _ := control(t, s, strings.Fields(line)...); !strings.Contains(text, said) {
		t.Fatalf("%s: %s", line, text)
	}
}

func TestAClusterWithAUsersFileNeverServesWithoutAuthentication(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	flag, password := usersFile(t)
	var answers []<-chan string
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		s.AddFlags(flag)
		answers = append(answers, firstAnswer(t.Context(), s))
	})
	for _, answer := range answers {
		expectNoAccess(t, answer)
	}
	s := c.Members[0]
	expectSaid(t, s, "--user=web:page put web/a 1", "OK")
	expectSaid(t, s, "--user=web:page put a 1", "permission denied")

	// Once authentication is enabled, the file neither undoes a change nor keeps a member from starting.
	Must(t, os.WriteFile(password, []byte("other"), 0o600))
	for range 2 {
		s.Kill()
		c.Start(s)
		s.AwaitReady()
		expectSaid(t, s, "--user=web:page put web/a 2", "OK")
		Must(t, os.RemoveAll(password))
	}
}

func TestAUsersFileClosesDataThatWasOpen(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	flag, password := usersFile(t)
	c := StartCluster(t, Programs(t).Server, 2, "--heartbeat-interval=50", "--election-timeout=500")
	s, other := c.Members[0], c.Members[1]
	expectSaid(t, s, "user add root --no-password", "created")
	expectSaid(t, s, "user add web:old", "created")
	expectSaid(t, s, "role add web", "created")
	expectSaid(t, s, "role grant-permission web read a", "updated")
	expectSaid(t, s, "put a kept", "OK")
	other.Kill()
	s.Kill()

	// Neither a missing quorum nor a missing password opens the port.
	Must(t, os.Remove(password))
	expectCheck := func(wanted string) {
		t.Helper()
		quorate := filepath.Join(filepath.Dir(Programs(t).Control), "quorate")
		said, _ := exec.Command(quorate, "server", "--check-config", "--data-dir="+t.TempDir(), flag).CombinedOutput()
		if !strings.Contains(string(said), wanted) {
			t.Errorf("the check of the configuration: %s", said)
		}
	}
	expectCheck(`user "web": open ` + password)
	s.AddFlags(flag)
	answer := firstAnswer(t.Context(), s)
	metrics := "http://" + Address(t)
	s.AddFlags("--listen-metrics-urls=" + metrics)
	c.Start(s)
	s.AwaitLog("there is no leader, and authentication is not enabled yet: no client is served")
	c.Start(other)
	s.AwaitLog("cannot enable authentication with --quorate-users-file: no client is served until another attempt succeeds")
	if _, said := Page(t, metrics+"/health"); !strings.Contains(said, "--quorate-users-file") {
		t.Errorf("/health says %s", said)
	}

	Must(t, os.WriteFile(password, []byte("page"), 0o600))
	expectCheck("is valid")
	expectNoAccess(t, answer)
	expectSaid(t, s, "--user=root:secret get a", "kept")
	expectSaid(t, s, "--user=web:page get a", "permission denied")
}
