package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// line is one line of the log.
type line struct {
	Level, Ts, Caller, Msg string
	fields                 map[string]any
}

var timestamp = regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$`)

// lines are what a member printed; each must be one JSON object with level, time, place and message.
func lines(t *testing.T, s *Server) []line {
	t.Helper()
	var found []line
	for text := range strings.Lines(s.LogText()) {
		var read line
		if json.Unmarshal([]byte(text), &read) != nil || json.Unmarshal([]byte(text), &read.fields) != nil {
			t.Errorf("no JSON object: %q", text)
			continue
		}
		if read.Level == "" || read.Caller == "" || read.Msg == "" || !timestamp.MatchString(read.Ts) {
			t.Errorf("level, ts, caller or msg: %q", text)
		}
		found = append(found, read)
	}
	return found
}

// A start whose quorum is missing waits, and gets ready when the others come, one by one.
func TestMembersThatComeOneByOne(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for name, binary := range map[string]string{"etcd": programs.Peer, "ours": programs.Server} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var members []*Server
			var urls []string
			for i := range 3 {
				member := NewServer(t, binary, fmt.Sprint("m", i))
				members = append(members, member)
				urls = append(urls, member.Name+"="+member.PeerURL)
			}
			initial := strings.Join(urls, ",")
			members[0].Start(initial, "new")
			Eventually(t, ReadyLimit, "the first member's start", func() error {
				text := members[0].LogText()
				if !strings.Contains(text, "serving peer traffic") && !strings.Contains(text, "a quorum of --initial-cluster must run") {
					return Wanted("a line")
				}
				return nil
			})
			if members[0].Healthy() == nil {
				t.Error("one of three is no quorum")
			}
			members[1].Start(initial, "new")
			members[0].AwaitReady()
			members[1].AwaitReady()
			members[2].Start(initial, "new")
			members[2].AwaitReady()
			for _, member := range members[:1] {
				for _, read := range lines(t, member) {
					if read.Level == "error" || read.Level == "fatal" {
						t.Errorf("%s: %v", read.Msg, read.fields)
					}
				}
			}
		})
	}
}

// A whole cluster with TLS on both sides is ready, used and stopped, and nothing waits for a timer.
func TestAClusterIsQuick(t *testing.T) {
	t.Parallel()
	const electionTimeout = 50 * time.Second
	began := time.Now()
	cluster := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		s.Secure(trustingAnybody(), "--auto-tls")
		s.SecurePeers("--peer-auto-tls", fmt.Sprint("--election-timeout=", electionTimeout.Milliseconds()))
	})
	client := Client(t, cluster.Members...)
	ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
	defer cancel()
	_, err := client.Put(ctx, "a", "1")
	Must(t, err)
	for _, member := range cluster.Members {
		member.Signal(syscall.SIGTERM)
	}
	for _, member := range cluster.Members {
		member.AwaitExit(ReadyLimit)
	}
	if took := time.Since(began); took >= electionTimeout {
		t.Errorf("it took %s", took)
	}
}

// Settings with which no member can begin leave nothing behind.
func TestWrongSettingsLeaveNoFolder(t *testing.T) {
	t.Parallel()
	binary := Programs(t).Server
	url, clients := "http://"+Address(t), "http://"+Address(t)
	for _, flags := range [][]string{
		{"--initial-cluster=m1=" + url}, {"--initial-cluster=m0=http://10.0.0.9:1"}, {"--initial-cluster=m1=" + url, "--initial-cluster-state=existing"},
		{"--initial-cluster=m0=" + url, "--listen-client-urls=http://192.0.2.1:2379", "--advertise-client-urls=" + clients},
		{"--initial-cluster=m0=" + url, "--listen-client-urls=" + url, "--advertise-client-urls=" + url},
		{"--initial-cluster=m0=" + url, "--listen-client-urls=" + clients, "--advertise-client-urls=" + clients, "--auth-token=jwt,sign-method=RS256,priv-key=/nonexistent"},
	} {
		folder := filepath.Join(t.TempDir(), "data")
		words := append([]string{"--name=m0", "--data-dir", folder, "--initial-advertise-peer-urls", url, "--listen-peer-urls", url}, flags...)
		text, err := exec.Command(binary, words...).CombinedOutput()
		if err == nil {
			t.Errorf("%q started: %s", flags, text)
		}
		if _, err := os.Stat(folder); !os.IsNotExist(err) {
			t.Errorf("%q left %s behind", flags, folder)
		}
	}
}

// Log rotation and profilers send signals that Go programs ignore, such as SIGUSR1. Their default action would end a member.
func TestSignalsThatMeanNothing(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		s := Single(t, binary)
		for _, signal := range []syscall.Signal{
			syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM, syscall.SIGVTALRM, syscall.SIGPROF, syscall.SIGIO,
		} {
			s.Signal(signal)
			Eventually(t, ReadyLimit, fmt.Sprint(filepath.Base(binary), " after ", signal), s.Healthy)
		}
	}
}

// A container may begin before the one whose folder it takes over has ended.
func TestAFolderInUseIsWaitedFor(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Server)
	next := NewServer(t, Programs(t).Server, old.Name)
	next.DataDir = old.DataDir
	next.Start("", "new")
	Eventually(t, ReadyLimit, "word of the other process", func() error {
		if !strings.Contains(next.LogText(), "another process uses this directory") {
			return Wanted("%s", next.LogText())
		}
		return nil
	})
	Eventually(t, ReadyLimit, "the old one, which goes on", old.Healthy)
	old.Kill()
	next.AwaitReady()
}

// The same member started twice ends, and does not wait for itself.
func TestAMemberStartedTwiceEnds(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		first := Single(t, binary)
		twin := NewServer(t, binary, first.Name)
		twin.DataDir, twin.ClientURL, twin.PeerURL = first.DataDir, first.ClientURL, first.PeerURL
		twin.Start("", "new")
		if code := twin.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(twin.LogText(), "bind: address already in use") {
			t.Errorf("%s ended with %d: %s", binary, code, twin.LogText())
		}
		Eventually(t, ReadyLimit, "the first one, which goes on", first.Healthy)
	}
}

// A unit or script that was written for the beginning of a cluster must not keep a member with data down.
func TestDataOutlivesTheSettingsItBeganWith(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		s := Single(t, binary)
		s.Kill()
		s.AddFlags("--initial-cluster=stale", "--initial-cluster-state=existing")
		s.Start("", "new")
		s.AwaitReady()
	}
}

// With --initial-election-tick-advance=false, nobody asks for votes before an election timeout has passed since the start; by
// default, nobody waits for it.
func TestTheFirstElectionWaitsWhenAsked(t *testing.T) {
	t.Parallel()
	const timeout = 1500 * time.Millisecond
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			began := time.Now()
			StartCluster(t, binary, 3, "--initial-election-tick-advance=false", "--heartbeat-interval=100",
				fmt.Sprint("--election-timeout=", timeout.Milliseconds()))
			if took := time.Since(began); took < timeout {
				t.Errorf("ready after %s", took)
			}
		})
	}
	t.Run("by default", func(t *testing.T) {
		t.Parallel()
		if !OursIsQuorate(t) {
			t.Skip("etcd leaves it to chance: it waits for up to a second timeout")
		}
		began := time.Now()
		StartCluster(t, programs.Server, 3, "--heartbeat-interval=500", "--election-timeout=50000")
		if took := time.Since(began); took >= 50*time.Second {
			t.Errorf("ready after %s, which is an election timeout", took)
		}
	})
}
