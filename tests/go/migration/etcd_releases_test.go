// Package migration moves real etcd clusters to Quorate and back.
package migration

import (
	"path/filepath"
	"testing"

	. "quorate/tests/harness"
)

// oldEtcd is etcd 3.4.
func oldEtcd(t *testing.T) string { return Releases(t)[0] }

// onEachRelease runs a test with each release of etcd, side by side.
func onEachRelease(t *testing.T, test func(t *testing.T, binary string)) {
	onEach(t, Releases(t), test)
}

// onReleases is onEachRelease for a test whose subject differs little between the releases: CI runs it with just these.
func onReleases(t *testing.T, inCI []string, test func(t *testing.T, binary string)) {
	onEach(t, ByTier(inCI, Releases(t)), test)
}

func onEach(t *testing.T, binaries []string, test func(t *testing.T, binary string)) {
	for _, binary := range binaries {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			test(t, binary)
		})
	}
}
