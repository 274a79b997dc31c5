package migration

import (
	"os"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// A job that copies etcd's data file also reaches directories that this release has not migrated.
func TestACopyOfTheDataFileRestoresInEachClusterWithInheritedData(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	PutKey(t, s, "key", "value")
	restored := Restored(t, Programs(t).Utility, Programs(t).Server, Save(t, t.TempDir(), "s.db", s))
	awaitCopyWith(t, restored, "key")

	joined := NewServer(t, Programs(t).Server, "joined")
	admin, ctx := Connect(t, restored)
	_, err := admin.MemberAdd(ctx, []string{joined.PeerURL})
	Must(t, err)
	joined.Start("restored="+restored.PeerURL+",joined="+joined.PeerURL, "existing")
	awaitCopyWith(t, joined, "key")

	t.Run("migrated by the last release", func(t *testing.T) {
		Stop(s)
		Stop(become(s, LastRelease(t)))
		Must(t, os.RemoveAll(kept(t, s.DataDir)))
		awaitCopyWith(t, become(s, Programs(t).Server), "key")
	})
}
