package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// The folder of `--wal-dir` is the log's own, wherever it lies: data moves between the places by `mv`, and the flag may name the place
// where the log lies without it.
func TestALogMayLieAnywhere(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			s := NewServer(t, binary, "m")
			inside, elsewhere := filepath.Join(s.DataDir, "member", "wal"), filepath.Join(t.TempDir(), "log")
			written := ""
			// Starts with a log there, finds what was written, and writes more.
			live := func(wal string) {
				t.Helper()
				s.AddFlags("--wal-dir=" + wal)
				s.Start("", "new")
				s.AwaitReady()
				c, ctx := Connect(t, s)
				if written != "" {
					reply, err := c.Get(ctx, "key")
					Must(t, err)
					if len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != written {
						t.Errorf("with the log in %q: %v, not %q", wal, reply.Kvs, written)
					}
				}
				written += "x"
				_, err := c.Put(ctx, "key", written)
				Must(t, err)
				Stop(s)
			}
			live(inside)
			live("")
			Must(t, os.Rename(inside, elsewhere))
			live(elsewhere)
			if binary == programs.Peer {
				return
			}
			// Where release 0.1.0 kept it.
			above := filepath.Join(t.TempDir(), "log")
			Must(t, os.Mkdir(above, 0o700))
			Must(t, os.Rename(elsewhere, filepath.Join(above, "wal")))
			live(above)
			live(above)
		})
	}
}

// A folder that is not there, or that nobody may read, is no lost member: what to do about those costs data.
func TestALostLogIsNamed(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	s := Single(t, programs.Server)
	c, ctx := Connect(t, s)
	_, err := c.Put(ctx, "key", "value")
	Must(t, err)
	Stop(s)
	wal := filepath.Join(s.DataDir, "member", "wal")
	refused := func(flags ...string) string {
		t.Helper()
		s.AddFlags(flags...)
		s.Start("", "existing")
		if code := s.AwaitExit(ReadyLimit); code == 0 {
			t.Errorf("%v: it ended with 0", flags)
		}
		return s.LogText()
	}
	elsewhere := filepath.Join(t.TempDir(), "unmounted")
	if said := refused("--wal-dir=" + elsewhere); !strings.Contains(said, "there is no log in "+elsewhere) {
		t.Errorf("a log that is not there: %s", said)
	}
	aside := filepath.Join(t.TempDir(), "wal")
	Must(t, os.Rename(wal, aside))
	Must(t, os.Mkdir(wal, 0o700))
	Must(t, os.WriteFile(filepath.Join(wal, "0000000000000001.wal"), nil, 0o600))
	if said := refused("--wal-dir="); !strings.Contains(said, "cannot read the log's first segment") {
		t.Errorf("a log that is empty: %s", said)
	}
	Must(t, os.RemoveAll(wal))
	Must(t, os.Rename(aside, wal))
	kept := filepath.Join(t.TempDir(), "store")
	Must(t, os.Rename(filepath.Join(s.DataDir, "member", "store"), kept))
	if said := refused("--wal-dir="); !strings.Contains(said, "there is a log in "+wal+", but no store") {
		t.Errorf("a store that is not there: %s", said)
	}
	for _, place := range []string{t.TempDir(), filepath.Join(s.DataDir, "member")} {
		if out := RunTool(t, t.TempDir(), programs.Utility, "check", place); out.Code == 0 || !strings.Contains(out.Stderr, "is no data directory of a member") {
			t.Errorf("check %s: %+v", place, out)
		}
	}
}

// Before its first checkpoint a member's store looks like a new one. A file in it says that there was a log, so that the member
// does not begin empty with a wrong --wal-dir.
func TestAKilledMemberMissesItsLog(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server)
	c, ctx := Connect(t, s)
	_, err := c.Put(ctx, "key", "value")
	Must(t, err)
	s.CloseConn()
	s.Kill()
	s.AddFlags("--wal-dir=" + filepath.Join(t.TempDir(), "unmounted"))
	s.Start("", "new")
	if code := s.AwaitExit(ReadyLimit); code == 0 || !strings.Contains(s.LogText(), "there is no log in") {
		t.Errorf("without its log it ended with %d: %s", code, s.LogText())
	}
	s.AddFlags("--wal-dir=")
	s.Start("", "new")
	s.AwaitReady()
	c, ctx = Connect(t, s)
	if reply, err := c.Get(ctx, "key"); err != nil || len(reply.Kvs) != 1 {
		t.Errorf("with its log: %v, %v", reply, err)
	}
}
