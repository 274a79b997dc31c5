package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// noticeLimit is how long status may take to notice what happened to a backup.
const noticeLimit = 2 * time.Minute

// place is a folder for continuous backups, and the commands that look at it.
type place struct {
	t       *testing.T
	path    string
	quorate string
	// environment is added to that of the commands.
	environment []string
}

func (p *place) run(words ...string) Output {
	return RunTool(p.t, "", "env", slices.Concat(p.environment, []string{p.quorate}, words)...)
}

func (p *place) ctl(s *Server, words ...string) Output {
	return p.run(append([]string{"ctl", "--endpoints", s.ClientURL}, words...)...)
}

func (p *place) backup(command string, words ...string) Output {
	return p.run(append([]string{"backup", command, p.path}, words...)...)
}

func (p *place) expect(got Output, code int, words string) {
	p.t.Helper()
	if got.Code != code || !strings.Contains(got.Stdout+got.Stderr, words) {
		p.t.Errorf("%+v, not code %d and %q", got, code, words)
	}
}

// await waits until status has this code and these words.
func (p *place) await(s *Server, code int, words string) string {
	p.t.Helper()
	var status Output
	Eventually(p.t, noticeLimit, words, func() error {
		if status = p.ctl(s, "backup", "status"); status.Code != code || !strings.Contains(status.Stdout+status.Stderr, words) {
			return Wanted("%+v", status)
		}
		return nil
	})
	return status.Stdout
}

// write puts the key "k", and waits until status calls it safe.
func (p *place) write(s *Server, value string) string {
	p.t.Helper()
	revision := PutKey(p.t, s, "k", value)
	p.await(s, 0, "Everything is uploaded.")
	return fmt.Sprint(revision)
}

func (p *place) start(s *Server, flags ...string) {
	p.t.Helper()
	p.expect(p.ctl(s, append([]string{"backup", "start", p.path}, flags...)...), 0, "running since")
	p.await(s, 0, "Everything is uploaded.")
}

// value reads the key "k" from the backup.
func (p *place) value(flags ...string) Output {
	return p.run(append([]string{"ctl", "get", "k", "--print-value-only", "--backup", p.path}, flags...)...)
}

func (p *place) objects(kind string) []string {
	names, err := filepath.Glob(filepath.Join(p.path, "*", kind, "*"))
	Must(p.t, err)
	return names
}

func newPlace(t *testing.T) *place {
	t.Parallel()
	p := &place{t: t, path: t.TempDir(), quorate: filepath.Join(t.TempDir(), "quorate")}
	Must(t, os.Symlink(Programs(t).Control, p.quorate))
	return p
}

func keyFile(t *testing.T, letter string) string {
	path := filepath.Join(t.TempDir(), "key")
	Must(t, os.WriteFile(path, []byte(strings.Repeat(letter, 32)), 0o600))
	return path
}

func restart(s *Server, flags ...string) {
	Stop(s)
	s.AddFlags(flags...)
	s.Start("", "new")
	s.AwaitReady()
}

// nextSecond waits until so many whole seconds have begun, and returns the last.
func nextSecond(t *testing.T, count int) string {
	second := time.Now().Truncate(time.Second).Add(time.Duration(count) * time.Second)
	Eventually(t, ReadyLimit, "the clock", func() error {
		if time.Now().Before(second) {
			return Wanted("not yet")
		}
		return nil
	})
	return second.UTC().Format(time.RFC3339)
}
