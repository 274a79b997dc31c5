package dashboard

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	. "quorate/tests/harness"
)

// TestTheBackup runs the commands that the page shows for both ends of its time axis.
func TestTheBackup(t *testing.T) {
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	put(t, client, "app/a", "first")
	p := open(t, s, "")
	p.press("off")
	p.await("#backup-facts", "State off")
	p.await("#backup-command", "quorate ctl backup start")

	directory := filepath.Join(t.TempDir(), "it's here")
	Must(t, os.Mkdir(directory, 0o700))
	shell(t, s, "", fmt.Sprintf("quorate ctl backup start %q --keep=36h", directory))
	p.await("#backup-facts", "State running", directory, "Uploading member m0")
	p.await("#backup-kept", "every second for 1 d 12 h", "every hour for 30 days")

	// The second write must come after the first restore point.
	p.awaitTrue("Boolean(backup.oldest) && Date.now() / 1000 > backup.oldest.unix_s + 1")
	put(t, client, "app/a", "second")
	p.await("#axis-last", "revision 3")
	p.awaitTrue("Date.now() / 1000 > backup.uploaded.unix_s")
	p.photograph("backup-running")
	rollBack := func(wanted string) {
		t.Helper()
		put(t, client, "app/a", "a mistake")
		shell(t, s, "", strings.NewReplacer("PREFIX", "app/", " --dry-run", "").Replace(p.command("#restore-keys")))
		if value := valueOf(t, client, "app/a"); value != wanted {
			t.Errorf("%s gives %q", p.command("#restore-keys"), value)
		}
	}
	slideTo := func(end string) {
		do(p, chromedp.Evaluate[bool](fmt.Sprintf("$('axis').value = $('axis').%s; $('axis').oninput(); true", end)))
	}
	slideTo("max")
	rollBack("second")
	slideTo("min")
	rollBack("first")

	time := do(p, chromedp.Evaluate[string]("$('restore-time').value"))
	if status := shell(t, s, "", "quorate ctl backup status"); !strings.Contains(status, "any moment since "+time) {
		t.Errorf("the axis begins at %s, but:\n%s", time, status)
	}
	quoted := "'" + strings.ReplaceAll(directory, "'", `'\''`) + "'"
	for box, wanted := range map[string]string{
		"#restore-cluster": "quorate recover --to=" + time,
		"#restore-drill":   "quorate recover --drill --from=" + quoted + " --to=" + time,
	} {
		if command := p.command(box); command != wanted {
			t.Errorf("%s instead of %s", command, wanted)
		}
	}

	for text, doubt := range map[string]string{"2020-01-01 00:00:00": "have not confirmed", "2020-02-30T00:00:00Z": "Enter a time"} {
		p.write("#restore-time", text)
		p.await("#restore-doubt", doubt)
		p.awaitTrue("$('restore').hidden")
	}
	p.press("Latest")
	p.await("#restore-cluster", "quorate recover")

	bringBack := MoveAway(t, directory)
	put(t, client, "app/a", "not uploaded")
	p.await("#backup-facts", "State failing")
	p.await("#failure", "cannot upload", "--new-destination")
	if text := p.text("#backup-view"); strings.Contains(text, "cannot upload") || strings.Contains(text, "--new-destination") {
		t.Errorf("the page repeats the header: %s", text)
	}
	p.awaitTrue("$('axis-box').hidden && $('restore').hidden")
	p.photograph("backup-failing")
	bringBack()
	p.await("#backup-facts", "State running", "Upload lag none")
	shell(t, s, "", "quorate ctl backup stop")
	p.await("#backup-facts", "State stopped")
	if list := shell(t, s, "", p.command("#backup-command > :last-child")); !strings.Contains(list, "any moment from "+time) {
		t.Errorf("listed: %s", list)
	}
}
