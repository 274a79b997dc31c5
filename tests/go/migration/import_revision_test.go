package migration

import (
	"path/filepath"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestAnImportOfALaggingMemberRepeatsNoRevision(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	c := StartCluster(t, programs.Peer, 3)
	leader, lagging := c.Leader(), c.Followers()[0]
	Stop(lagging)
	seen := PutKey(t, leader, "k", "missed")

	ours := NewServer(t, programs.Server, "imported")
	quorate := filepath.Join(filepath.Dir(programs.Control), "quorate")
	Succeed(t, "", quorate, append([]string{"utl", "import", lagging.DataDir}, RestoreFlags(ours)...)...)
	if next := PutKey(t, Begun(ours), "k", "next"); next <= seen {
		t.Errorf("revision %d follows %d", next, seen)
	}
}
