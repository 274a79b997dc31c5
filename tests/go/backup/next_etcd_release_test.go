package backup

import (
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestBackupsOfTheNextReleaseTravelBothWays(t *testing.T) {
	t.Parallel()
	t.Run("from etcd", func(t *testing.T) {
		t.Parallel()
		s := Single(t, Programs(t).Next)
		Fill(t, s, true)
		SameText(t, "the data", Account(t, Restored(t, Programs(t).Utility, Programs(t).Server, SaveAtNext(t, s))), Account(t, s))
	})
	t.Run("to etcd", func(t *testing.T) {
		t.Parallel()
		s := Single(t, Programs(t).Server, "--quorate-etcd-version=3.8")
		Fill(t, s, true)
		SameText(t, "the data", Account(t, Restored(t, Programs(t).PeerUtility, Programs(t).Next, SaveAtNext(t, s))), Account(t, s))
	})
}
