package harness

import (
	"os"
	"path/filepath"
	"testing"
)

// Releases lists the programs of etcd 3.4, 3.7 and 3.8, and those that MORE_ETCDS lists like a PATH.
func Releases(t testing.TB) []string {
	t.Helper()
	releases := []string{program(t, "OLD_ETCD", "etcd-old"), Programs(t).Peer, Programs(t).Next}
	return append(releases, filepath.SplitList(os.Getenv("MORE_ETCDS"))...)
}
