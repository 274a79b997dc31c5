package harness

import (
	"hash/crc32"
	"os"
	"testing"
)

// OursIsQuorate tells whether the server under test is ours: real etcd in its place lacks what only Quorate has.
func OursIsQuorate(t testing.TB) bool {
	t.Helper()
	programs := Programs(t)
	server, err := os.Stat(programs.Server)
	if err != nil {
		t.Fatal(err)
	}
	peer, err := os.Stat(programs.Peer)
	if err != nil {
		t.Fatal(err)
	}
	return !os.SameFile(server, peer)
}

// ownFlags has clients served as on a machine with many processors in half of the tests. Their names say in which, so that a run
// repeats. A program that is no test measures the defaults.
func ownFlags(t testing.TB, binary string) []string {
	if !testing.Testing() || !IsQuorate(t, binary) || crc32.ChecksumIEEE([]byte(t.Name()))%2 == 0 {
		return nil
	}
	return []string{"--quorate-client-threads=3"}
}

// OnBoth runs a test with real etcd and with our server, side by side.
func OnBoth(t *testing.T, test func(t *testing.T, binary string)) {
	for name, binary := range map[string]string{"etcd": Programs(t).Peer, "ours": Programs(t).Server} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, binary)
		})
	}
}

// IsQuorate tells whether a server's binary is Quorate's.
func IsQuorate(t testing.TB, binary string) bool {
	return binary == Programs(t).Server && OursIsQuorate(t)
}

// OursAlone starts our server for a test that etcd would fail, or skips the test.
func OursAlone(t testing.TB, flags ...string) *Side {
	if !OursIsQuorate(t) {
		t.Skip("etcd has other bounds")
	}
	return NewSide(Single(t, Programs(t).Server, flags...))
}
