package v2

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"quorate/tests/harness"
)

// contents are the answers that show everything a v2 API holds, times of death to the nanosecond included.
func contents(t *testing.T, server *harness.Server) string {
	told := ""
	for _, path := range []string{"/v2/keys/?recursive=true&sorted=true", "/v2/keys/_c?recursive=true&sorted=true",
		"/v2/keys/?wait=true&recursive=true&waitIndex=10", "/v2/auth/users", "/v2/auth/roles", "/v2/auth/enable"} {
		asked, err := http.NewRequest("GET", server.ClientURL+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		asked.SetBasicAuth("root", "rootpw")
		response, err := httpClient.Do(asked)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		// What is left of a time to live passes. Bytes that are no text are a real U+FFFD once they were in a snapshot of etcd's.
		shown := strings.ReplaceAll(ttl.ReplaceAllString(string(text), `"ttl":N`), `\ufffd`, "\ufffd")
		told += fmt.Sprintf("%s: %d %s", path, response.StatusCode, shown)
	}
	return told
}

// fill makes keys of all kinds, changes members, users and roles, and lets a key die.
func fill(t *testing.T, server *harness.Server) {
	must := func(method, path, form string) {
		t.Helper()
		if answer := ask(server, request{method: method, path: path, form: form}); answer[0] != '2' {
			t.Fatalf("%s %s: %s", method, path, answer)
		}
	}
	must("PUT", "/v2/keys/dying", "value=1&ttl=1")
	random := drawn(t)
	for range 120 {
		r := randomRequest(random)
		ask(server, r)
	}
	must("PUT", "/v2/members/"+ids(t, server)[server.PeerURL], fmt.Sprintf(`{"peerURLs":[%q]}`, server.PeerURL))
	must("PUT", "/v2/keys/last/one", "value=%3c%c3%a9&ttl=1000")
	harness.Eventually(t, harness.ReadyLimit, "the key's end", func() error {
		if answer := ask(server, request{method: "GET", path: "/v2/keys/dying"}); answer[0] != '4' {
			return harness.Wanted("no key")
		}
		return nil
	})
	must("PUT", "/v2/auth/roles/r", `{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":[]}}}`)
	must("PUT", "/v2/auth/users/u", `{"user":"u","password":"pw","roles":["r"]}`)
	must("PUT", "/v2/auth/users/root", `{"user":"root","password":"rootpw"}`)
	must("PUT", "/v2/auth/enable", "")
}

func tool(t *testing.T, program string, words ...string) string {
	t.Helper()
	said, err := exec.Command(program, words...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", filepath.Base(program), words, err, said)
	}
	return string(said)
}

func newCluster(server *harness.Server) []string {
	return []string{"--data-dir", server.DataDir, "--name", server.Name, "--initial-cluster", server.Name + "=" + server.PeerURL,
		"--initial-advertise-peer-urls", server.PeerURL, "--initial-cluster-token", "tests"}
}

// TestImport takes over what a stopped or killed etcd 3.4 held of the v2 API: of its log alone, and of a snapshot with the
// log behind it. So does a start on etcd's folder. A backup of ours holds it again, and etcd 3.7 passes it over.
func TestImport(t *testing.T) {
	t.Parallel()
	programs := harness.Programs(t)
	for _, c := range []struct {
		name   string
		flags  []string
		signal syscall.Signal
	}{
		{"log", nil, syscall.SIGKILL},
		{"snapshot", []string{"--snapshot-count", "50"}, syscall.SIGKILL},
		{"stopped", []string{"--snapshot-count", "20"}, syscall.SIGTERM},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			old := harness.NewServer(t, oldEtcd(t), "old", append(c.flags, "--enable-v2=true")...)
			old.Start("", "new")
			old.AwaitReady()
			awaitIndex(t, old)
			fill(t, old)
			old.Signal(c.signal)
			old.AwaitExit(harness.ReadyLimit)
			// What etcd holds is what it finds again: names that are no text are others once they were in a snapshot, and what came
			// to them later by the log goes nowhere.
			old.Start("", "new")
			old.AwaitReady()
			want := contents(t, old)
			old.Signal(c.signal)
			old.AwaitExit(harness.ReadyLimit)
			ours := harness.NewServer(t, programs.Server, "imported", "--enable-v2")
			t.Log(tool(t, programs.Utility, append([]string{"import", old.DataDir}, newCluster(ours)...)...))
			ours.Start("", "new")
			ours.AwaitReady()
			if got := contents(t, ours); got != want {
				t.Errorf("etcd held\n%s\nhere is\n%s", want, got)
			}
			old.Install(programs.Server)
			old.Start("", "new")
			old.AwaitReady()
			if got := contents(t, old); got != want {
				t.Errorf("etcd held\n%s\nafter a start on its folder there is\n%s", want, got)
			}
			if c.signal == syscall.SIGKILL {
				return
			}
			file := filepath.Join(t.TempDir(), "backup")
			tool(t, programs.Control, "--endpoints", ours.Endpoint(), "snapshot", "save", file)
			restored := harness.NewServer(t, programs.Server, "restored", "--enable-v2")
			tool(t, programs.Utility, append([]string{"snapshot", "restore", file}, newCluster(restored)...)...)
			peer := harness.NewServer(t, programs.Peer, "peer")
			tool(t, programs.PeerUtility, append([]string{"snapshot", "restore", file}, newCluster(peer)...)...)
			for _, server := range []*harness.Server{restored, peer} {
				server.Start("", "new")
				server.AwaitReady()
			}
			if got := contents(t, restored); got != want {
				t.Errorf("etcd held\n%s\na backup of ours holds\n%s", want, got)
			}
		})
	}
}
