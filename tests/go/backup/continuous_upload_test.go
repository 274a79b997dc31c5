package backup

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestTheLastWritesAreUploadedAtTheEnd(t *testing.T) {
	p := newPlace(t)
	flagged := t.TempDir()
	s := Single(t, Programs(t).Server, "--quorate-backup-to", flagged)
	p.start(s)
	p.write(s, "early")
	PutKey(t, s, "k", "before the signal")
	Stop(s)
	p.expect(p.value(), 0, "before the signal")

	stopped := time.Now().Add(time.Second).Truncate(time.Second)
	Eventually(t, ReadyLimit, "the next second", func() error {
		if time.Now().Before(stopped) {
			return Wanted("%s", stopped)
		}
		return nil
	})
	s.Start("", "new")
	p.await(s, 0, "Backup to "+p.path)
	p.write(s, "early")
	p.expect(p.value("--at", stopped.Format(time.RFC3339)), 0, "before the signal")
	PutKey(t, s, "k", "before the stop")
	p.expect(p.ctl(s, "backup", "stop"), 0, "stopped")
	p.expect(p.value(), 0, "before the stop")
	p.expect(p.value("--at", time.Now().Add(time.Hour).Format(time.RFC3339)), 1, "the backup leads only to")
}

func TestABackupOfTheLastReleaseGoesOn(t *testing.T) {
	p := newPlace(t)
	key := keyFile(t, "a")
	s := Single(t, LastRelease(t), "--quorate-backup-to", p.path, "--quorate-backup-key-file", key)
	PutKey(t, s, "k", "older")
	p.await(s, 0, "Everything is uploaded.")
	old := p.write(s, "old")

	s.Install(Programs(t).Server)
	restart(s, "--quorate-backup-key-file=")
	p.await(s, 1, "but the backup is encrypted with ")
	restart(s, "--quorate-backup-key-file", key)
	p.write(s, "new")

	if list := p.backup("list"); strings.Count(list.Stdout, "any moment from") != 1 {
		t.Errorf("%+v", list)
	}
	p.expect(p.value("--key-file", key, "--at", old), 0, "old")
	p.expect(p.value("--key-file", key), 0, "new")
}

func TestAnOutageLeavesAGapOnlyBeyondTheHeldBytes(t *testing.T) {
	// The outage outlasts two files of the log, of 16 MiB each.
	for mebibytes, leavesGap := range map[int]bool{20: true, 1024: false} {
		t.Run(fmt.Sprint(mebibytes, " MiB"), func(t *testing.T) {
			p := newPlace(t)
			s := Single(t, Programs(t).Server, fmt.Sprint("--quorate-backup-hold-bytes=", mebibytes<<20))
			p.start(s)
			before := p.write(s, "before")
			bringBack := MoveAway(t, p.path)
			wal := filepath.Join(s.DataDir, "member", "wal")
			logFiles := func(pattern string) []string {
				names, err := filepath.Glob(filepath.Join(wal, pattern))
				Must(t, err)
				return names
			}
			during := fmt.Sprint(PutKey(t, s, "k", "during"))
			for puts := 0; len(logFiles("000000000000000[12].wal")) > 0; puts++ {
				if puts == 400 {
					t.Fatal("the log never drops its first two files")
				}
				PutKey(t, s, "filler", strings.Repeat("x", 1<<20))
			}
			// After a restart, the member has these entries nowhere else.
			restart(s)
			PutKey(t, s, "k", "after")

			bringBack()
			p.await(s, 0, "Everything is uploaded.")
			p.expect(p.value("--at", before), 0, "before")
			p.expect(p.value(), 0, "after")
			if leavesGap {
				p.expect(p.value("--at", during), 1, "gap")
			} else {
				p.expect(p.value("--at", during), 0, "during")
			}
			Eventually(t, ReadyLimit, "the release of the uploaded files", func() error {
				if held := logFiles("*.held"); len(held) > 0 {
					return Wanted("%v", held)
				}
				return nil
			})
		})
	}
}
