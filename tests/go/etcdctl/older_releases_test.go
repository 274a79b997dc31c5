package etcdctl

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// olderRelease has the programs of etcd 3.4 or 3.5.
type olderRelease struct{ version, server, control string }

func onOlderReleases(t *testing.T, test func(t *testing.T, release olderRelease)) {
	t.Parallel()
	if !OursIsQuorate(t) {
		t.Skip("etcd 3.7 has dropped these")
	}
	for _, release := range []olderRelease{{"3.4", Releases(t)[0], Programs(t).OldControl}, {"3.5", Of35(t, "etcd"), Of35(t, "etcdctl")}} {
		t.Run(release.version, func(t *testing.T) {
			t.Parallel()
			test(t, release)
		})
	}
}

// printedAs runs a tool with the variable that selects a release, and returns its standard output and its exit code.
func printedAs(version, folder, tool string, words ...string) (string, int) {
	command := exec.Command(tool, words...)
	command.Dir, command.Env = folder, append(os.Environ(), "QUORATE_ETCD_VERSION="+version)
	text, _ := command.Output()
	return string(text), command.ProcessState.ExitCode()
}

// Both tools ask the same old server, so only times and what depends on their width may differ.
func TestTheOutputOfOlderReleases(t *testing.T) {
	onOlderReleases(t, func(t *testing.T, release olderRelease) {
		s, folder := Single(t, release.server), t.TempDir()
		run := func(tool, line string) string {
			text, code := printedAs(release.version, folder, tool, append([]string{"--endpoints", s.ClientURL}, strings.Fields(line)...)...)
			if strings.Contains(line, "health") {
				text = regexp.MustCompile(`[0-9.]+[mµ]?s|-+| +`).ReplaceAllString(text, "")
			}
			return fmt.Sprintf("%sexit code %d", text, code)
		}
		run(release.control, "put key value")
		run(release.control, "snapshot save whole.db")
		whole, err := os.ReadFile(filepath.Join(folder, "whole.db"))
		Must(t, err)
		Must(t, os.WriteFile(filepath.Join(folder, "cut.db"), whole[:5000], 0o600))

		lines := []string{"del x y", "defrag", "get key -w fields --hex", "member list -w json --hex", "snapshot save again.db", "endpoint health"}
		for _, command := range []string{"member list", "endpoint status", "endpoint hashkv", "snapshot status whole.db"} {
			lines = append(lines, command, command+" -w table", command+" -w fields")
		}
		for _, line := range append(lines, "snapshot status whole.db -w json", "endpoint health -w table") {
			if got, want := run(Programs(t).Control, line), run(release.control, line); got != want {
				t.Errorf("%s prints\n%s\nand not\n%s", line, got, want)
			}
		}

		for _, line := range []string{"snapshot status cut.db", "snapshot restore cut.db", "member lsit", "migrate"} {
			if got := run(Programs(t).Control, line); strings.HasSuffix(got, "exit code 0") {
				t.Errorf("%s succeeds", line)
			}
		}
	})
}

// A backup goes to Quorate and back, each time with the commands of the old release.
func TestTheBackupScriptsOfOlderReleases(t *testing.T) {
	onOlderReleases(t, func(t *testing.T, release olderRelease) {
		folder, ours := t.TempDir(), Programs(t)
		must := func(tool string, words ...string) string {
			t.Helper()
			text, code := printedAs("", folder, tool, words...)
			if code != 0 {
				t.Fatalf("%s %v exits with %d", tool, words, code)
			}
			return text
		}
		move := func(from *Server, tool, server string) *Server {
			to := NewServer(t, server, "m0")
			must(tool, "--endpoints", from.ClientURL, "snapshot", "save", "backup.db")
			must(tool, "snapshot", "restore", "backup.db", "--data-dir", to.DataDir, "--name", to.Name,
				"--initial-cluster", "m0="+to.PeerURL, "--initial-advertise-peer-urls", to.PeerURL)
			must(tool, "defrag", "--data-dir", to.DataDir)
			to.Start("", "new")
			to.AwaitReady()
			return to
		}

		first := Single(t, release.server)
		must(release.control, "--endpoints", first.ClientURL, "put", "a", "in etcd")
		quorate := move(first, ours.Control, ours.Server)
		must(release.control, "--endpoints", quorate.ClientURL, "put", "b", "in Quorate")
		// An old runbook restores with the old tool, which leaves the snapshot's members in the data file.
		move(quorate, release.control, ours.Server)
		back := move(quorate, release.control, release.server)
		if got := must(release.control, "--endpoints", back.ClientURL, "get", "--prefix", ""); got != "a\nin etcd\nb\nin Quorate\n" {
			t.Errorf("etcd has %q", got)
		}

		// The data file still lists the members of the snapshot, which a second migration must not wait for.
		ClusterOf(t, back).Change(back, syscall.SIGTERM, ours.Server)
		back.AwaitReady()
	})
}

// The member changes in place, with every default of the old release spelled out.
// These writes come from the log, and newer releases would have refused the grant and the transaction.
func TestWhatAKilledEtcd34HasAllowedIsKept(t *testing.T) {
	t.Parallel()
	s, control := Single(t, Releases(t)[0], "--backend-batch-interval=1h", "--bcrypt-cost=4"), Programs(t).Control
	must := func(words ...string) string {
		text, code := printedAs("", t.TempDir(), control, append([]string{"--endpoints", s.ClientURL}, words...)...)
		if code != 0 {
			t.Fatalf("%v exits with %d", words, code)
		}
		return text
	}
	must("user", "add", "root:p")
	for _, line := range []string{"user add app:p", "role add app", "role grant-permission app readwrite key2", "user grant-role app app"} {
		must(strings.Fields(line)...)
	}
	// This permission has no key, and allows nothing in etcd.
	reply, err := http.Post(s.ClientURL+"/v3/auth/role/grant", "", strings.NewReader(`{"name":"app","perm":{"permType":2,"range_end":"AA=="}}`))
	Must(t, err)
	Must(t, reply.Body.Close())
	must("auth", "enable")
	lease := strings.Fields(must("lease", "grant", "900"))[1]
	must("--user=root:p", "put", "key", "acknowledged", "--lease", lease)
	txn := exec.Command(control, "--endpoints", s.ClientURL, "--user=app:p", "txn")
	txn.Stdin = strings.NewReader("\nput key2 too --lease=" + lease + "\n\n\n")
	Must(t, txn.Run())

	// The files do not tell whether etcd has carried out the transaction. The remedy is to let etcd finish its work.
	c := ClusterOf(t, s)
	c.Change(s, syscall.SIGKILL, Programs(t).Server)
	if s.AwaitExit(ReadyLimit) == 0 || !strings.Contains(s.LogText(), "only etcd can decide") {
		t.Fatal("Quorate guesses")
	}

	// etcd serves clients before it handles SIGTERM, which until then ends it as SIGKILL does. It notifies systemd afterwards.
	socket, variable := NotifySocket(t)
	s.Environment = append(s.Environment, variable)
	c.Change(s, syscall.SIGKILL, Releases(t)[0])
	AwaitNotified(t, socket)
	c.Change(s, syscall.SIGTERM, Releases(t)[0])
	s.AwaitReady()
	must("--user=root:p", "put", "key3", "later", "--lease", strings.Fields(must("lease", "grant", "900"))[1])

	c.Change(s, syscall.SIGKILL, Programs(t).Server)
	s.AwaitReady()
	if got := must("--user=root:p", "get", "--prefix", "key"); got != "key\nacknowledged\nkey2\ntoo\nkey3\nlater\n" {
		t.Errorf("Quorate has %q", got)
	}
	if _, code := printedAs("", t.TempDir(), control, "--endpoints", s.ClientURL, "--user=app:p", "get", "key"); code == 0 {
		t.Error("a permission without a key allows another user's key")
	}
}

func TestTheDirectoryOfAV2ProxyMakesNoMember(t *testing.T) {
	t.Parallel()
	s := NewServer(t, Programs(t).Server, "m0")
	Must(t, os.MkdirAll(filepath.Join(s.DataDir, "proxy"), 0o700))
	Must(t, os.WriteFile(filepath.Join(s.DataDir, "proxy", "cluster"), []byte(`{"PeerURLs":["http://127.0.0.1:1"]}`), 0o600))
	s.Start("", "new")
	if s.AwaitExit(ReadyLimit) == 0 || !strings.Contains(s.LogText(), "etcd gateway start") {
		t.Error("the start is not refused with its remedy")
	}
}

func TestTheServerOfOlderReleases(t *testing.T) {
	onOlderReleases(t, func(t *testing.T, release olderRelease) {
		s := NewServer(t, release.server, "m0", "--proxy=off", "--discovery-fallback=proxy", "--proxy-read-timeout=0", "--enable-v2=true")
		s.AddFlags(map[string][]string{"3.4": {"--logger=capnslog", "--debug=false"}, "3.5": {"--v2-deprecation=not-yet"}}[release.version]...)
		s.Environment = []string{"ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=true"}
		ask := func(method, path, body string) string {
			request, err := http.NewRequest(method, s.ClientURL+path, strings.NewReader(body))
			Must(t, err)
			request.Close = true
			reply, err := http.DefaultClient.Do(request)
			Must(t, err)
			defer reply.Body.Close()
			text, err := io.ReadAll(reply.Body)
			Must(t, err)
			return string(text)
		}
		survey := func() (answers, metrics []string) {
			s.Start("", "new")
			s.AwaitReady()
			ask("POST", "/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`)
			for _, body := range []string{`{}`, `{"key":"YQ==\n"}`, `{"key":[97]}`, `{"key":"eg==","key":"YQ=="}`} {
				answers = append(answers, regexp.MustCompile(`"(error|value)":"[^"]*"`).FindString(ask("POST", "/v3/kv/range", body)))
			}
			ask("PUT", "/v2/keys/a?value=1", "")
			ask("GET", "/v2/keys/", "")
			ask("GET", "/v2/keys/absent", "")
			return answers, regexp.MustCompile(`(?m)^# TYPE etcd_.*|^etcd_http_(received|failed)_total.*`).FindAllString(ask("GET", "/metrics", ""), -1)
		}

		wantAnswers, wantMetrics := survey()
		s.Signal(syscall.SIGTERM)
		s.AwaitExit(ReadyLimit)
		s.Install(Programs(t).Server)
		answers, metrics := survey()
		if !slices.Equal(answers, wantAnswers) || slices.Contains(answers, "") {
			t.Errorf("the gateway answers %q, not %q", answers, wantAnswers)
		}
		for _, metric := range wantMetrics {
			if !slices.Contains(metrics, metric) {
				t.Errorf("/metrics lacks %s", metric)
			}
		}

		if !s.Logs("Quorate differs from etcd "+release.version) || strings.Contains(s.LogText(), "The v2 API is on") {
			t.Error("the first start does not name the differences of this configuration")
		}
		if !strings.Contains(ask("GET", "/metrics", ""), `{name="InitialCorruptCheck",stage="ALPHA"} 1`) {
			t.Error("the variable has no effect")
		}
	})
}
