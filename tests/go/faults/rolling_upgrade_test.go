package faults

import (
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// The feature levels of the last release and of this one.
const lastLevel, newestLevel = "6", "7"

// TestRollingUpgrade upgrades three members under traffic, with a backup that runs. Half-way, each member leads once.
// The first member also goes back once. A restore replays the log of both releases.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	old, present, place := LastRelease(t), Programs(t).Server, t.TempDir()
	f := newField(t, old, 1, nemesis{})
	first, last := f.Members[0], f.Members[2]
	f.awaitLevel(lastLevel, f.Members...)
	if text, err := f.control(first, "backup", "start", place); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	// If the uploader ended before its first copy, the backup would begin later and say so.
	f.awaitUpload(first)
	f.traffic = startTraffic(t, 1, f.Members, f.net.host(firstClient), f.net.host(firstClient+1))

	for step, binary := range []string{present, old, present, present, present} {
		s := f.Members[max(0, step-2)]
		f.awaitLevel(lastLevel, s)
		s.Install(binary)
		f.restart(s)
		f.traffic.goesOn("an upgrade", 5*enough)
		if s == f.Members[1] {
			f.leadsInTurn()
		}
	}
	f.awaitLevel(newestLevel, f.Members...)
	for _, problem := range check(f.traffic.settle(connect(t, f.observer, f.Members...))) {
		t.Error(problem)
	}
	f.Equal()

	f.awaitUpload(first)
	verify := exec.Command(Programs(t).Control, "backup", "verify", place)
	verify.Args[0] = "quorate"
	if text, err := verify.CombinedOutput(); err != nil || !strings.Contains(string(text), "The backup is whole") {
		t.Errorf("%v: %s", err, text)
	}

	last.Kill()
	last.Install(old)
	f.Start(last)
	if code := last.AwaitExit(ReadyLimit); code == 0 || !strings.Contains(last.LogText(), "use a matching release") {
		t.Errorf("the last release ends with %d on a folder of the upgraded cluster", code)
	}
}

// The last release keeps old data below its own level for as long as a member is away, and this release serves no client at that level.
func TestRollingUpgradeFromALowLevel(t *testing.T) {
	t.Parallel()
	f := &field{t: t}
	c := socketCluster(t, LastRelease(t))
	upgraded, leader, away := c.Members[0], c.Members[1], c.Members[2]
	unpack(t, filepath.Join(fixtures, "0.7.0.cluster.tar.gz"), filepath.Dir(leader.DataDir))
	c.Start(upgraded)
	c.Start(leader)
	leader.AwaitReady()
	if c.Leader() != leader {
		upgraded, leader = leader, upgraded
	}
	f.awaitLevel("5", leader)

	upgraded.AddFlags("--election-timeout=20000")
	c.Change(upgraded, syscall.SIGKILL, Programs(t).Server)
	upgraded.AwaitReady()
	f.awaitLevel(lastLevel, upgraded, leader)
	c.Start(away)
	c.AwaitReady()
	holdsOld(t, upgraded, "first")
	c.Equal()
}

// leadsInTurn makes each member the leader under traffic.
func (f *field) leadsInTurn() {
	for _, leader := range f.Members {
		client := connect(f.t, f.observer, f.Leader())
		if status, err := leader.Status(); err == nil {
			client.MoveLeader(limited(f.t), status.Header.MemberId)
		}
		client.Close()
		f.traffic.goesOn("a change of leader", 5*enough)
		f.endsV2Key(f.Members[0])
	}
}

func (f *field) endsV2Key(s *Server) {
	f.t.Helper()
	timeToLive(f.t, s, http.MethodPut, "/v2/keys/ends", 1)
	Eventually(f.t, ReadyLimit, "the end of a v2 key", func() error {
		if !strings.Contains(f.page(s, "/v2/keys/ends"), "Key not found") {
			return Wanted("it is still there")
		}
		return nil
	})
}

func (f *field) awaitUpload(s *Server) {
	f.t.Helper()
	Eventually(f.t, 2*ReadyLimit, "the upload", func() error {
		if text, err := f.control(s, "backup", "status"); err != nil || !strings.Contains(text, "Everything is uploaded") {
			return Wanted("%v: %s", err, text)
		}
		return nil
	})
}

func (f *field) awaitLevel(level string, members ...*Server) {
	f.t.Helper()
	for _, s := range members {
		Eventually(f.t, ReadyLimit, "the feature level of "+s.Name, func() error {
			if !strings.Contains(f.page(s, "/metrics"), "\nquorate_cluster_feature_level "+level+"\n") {
				return Wanted("it is not %s", level)
			}
			return nil
		})
	}
}

func (f *field) page(s *Server, path string) string {
	f.t.Helper()
	reply, err := s.HTTP().Get(s.ClientURL + path)
	Must(f.t, err)
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	Must(f.t, err)
	return string(text)
}

// control runs our command line against one member, from the observer's host.
func (f *field) control(s *Server, arguments ...string) (string, error) {
	command := exec.Command(Programs(f.t).Control, append([]string{"ctl", "--endpoints", s.ClientURL}, arguments...)...)
	command.Args[0] = "quorate"
	var text []byte
	var err error
	f.observer.do(func() { text, err = command.CombinedOutput() })
	return string(text), err
}
