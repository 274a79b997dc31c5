package faults

import (
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// TestRollingUpgrade upgrades three members one after the other, under traffic, with every member as the leader at every step.
// Half-way each command of a higher feature level is refused or takes its old way, and a member can go back.
func TestRollingUpgrade(t *testing.T) {
	t.Parallel()
	old, present := Earlier(t, Release02), Programs(t).Server
	f := newField(t, old, 1, nemesis{})
	f.traffic = startTraffic(t, 1, f.Members, f.net.host(firstClient), f.net.host(firstClient+1))
	f.traffic.goesOn("the start", enough)
	first, last := f.Members[0], f.Members[2]
	install := func(s *Server, binary string) {
		s.Install(binary)
		f.restart(s)
	}

	install(first, present)
	install(first, old)
	for _, s := range f.Members {
		install(s, present)
		for _, leader := range f.Members {
			client := connect(t, f.observer, f.Leader())
			if status, err := leader.Status(); err == nil {
				client.MoveLeader(limited(t), status.Header.MemberId)
			}
			client.Close()
			f.traffic.goesOn("an upgrade", 5*enough)
			if s != last {
				f.triesNewCommandsEarly(first, last)
			}
		}
	}

	f.awaitLevel(newestLevel, f.Members...)
	if text, err := f.control(first, "backup", "start", t.TempDir()); err != nil {
		t.Errorf("a backup does not start after the upgrade: %v: %s", err, text)
	}
	f.control(first, "backup", "stop")
	f.endsV2Key(first)
	seen := f.traffic.settle(connect(t, f.observer, f.Members...))
	f.Equal()
	for _, problem := range check(seen) {
		t.Error(problem)
	}

	last.Kill()
	last.Install(old)
	f.Start(last)
	if code := last.AwaitExit(ReadyLimit); code == 0 || !strings.Contains(last.LogText(), "use a matching release") {
		t.Errorf("the earlier release ends with %d on a folder of the upgraded cluster", code)
	}
}

// newestLevel is the feature level of this release.
const newestLevel = "6"

func TestRollingUpgradeFromTheLastRelease(t *testing.T) {
	t.Parallel()
	upgradeWithABackup(t, Earlier(t, LastRelease), "5")
}

func TestRollingUpgradeFromRelease06(t *testing.T) {
	t.Parallel()
	upgradeWithABackup(t, Earlier(t, Release06), "5")
}

func TestRollingUpgradeFromRelease05(t *testing.T) {
	t.Parallel()
	upgradeWithABackup(t, Earlier(t, Release05), "5")
}

func TestRollingUpgradeFromLevel4(t *testing.T) {
	t.Parallel()
	upgradeWithABackup(t, Earlier(t, Release04), "4")
}

// The history gets its id at the end of this upgrade.
func TestRollingUpgradeFromLevel3(t *testing.T) {
	t.Parallel()
	upgradeWithABackup(t, Earlier(t, Release03), "3")
}

// upgradeWithABackup upgrades three members of a feature level under traffic, with a backup that runs. The first member also goes back
// once. A restore replays the log of both releases.
func upgradeWithABackup(t *testing.T, old, level string) {
	present, place := Programs(t).Server, t.TempDir()
	f := newField(t, old, 1, nemesis{})
	first := f.Members[0]
	f.awaitLevel(level, f.Members...)
	if text, err := f.control(first, "backup", "start", place); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	// If the uploader ended before its first copy, the backup would begin later and say so.
	f.awaitUpload(first)
	f.traffic = startTraffic(t, 1, f.Members, f.net.host(firstClient), f.net.host(firstClient+1))

	for step, binary := range []string{present, old, present, present, present} {
		s := f.Members[max(0, step-2)]
		f.awaitLevel(level, s)
		s.Install(binary)
		f.restart(s)
		f.traffic.goesOn("an upgrade", 5*enough)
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
}

// TestAnEarlierReleaseCannotJoin adds a member of an earlier release to a cluster whose level has risen.
func TestAnEarlierReleaseCannotJoin(t *testing.T) {
	t.Parallel()
	old := Earlier(t, Release02)
	first := Single(t, Programs(t).Server)
	(&field{t: t}).awaitLevel(newestLevel, first)
	guest := NewServer(t, old, "guest")
	_, err := Client(t, first).MemberAddAsLearner(limited(t), []string{guest.PeerURL})
	Must(t, err)

	guest.Start(first.Name+"="+first.PeerURL+",guest="+guest.PeerURL, "existing")
	for _, s := range []*Server{guest, first} {
		Eventually(t, ReadyLimit, "the reason in the log of "+s.Name, func() error {
			if !strings.Contains(s.LogText(), "too old for the feature level of its cluster") {
				return Wanted("it is not there")
			}
			return nil
		})
	}
}

// triesNewCommandsEarly asks an upgraded member while another one is not upgraded. The traffic tries the renewals.
func (f *field) triesNewCommandsEarly(upgraded, behind *Server) {
	f.t.Helper()
	f.awaitLevel("0", upgraded)
	text, err := f.control(upgraded, "backup", "start", f.t.TempDir())
	if err == nil || !strings.Contains(text, "all members must run Quorate 0.3 or later") || !strings.Contains(text, behind.Name) {
		f.t.Errorf("a backup in the middle of an upgrade: %v: %s", err, text)
	}

	client := connect(f.t, f.observer, upgraded)
	granted, err := client.Grant(limited(f.t), 60)
	Must(f.t, err)
	if left, err := client.TimeToLive(limited(f.t), granted.ID); err != nil || left.TTL < 30 {
		f.t.Errorf("the time of a lease in the middle of an upgrade: %v, %v", left, err)
	}
	_, err = client.Revoke(limited(f.t), granted.ID)
	Must(f.t, err)
	f.endsV2Key(upgraded)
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
