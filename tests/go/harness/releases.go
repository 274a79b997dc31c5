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

// Release is an earlier release of Quorate, as the variable that names its program.
type Release string

// CI has the last release, and the release check has all.
const (
	LastRelease Release = "LAST_RELEASE"
	// Release06 is the last one that compares no data in a takeover.
	Release06 Release = "RELEASE_0_6"
	// Release05 is the first one with the feature level 5.
	Release05 Release = "RELEASE_0_5"
	// Release04 has the feature level 4.
	Release04 Release = "RELEASE_0_4"
	// Release03 has the feature level 3.
	Release03 Release = "RELEASE_0_3"
	// Release02 is the last one without feature levels.
	Release02 Release = "RELEASE_0_2"
)

// Earlier returns the server of an earlier release. Without it the test is skipped, or fails in a run that must have it.
func Earlier(t testing.TB, release Release) string {
	t.Helper()
	if !OursIsQuorate(t) {
		t.Skip("etcd does not follow a release of Quorate")
	}
	path := os.Getenv(string(release))
	if path != "" {
		return path
	}
	if ByTier(release == LastRelease && os.Getenv("CI") != "", true) {
		t.Fatalf("%s names no program, and this run must test that release", release)
	}
	t.Skipf("%s names no program", release)
	return ""
}

// OnEachEarlier runs a test with the server of each earlier release.
func OnEachEarlier(t *testing.T, test func(t *testing.T, earlier string)) {
	for _, release := range []Release{LastRelease, Release06, Release05, Release04, Release03, Release02} {
		t.Run(string(release), func(t *testing.T) { test(t, Earlier(t, release)) })
	}
}
