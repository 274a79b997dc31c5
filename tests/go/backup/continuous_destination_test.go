package backup

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestNoSettingOrAnswerOfAStorageEndsAMember(t *testing.T) {
	storage := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		w.Write([]byte("\x1b[2J" + strings.Repeat("no ", 1<<20)))
	}))
	t.Cleanup(storage.Close)

	for name, slip := range map[string]struct{ url, variable, wanted string }{
		"brackets":     {"s3://<bucket>/place", "AWS_REGION=a", "the name of a bucket"},
		"no scheme":    {"s3://bucket/place", "AWS_ENDPOINT=" + strings.TrimPrefix(storage.URL, "http://"), "must begin with https://"},
		"newline":      {"s3://bucket/place", "AWS_ACCESS_KEY_ID=test\n", "403 Forbidden"},
		"two lines":    {"s3://bucket/place", "AWS_SESSION_TOKEN=one\ntwo", "such as a line break"},
		"odd endpoint": {"s3://bucket/place", "AWS_ENDPOINT=" + storage.URL + "/a b", "cannot use the destination"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPlace(t)
			s := NewServer(t, Programs(t).Server, "m")
			s.Environment = []string{"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "AWS_ALLOW_HTTP=true", "AWS_ENDPOINT=" + storage.URL, slip.variable}
			s.Start("", "new")
			s.AwaitReady()

			got := p.ctl(s, "backup", "start", slip.url)
			p.expect(got, 1, slip.wanted)
			if len(got.Stderr) > 4_000 || strings.Contains(got.Stderr, "\x1b") {
				t.Errorf("the storage's text is not tamed: %q", got.Stderr)
			}
			PutKey(t, s, "k", "it still serves")
		})
	}
}

func TestATypoInTheFlagEndsNoBackupThatRuns(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	restart(s, "--quorate-backup-to", p.path+"x")
	s.AwaitLog("the backup keeps its destination: that of --quorate-backup-to does not work")
	p.write(s, "later")
	p.expect(p.value(), 0, "later")
}

func TestAChangeOfTheLeaderMovesNoBackupBack(t *testing.T) {
	p := newPlace(t)
	c := StartCluster(t, Programs(t).Server, 3, "--quorate-backup-to", t.TempDir())
	old, changed := c.Leader(), c.Followers()[0]
	p.await(old, 0, "Everything is uploaded")
	lead := func(s *Server) {
		Eventually(t, ReadyLimit, "the leadership of "+s.Name, func() error {
			status, err := s.Status()
			if err == nil {
				_, err = Client(t, c.Leader()).MoveLeader(t.Context(), status.Header.MemberId)
			}
			return err
		})
	}

	restart(changed, "--quorate-backup-to", p.path)
	lead(changed)
	p.await(old, 0, "Backup to "+p.path)
	lead(old)
	old.AwaitLog(flagOverruled)
	p.write(old, "later")
	p.expect(p.value(), 0, "later")
}

// awaitPath waits until a path matches the pattern.
func awaitPath(t *testing.T, pattern ...string) {
	t.Helper()
	Eventually(t, noticeLimit, filepath.Join(pattern...), func() error {
		if found, err := filepath.Glob(filepath.Join(pattern...)); len(found) == 0 {
			return Wanted("no match: %v", err)
		}
		return nil
	})
}

// giveUpStart ends the client of a start whose check waits for a paused member. It returns the leader and that member.
func (p *place) giveUpStart(c *Cluster, path string) (leader, paused *Server) {
	leader, paused = c.Leader(), c.Followers()[0]
	paused.Pause()
	start := exec.Command(p.quorate, "ctl", "--endpoints", leader.ClientURL, "backup", "start", path)
	Must(p.t, start.Start())
	awaitPath(p.t, path, "*")
	start.Process.Kill()
	start.Wait()
	return leader, paused
}

func TestAStartThatWasGivenUpDoesNotOverruleAStop(t *testing.T) {
	p := newPlace(t)
	leader, paused := p.giveUpStart(StartCluster(t, Programs(t).Server, 3), p.path)
	p.ctl(leader, "backup", "stop")
	paused.Signal(syscall.SIGCONT)

	// This directory is the check's last step, so a series would be in the log before the put.
	awaitPath(t, p.path, "*", "log")
	PutKey(t, leader, "k", "later")
	p.expect(p.ctl(leader, "backup", "stop"), 1, "no backup is running")
}

func TestAStartThatWasGivenUpDoesNotOverruleTheNext(t *testing.T) {
	p := newPlace(t)
	leader, paused := p.giveUpStart(StartCluster(t, Programs(t).Server, 3), t.TempDir())
	var second sync.WaitGroup
	second.Go(func() { p.ctl(leader, "backup", "start", p.path) })
	awaitPath(t, p.path, "*")
	paused.Signal(syscall.SIGCONT)
	second.Wait()

	// These uploads take longer than the pause between two attempts of a start.
	for _, value := range []string{"one", "two", "three"} {
		p.write(leader, value)
	}
	p.expect(p.value(), 0, "three")
}

// A client whose network has failed seems to wait, like the first one here.
func TestAStartIsNotRepeatedOverAnotherOne(t *testing.T) {
	p := newPlace(t)
	c := StartCluster(t, Programs(t).Server, 3)
	leader, paused := c.Leader(), c.Followers()[0]
	paused.Pause()

	paths, outputs := []string{t.TempDir(), p.path}, make([]Output, 2)
	var starts sync.WaitGroup
	for number, path := range paths {
		starts.Go(func() { outputs[number] = p.ctl(leader, "backup", "start", path) })
		awaitPath(t, path, "*")
	}
	paused.Signal(syscall.SIGCONT)
	starts.Wait()

	winner := slices.IndexFunc(outputs, func(output Output) bool { return strings.Contains(output.Stdout, "running since") })
	if winner < 0 {
		t.Fatalf("%+v", outputs)
	}
	p.expect(outputs[1-winner], 1, "another command has moved or stopped the backup")
	p.await(leader, 0, "Backup to "+paths[winner]+": running")
}

// A playbook runs its command on every machine at the same time.
func TestStartsOnAllMembersBeginOneSeries(t *testing.T) {
	p := newPlace(t)
	c := StartCluster(t, Programs(t).Server, 3)
	for round, value := range []string{"first", "after a stop"} {
		var starts sync.WaitGroup
		for _, s := range c.Members {
			starts.Go(func() { p.expect(p.ctl(s, "backup", "start", p.path), 0, "running since") })
		}
		starts.Wait()

		p.write(c.Members[0], value)
		p.expect(p.value(), 0, value)
		if list := p.backup("list"); strings.Count(list.Stdout, "any moment from") != round+1 {
			t.Errorf("%+v", list)
		}
		p.expect(p.ctl(c.Members[0], "backup", "stop"), 0, "")
	}
}

const flagOverruled = "the cluster has followed another member's --quorate-backup-to; this member's flag has no effect until its next start"

func TestEveryMemberMustProveThePlace(t *testing.T) {
	p := newPlace(t)
	cluster := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) { s.WorkDir = t.TempDir() })
	asked, other := cluster.Members[0], cluster.Members[2]
	// This path leads each member to its own working folder.
	p.expect(p.ctl(asked, "backup", "start", "/proc/self/cwd"), 1, "all members need the same directory")

	Stop(other)
	other.AddFlags("--quorate-backup-key-file", keyFile(t, "a"))
	cluster.Start(other)
	cluster.AwaitReady()
	p.expect(p.ctl(asked, "backup", "start", p.path), 1, "m0 has no key")
	p.expect(p.ctl(asked, "backup", "status"), 0, "There is no backup")

	Stop(other)
	p.expect(p.ctl(asked, "backup", "start", p.path), 1, "the backup runs, but m2 did not prove")
	cluster.Start(other)
	p.await(asked, 0, "Warning: member m2 could not take over")
}

func TestOtherClustersLeaveABackupAlone(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	p.write(s, "original")
	order := regexp.MustCompile(`Order: (.*)`).FindStringSubmatch(p.await(s, 0, "Order:"))[1]
	Stop(s)

	clone := NewServer(t, Programs(t).Server, s.Name)
	Must(t, os.CopyFS(clone.DataDir, os.DirFS(s.DataDir)))
	clone.Start("", "new")
	clone.AwaitReady()
	PutKey(t, clone, "k", "clone")
	s.Start("", "new")
	p.await(clone, 1, "another cluster writes to this backup")
	p.expect(p.ctl(clone, "health"), 0, "If an old copy of the data directory was put back")
	p.expect(p.value(), 0, "original")

	p.start(clone, "--keep=0s", "--keep-hourly=0s", "--keep-daily=0s")
	p.write(s, "still the original")
	p.expect(p.backup("verify"), 1, "several clusters")
	p.expect(p.backup("prune", "--keep=0s"), 1, "several clusters")
	p.expect(p.backup("prune"), 0, "Removed")
	p.expect(p.backup("verify", "--order", order), 0, "The backup is whole")
	p.expect(p.value("--backup-order", order), 0, "still the original")
}
