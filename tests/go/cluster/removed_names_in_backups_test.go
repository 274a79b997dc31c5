package cluster

import (
	"path/filepath"
	"testing"

	. "quorate/tests/harness"
)

func TestARemovedNameStaysOutAfterAllDisksAreLost(t *testing.T) {
	for _, source := range []string{"backup", "snapshot"} {
		t.Run(source, func(t *testing.T) {
			a := newAutomatic(t, 3, "--initial-cluster-token=recovery", "--quorate-backup-to="+t.TempDir())
			a.found()
			a.awaitNewestLevel()
			first, removed := a.Members[0], a.Members[2]
			a.commands(first, "member", "remove", "m2")
			removed.AwaitExit(ReadyLimit)
			a.put(first, "key/1")
			awaitBackup(t, first)
			flags := []string{"--yes", "--fence=" + a.timeline()}
			if source == "snapshot" {
				file := filepath.Join(t.TempDir(), "snapshot.db")
				a.commands(first, "snapshot", "save", file)
				flags = append(flags, "--from="+file)
			}
			a.wipe(a.Members...)
			a.start(a.Members...)

			onRemoved := &automatic{ClusterOf(t, removed), t, a.first}
			onRemoved.recovers("must not start the recovered one", flags...)
			a.recovers("Left out: m2", flags...)
			waitsFor(t, removed, "was removed from this cluster")
			a.awaitVoters(first, "m0", "m1")
		})
	}
}
