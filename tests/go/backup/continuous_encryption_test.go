package backup

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// An encrypted backup in a folder: nothing of it can be read without the key, whoever is not root cannot change where it goes, and
// what was ordered holds over restarts.
func TestAContinuousBackupKeepsItsSecrets(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	dir := t.TempDir()
	target, key, other := filepath.Join(dir, "backup"), filepath.Join(dir, "key"), filepath.Join(dir, "other")
	Must(t, os.Mkdir(target, 0o700))
	Must(t, os.WriteFile(key, []byte(strings.Repeat("0123456789abcdef", 4)+"\n"), 0o600))
	Must(t, os.WriteFile(other, []byte(strings.Repeat("fedcba9876543210", 4)), 0o600))
	server := Single(t, programs.Server, "--quorate-backup-to", target, "--quorate-backup-key-file", key)
	link := filepath.Join(dir, "quorate")
	Must(t, os.Symlink(programs.Control, link))
	ctl := func(words ...string) Output {
		return RunTool(t, dir, link, append([]string{"ctl", "--endpoints", server.ClientURL}, words...)...)
	}
	expect := func(what Output, code int, words string) {
		t.Helper()
		if what.Code != code || !strings.Contains(what.Stdout+what.Stderr, words) {
			t.Errorf("%+v, not code %d and %q", what, code, words)
		}
	}
	uploaded := func(words string) {
		t.Helper()
		Eventually(t, ReadyLimit, words, func() error {
			if status := ctl("backup", "status"); !strings.Contains(status.Stdout, words) {
				return Wanted("%+v", status)
			}
			return nil
		})
	}
	for value := range 5 {
		expect(ctl("put", "secret-name", fmt.Sprint("secret-value-", value)), 0, "OK")
	}
	uploaded("revision 6 of")
	uploaded("Everything is uploaded.")
	Must(t, filepath.WalkDir(target, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == target {
			return err
		}
		if entry.IsDir() {
			if info, err := entry.Info(); err != nil || filepath.Dir(path) == target && info.Mode().Perm() != 0o700 {
				t.Errorf("others can look into %s: %v, %v", path, info.Mode(), err)
			}
			return nil
		}
		content, err := os.ReadFile(path)
		if bytes.Contains(content, []byte("secret")) {
			t.Errorf("%s can be read", path)
		}
		return err
	}))
	expect(RunTool(t, dir, link, "backup", "verify", target), 1, "it is encrypted: give the key")
	expect(RunTool(t, dir, link, "backup", "verify", target, "--key-file", other), 1, "the key does not fit")
	expect(RunTool(t, dir, link, "backup", "verify", target, "--key-file", key), 0, "restored revision 6 with 1 key")
	expect(RunTool(t, dir, link, "backup", "restore", target, "--to", "7", "--key-file", key, "--data-dir", "late"), 1, "leads only to revision 6")
	if _, err := os.Stat(filepath.Join(dir, "late")); err == nil {
		t.Error("a folder is left of a restore that failed")
	}

	// The cluster has forgotten what the backup still knows.
	expect(ctl("put", "secret-name", "mistaken"), 0, "OK")
	uploaded("revision 7 of")
	expect(ctl("compaction", "7"), 0, "compacted revision 7")
	expect(ctl("rollback", "secret-name", "--to", "6"), 1, "--backup=URL")
	expect(ctl("get", "secret-name", "--rev", "6"), 1, "--backup=URL")
	expect(ctl("get", "secret-name", "--rev", "6", "--backup", target, "--key-file", key), 0, "secret-value-4")
	expect(ctl("get", "secret-name", "--backup", target, "--key-file", key), 0, "mistaken")

	// A decrypted store that never has a name cannot be left behind by a signal.
	temporary, longAgo := t.TempDir(), time.Unix(1e9, 0)
	Must(t, os.Chtimes(temporary, longAgo, longAgo))
	Succeed(t, dir, "env", "TMPDIR="+temporary, link, "backup", "verify", target, "--key-file", key)
	if info, err := os.Stat(temporary); err != nil || !info.ModTime().Equal(longAgo) {
		t.Errorf("a name was made in the temporary directory: %v", err)
	}
	expect(ctl("rollback", "secret-name", "--to", "6", "--backup", target, "--key-file", key), 0, "Rolled back 1 key")
	expect(ctl("get", "secret-name"), 0, "secret-value-4")

	expect(ctl("backup", "start", "relative"), 1, "a directory needs its whole path")
	expect(ctl("backup", "start", filepath.Join(dir, "absent")), 1, "No such file")
	expect(ctl("backup", "start", dir), 1, "holds other things")
	expect(ctl("user", "add", "root:r"), 0, "")
	expect(ctl("user", "grant-role", "root", "root"), 0, "")
	expect(ctl("user", "add", "guest:g"), 0, "")
	expect(ctl("auth", "enable"), 0, "")
	for _, words := range [][]string{{"start", target}, {"stop"}, {"status"}} {
		expect(ctl(append([]string{"--user", "guest:g", "backup"}, words...)...), 1, "permission denied")
	}
	expect(ctl("--user", "root:r", "backup", "stop"), 0, "stopped")
	server.Signal(syscall.SIGTERM)
	server.AwaitExit(ReadyLimit)
	server.Start("", "new")
	server.AwaitReady()
	expect(ctl("--user", "root:r", "put", "secret-name", "late"), 0, "OK")
	expect(ctl("--user", "root:r", "backup", "status"), 0, "stopped")
	expect(ctl("--user", "root:r", "backup", "start"), 0, "running since")
	Eventually(t, ReadyLimit, "a second order", func() error {
		list := RunTool(t, dir, link, "backup", "list", target)
		if strings.Count(list.Stdout, "any moment from") != 2 {
			return Wanted("%+v", list)
		}
		return nil
	})
	// Users come along.
	restored := NewServer(t, programs.Server, "default")
	expect(RunTool(t, dir, link, "backup", "restore", target, "--key-file", key, "--data-dir", restored.DataDir), 0, "Restored")
	restored.Start("", "new")
	Eventually(t, ReadyLimit, "the restored member", func() error {
		got := RunTool(t, dir, link, "ctl", "--endpoints", restored.ClientURL, "--user", "root:r", "get", "secret-name")
		if got.Stdout != "secret-name\nlate\n" {
			return Wanted("%+v", got)
		}
		return nil
	})
	expect(RunTool(t, dir, link, "ctl", "--endpoints", restored.ClientURL, "get", "secret-name"), 1, "user name is empty")
	expect(RunTool(t, dir, link, "ctl", "--endpoints", restored.ClientURL, "--user", "root:r", "backup", "status"), 0, "There is no backup")
	expect(RunTool(t, dir, link, "ctl", "--endpoints", restored.ClientURL, "--user", "root:r", "health"), 0, "restored from one with a continuous backup")
}

func TestTheBackupFollowsANewKeyButEndsItsEncryptionOnlyWhenAsked(t *testing.T) {
	p := newPlace(t)
	old, newer := keyFile(t, "a"), keyFile(t, "b")
	s := Single(t, Programs(t).Server)
	p.start(s, "--keep-daily=87600h")

	restart(s, "--quorate-backup-key-file", old)
	p.await(s, 0, "encrypted with key")
	p.start(s, "--keep=240h")
	before := p.write(s, "before")
	oldID := regexp.MustCompile(`key [0-9a-f]{16}`).FindString(p.await(s, 0, "everything for 240h, each hour for 720h, each day for 87600h"))

	restart(s, "--quorate-backup-key-file", newer)
	PutKey(t, s, "k", "between")
	p.write(s, "after")
	p.await(s, 0, "Older restore points also need: "+oldID)
	p.expect(p.value("--key-file", newer), 0, "after")
	p.expect(p.value("--key-file", old, "--at", before), 0, "before")
	p.expect(p.value("--key-file", newer, "--at", before), 1, "it needs "+oldID)

	restart(s, "--quorate-backup-key-file=")
	p.await(s, 1, "it has no key")
	p.expect(p.ctl(s, "backup", "start"), 1, "--unencrypted")
	p.start(s, "--unencrypted")
	p.expect(p.value(), 0, "after")
}

func TestTheKeyChangesWhenTheLastMemberHasTheNewOne(t *testing.T) {
	p := newPlace(t)
	old, newer := keyFile(t, "a"), keyFile(t, "b")
	c := StartCluster(t, Programs(t).Server, 3, "--quorate-backup-to", p.path, "--quorate-backup-key-file", old)
	for _, s := range c.Members {
		p.write(s, "before "+s.Name)
		p.expect(p.value("--key-file", old), 0, "before "+s.Name)
		s.AddFlags("--quorate-backup-key-file", newer)
		c.Change(s, syscall.SIGTERM, Programs(t).Server)
		c.AwaitReady()
	}
	p.write(c.Leader(), "after")
	p.expect(p.value("--key-file", newer), 0, "after")
}

func TestTheKeyAndTheDestinationChangeInOneRestart(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server, "--quorate-backup-to", t.TempDir(), "--quorate-backup-key-file", keyFile(t, "a"))
	p.write(s, "before")

	newer := keyFile(t, "b")
	restart(s, "--quorate-backup-to", p.path, "--quorate-backup-key-file", newer)
	s.AwaitLog("the backup continues with the members' new key")
	p.write(s, "after")
	p.expect(p.value("--key-file", newer), 0, "after")
}
