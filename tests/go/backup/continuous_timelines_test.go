package backup

import (
	"os"
	"regexp"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestTheBackupGoesOnInEachNewHistory(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s, "--keep=99h")
	p.write(s, "first")

	restart(s, "--force-new-cluster")
	p.write(s, "forced")
	p.expect(p.value(), 0, "forced")

	Stop(s)
	recovered := NewServer(t, Programs(t).Server, "recovered")
	p.expect(RunTool(t, "", p.quorate, "utl", "recover", s.DataDir, "--yes", "--data-dir", recovered.DataDir, "--name=recovered",
		"--initial-advertise-peer-urls", recovered.PeerURL), 0, "The backup continues")
	recovered.Start("", "new")
	recovered.AwaitReady()
	p.write(recovered, "recovered")
	p.expect(p.value(), 0, "recovered")

	Stop(recovered)
	restored := NewServer(t, Programs(t).Server, "restored", "--quorate-backup-to", p.path)
	p.expect(p.backup("restore", "--data-dir", restored.DataDir, "--name=restored", "--initial-cluster=restored="+restored.PeerURL,
		"--initial-advertise-peer-urls", restored.PeerURL), 0, "use `quorate recover`")
	restored.Start("", "new")
	restored.AwaitReady()
	p.write(restored, "restored")
	p.await(restored, 0, "everything for 99h")
	p.expect(p.value(), 0, "restored")
}

func TestACopyOfAStoppedBackupBeginsItsOwnHistory(t *testing.T) {
	p := newPlace(t)
	s := Single(t, Programs(t).Server)
	p.start(s)
	revision := p.write(s, "original")
	order := regexp.MustCompile(`Order: (.*)`).FindStringSubmatch(p.await(s, 0, "Order:"))[1]
	p.expect(p.ctl(s, "backup", "stop"), 0, "")
	Stop(s)

	clone := NewServer(t, Programs(t).Server, s.Name)
	Must(t, os.CopyFS(clone.DataDir, os.DirFS(s.DataDir)))
	nextSecond(t, 2)
	p.start(Begun(clone), "--keep=0s", "--keep-hourly=0s", "--keep-daily=0s")
	p.expect(p.backup("prune"), 0, "Removed 0")
	p.expect(p.value("--at", revision, "--backup-order", order), 0, "original")
}
