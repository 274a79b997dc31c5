package backup

import (
	"net/http"
	"net/http/httptest"
	"strings"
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
		"two lines":    {"s3://bucket/place", "AWS_SESSION_TOKEN=one\ntwo", "check the URL, the endpoint and the credentials"},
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

func TestBracketsInADiscoveryURLAreRefused(t *testing.T) {
	p := newPlace(t)
	p.expect(RunTool(t, t.TempDir(), p.quorate, "server", "--discovery=http://127.0.0.1:9/<token>", "--listen-peer-urls=http://"+Address(t),
		"--listen-client-urls=http://"+Address(t), "--advertise-client-urls=http://127.0.0.1:9"), 1, "is no URL of the form")
}

func TestTheBackupGoesOnInEachNewHistory(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s, "--keep=99h")
	p.write(s, "first")

	restart(s, "--force-new-cluster")
	p.write(s, "forced")
	p.expect(p.value(), 0, "forced")

	Stop(s)
	recovered := NewServer(t, Programs(t).Server, "recovered")
	p.expect(RunTool(t, "", p.quorate, "utl", "recover", s.DataDir, "--yes", "--data-dir", recovered.DataDir, "--name=recovered",
		"--initial-advertise-peer-urls", recovered.PeerURL), 0, "The backup continues")
	recovered.Start("", "new")
	recovered.AwaitReady()
	p.write(recovered, "recovered")
	p.expect(p.value(), 0, "recovered")

	Stop(recovered)
	restored := NewServer(t, Programs(t).Server, "restored", "--quorate-backup-to", p.path)
	p.expect(p.backup("restore", "--data-dir", restored.DataDir, "--name=restored", "--initial-cluster=restored="+restored.PeerURL,
		"--initial-advertise-peer-urls", restored.PeerURL), 0, "use `quorate recover`")
	restored.Start("", "new")
	restored.AwaitReady()
	p.write(restored, "restored")
	p.await(restored, 0, "everything for 99h")
	p.expect(p.value(), 0, "restored")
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

const flagOverruled = "the cluster has followed another member's --quorate-backup-to; this member's flag has no effect until its next start"
