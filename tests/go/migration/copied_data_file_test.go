package migration

import (
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// copyFails wants that start scripts find the member's data file, and that backup jobs cannot copy it.
func copyFails(t *testing.T, s *Server) {
	t.Helper()
	s.AwaitReady()
	Succeed(t, "", "sh", "-c", `test -f "$0" && test -s "$0"`, dataFile(s))
	for _, job := range []string{`cp "$0" copy`, `cp -p "$0" copy`, `cat "$0"`, `gzip -c < "$0"`, `tar -chf copy.tar "$0"`} {
		if got := RunTool(t, t.TempDir(), "sh", "-c", job, dataFile(s)); got.Code == 0 {
			t.Errorf("%s: %s succeeds", s.Name, job)
		}
	}

	got := RunTool(t, t.TempDir(), Programs(t).Utility, "snapshot", "restore", dataFile(s), "--skip-hash-check")
	if got.Code == 0 || !strings.Contains(got.Stderr, "snapshot save") {
		t.Errorf("%s: the restore does not name the remedy: %+v", s.Name, got)
	}
}

func TestACopyOfTheDataFileFailsAfterAMigration(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	Stop(s)
	PutKey(t, become(s, Programs(t).Server), "key", "value")
	want := state(t, s)
	copyFails(t, s)
	Stop(s)

	// The whole directory can be copied, and the copy keeps etcd out.
	original := s.DataDir
	for _, job := range []string{`cp -a "$0"/. .`, `cp -r "$0"/. .`, `tar -C "$0" -c . | tar -x`} {
		s.DataDir = t.TempDir()
		Succeed(t, s.DataDir, "bash", "-o", "pipefail", "-c", job, original)
		if serves(t, s, Programs(t).Peer) {
			t.Fatalf("etcd serves after %s", job)
		}
		SameText(t, "the data after "+job, state(t, become(s, Programs(t).Server)), want)
		Stop(s)
	}
}
