package harness

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// MoveAway takes a backup directory from running members, and returns the function that brings it back. In the same step, a link to
// nothing takes its place. After a plain rename, a write that is under way would create the directory again.
func MoveAway(t *testing.T, directory string) func() {
	t.Helper()
	away := directory + ".away"
	Must(t, os.Symlink(directory+".absent", away))
	exchange := func() {
		t.Helper()
		Must(t, unix.Renameat2(unix.AT_FDCWD, directory, unix.AT_FDCWD, away, unix.RENAME_EXCHANGE))
	}
	exchange()
	return exchange
}
