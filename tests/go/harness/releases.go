package harness

import (
	"os"
	"path/filepath"
	"testing"
)

// Releases lists the programs of etcd 3.4 to 3.8, and those that MORE_ETCDS lists like a PATH.
func Releases(t testing.TB) []string {
	t.Helper()
	releases := []string{program(t, "OLD_ETCD", "etcd-old"), Of35(t, "etcd"), Of36(t, "etcd"), Programs(t).Peer, Programs(t).Next}
	return append(releases, filepath.SplitList(os.Getenv("MORE_ETCDS"))...)
}

// Of35 returns the program etcd, etcdctl or etcdutl of etcd 3.5.
func Of35(t testing.TB, name string) string {
	return filepath.Join(filepath.Dir(program(t, "OLD_ETCD", "etcd-old")), name+"-3.5")
}

// Of36 returns the program etcd or etcdutl of etcd 3.6.
func Of36(t testing.TB, name string) string {
	return filepath.Join(filepath.Dir(Of35(t, name)), name+"-3.6")
}

// LastRelease returns the server of Quorate's last release. Without it the test is skipped, or fails in a run that must have it.
func LastRelease(t testing.TB) string {
	t.Helper()
	if !OursIsQuorate(t) {
		t.Skip("etcd does not follow a release of Quorate")
	}
	path := os.Getenv("LAST_RELEASE")
	if path != "" {
		return path
	}
	if ByTier(os.Getenv("CI") != "", true) {
		t.Fatal("LAST_RELEASE names no program, and this run must test that release")
	}
	t.Skip("LAST_RELEASE names no program")
	return ""
}
