package etcdctl

import (
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// etcdctl drops these arguments, and then does something else than was meant.
func TestArgumentsThatWouldBeDroppedAreRefused(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server)
	for _, words := range [][]string{
		{"put", "k", "hello", "world"},
		{"defrag", "10.0.0.1:2379"},
		{"role", "grant-permission", "r", "read", "", "z"},
		{"role", "grant-permission", "r", "read", "a", "b", "c"},
		{"role", "revoke-permission", "r", "", "z"},
	} {
		if said, err := runCtl(t, s, words...); err == nil || !strings.Contains(said, "too many arguments") {
			t.Errorf("%q: %v: %s", words, err, said)
		}
	}
}
