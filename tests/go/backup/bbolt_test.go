package backup

import (
	"math/rand"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// bolt runs a line of our `etcdutl bbolt`.
func bolt(t *testing.T, dir, line string) Output {
	t.Helper()
	return RunTool(t, dir, Programs(t).Utility, strings.Fields("bbolt "+line)...)
}

func TestBboltPrintsWhatItsOwnToolPrints(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s, dir, peer := Single(t, binary), t.TempDir(), Programs(t).PeerBolt
		Fill(t, s, true)
		Save(t, dir, "db", s)
		Must(t, os.WriteFile(filepath.Join(dir, "text"), []byte(strings.Repeat("no database\n", 2000)), 0o600))
		pages := map[string][]string{}
		for _, row := range regexp.MustCompile(`(?m)^(\d+) +(\w+)`).FindAllStringSubmatch(Succeed(t, dir, peer, "pages", "db"), -1) {
			pages[row[2]] = append(pages[row[2]], row[1])
		}
		leaf, branch := pages["leaf"][0], pages["branch"][0]
		revision := strings.Fields(Succeed(t, dir, peer, "keys", "db", "key"))[3]
		lines := []string{
			"buckets db", "info db", "inspect db", "check db", "check db --from-page " + branch, "pages db",
			"stats db", "stats db m", "stats db none", "dump db 0 " + leaf, "page db 0 1 " + branch,
			"get db cluster clusterVersion", "page-item db " + leaf + " 0 --key-only", "page-item db " + leaf + " 0 --value-only",
			// Both refuse these.
			"buckets", "buckets nothing", "buckets text", "buckets .", "keys db", "keys db none", "keys db key -f none", "get db meta none",
			"get db key 0 --parse-format hex", "dump db x", "dump db 99999", "page db", "page db 1 --all", "compact db",
			"page-item db 0 0", "page-item db " + branch + " 0", "page-item db " + leaf + " 9999",
		}
		if len(pages["free"]) == 0 {
			lines = append(lines, "page db --all")
		}
		for _, format := range []string{"auto", "hex", "bytes", "ascii-encoded", "redacted"} {
			lines = append(lines, "keys db key -f "+format, "keys db meta --format "+format,
				"get db key "+revision+" --parse-format hex --format "+format,
				"page db "+strings.Join(pages["leaf"], " ")+" --format-value "+format)
		}
		for _, line := range lines {
			got, want := bolt(t, dir, line), RunTool(t, dir, peer, strings.Fields(line)...)
			SameText(t, line, got.Stdout, want.Stdout)
			if got.Code != want.Code {
				t.Errorf("%s: code %d (%s), bbolt's is %d", line, got.Code, got.Stderr, want.Code)
			}
		}
		for _, line := range []string{"compact db -o db", "surgery freelist abandon db --output new", "bench"} {
			if out := bolt(t, dir, line); out.Code != 1 {
				t.Errorf("%s: %+v", line, out)
			}
		}
		Succeed(t, dir, Programs(t).Utility, "bbolt", "compact", "db", "-o", "small")
		Succeed(t, dir, peer, "check", "small")
		copied := Restored(t, Programs(t).PeerUtility, Programs(t).Peer, filepath.Join(dir, "small"), "--skip-hash-check")
		SameText(t, "the compacted data", Account(t, copied), Account(t, s))
	})
}

func TestBboltSurvivesDamagedFiles(t *testing.T) {
	t.Parallel()
	s, dir := Single(t, Programs(t).Server), t.TempDir()
	Fill(t, s, false)
	sound, err := os.ReadFile(Save(t, dir, "db", s))
	Must(t, err)
	random, found := rand.New(rand.NewSource(1)), 0
	rounds := ByTier(12, 30)
	for round := range rounds {
		damaged := append([]byte{}, sound...)
		// The heads and first elements of pages hold the offsets.
		damaged[random.Intn(len(sound)/4096)*4096+random.Intn(48)] ^= 0xff
		Must(t, os.WriteFile(filepath.Join(dir, "db"), damaged, 0o600))
		for _, line := range []string{"page db --all", "pages db", "stats db", "keys db key", "compact db -o " + t.TempDir() + "/new"} {
			if out := bolt(t, dir, line); out.Code != 0 && out.Code != 1 {
				t.Fatalf("round %d, %s: code %d: %s", round, line, out.Code, out.Stderr)
			}
		}
		if strings.Contains(bolt(t, dir, "check db").Stdout, "errors found") {
			found++
		}
	}
	if found < rounds/3 {
		t.Errorf("check found %d of %d damages", found, rounds)
	}
}
