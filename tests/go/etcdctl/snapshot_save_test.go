package etcdctl

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	. "quorate/tests/harness"
)

// A snapshot does not take the place of what is no file: as root that could be a device that every program uses.
func TestOurSnapshotReplacesNoDevice(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Peer)
	path := filepath.Join(t.TempDir(), "pipe")
	Must(t, syscall.Mkfifo(path, 0o600))
	text, err := exec.Command(programs.Control, "--endpoints", server.ClientURL, "snapshot", "save", path).CombinedOutput()
	if found, statErr := os.Stat(path); statErr != nil || found.Mode()&os.ModeNamedPipe == 0 {
		t.Errorf("the pipe was replaced: %v, %v", found, statErr)
	}
	if err == nil || !strings.Contains(string(text), "is not a regular file") {
		t.Errorf("%v: %s", err, text)
	}
}

// Two backups under one name would write into the same unfinished file, and the saved file could be a mixture. The unfinished
// file is locked.
func TestOurSnapshotsKeepApart(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	server := Single(t, programs.Server)
	path := filepath.Join(t.TempDir(), "s.db")
	save := func() (string, error) {
		text, err := exec.Command(programs.Control, "--endpoints", server.ClientURL, "snapshot", "save", path).CombinedOutput()
		return string(text), err
	}
	part, err := os.Create(path + ".part")
	Must(t, err)
	Must(t, second(part.WriteString("of another process")))
	Must(t, syscall.Flock(int(part.Fd()), syscall.LOCK_EX))
	said, err := save()
	if text, _ := os.ReadFile(part.Name()); err == nil || !strings.Contains(said, "another process writes it") || string(text) != "of another process" {
		t.Errorf("%v: %s, and the other one has %.100q", err, said, text)
	}
	// What a process left that was killed is in nobody's way.
	Must(t, part.Close())
	said, err = save()
	Must(t, err)
	if out, err := exec.Command(programs.PeerUtility, "snapshot", "status", path).CombinedOutput(); err != nil {
		t.Errorf("%s: %v: %s", said, err, out)
	}
}

// The system's error says only that there is no space. The client adds the name of the file.
func TestOurSnapshotMeetsAFullDisk(t *testing.T) {
	t.Parallel()
	peer, ours := onEtcd(t)
	for _, s := range []*session{peer, ours} {
		Must(t, os.Symlink("/dev/full", filepath.Join(s.dir, "s.db.part")))
	}
	alike(t, peer, ours, []command{{args: "snapshot save %DIR/s.db"}})
}
