package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// What the tools refuse, in the same words with the same code.
func TestRefusalsAreEtcdutls(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	dir := t.TempDir()
	s := Single(t, programs.Server)
	Fill(t, s, false)
	file := Save(t, dir, "s.db", s)
	whole, err := os.ReadFile(file)
	Must(t, err)
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		Must(t, os.WriteFile(path, data, 0o600))
		return path
	}
	bare := write("bare.db", whole[:len(whole)-32])
	flipped := append([]byte(nil), whole...)
	flipped[9000] ^= 1
	wrong := write("wrong.db", flipped)
	write("text.db", []byte(strings.Repeat("no database\n", 2000)))
	Must(t, os.MkdirAll(filepath.Join(dir, "full", "x"), 0o700))
	for _, line := range []string{
		"snapshot status", "snapshot status a b", "snapshot status nowhere.db", "snapshot status text.db",
		"snapshot restore", "snapshot restore s.db --bump-revision 3", "snapshot restore s.db --mark-compacted",
		"snapshot restore s.db --data-dir full", "snapshot restore nowhere.db --data-dir n1",
		"snapshot restore " + bare + " --data-dir n2", "snapshot restore " + wrong + " --data-dir n3",
		"snapshot restore s.db --name other --data-dir n4",
		"snapshot restore s.db --initial-cluster default=http://localhost:1 --data-dir n5",
		"snapshot restore s.db --initial-cluster default=http://127.0.0.1:1,default=http://127.0.0.1:2 --data-dir n5",
		"snapshot restore s.db --initial-advertise-peer-urls http://127.0.0.1:1,http://localhost:2380 --data-dir n5",
		"snapshot restore s.db --initial-cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 --name a --initial-advertise-peer-urls http://127.0.0.1:1 --data-dir n5",
		"snapshot restore s.db --initial-advertise-peer-urls x --data-dir n6",
		"snapshot restore s.db --bump-revision x", "snapshot restore s.db --data-dir n7 --wal-dir full",
		"hashkv", "hashkv nowhere.db", "hashkv s.db --rev 100000", "defrag", "defrag --data-dir nowhere", "migrate", "version",
		"migrate --data-dir nowhere --target-version 3", "migrate --data-dir nowhere --target-version 3.4",
		"migrate --data-dir nowhere --target-version 3.6",
	} {
		words := strings.Fields(line)
		ours, theirs := RunTool(t, dir, programs.Utility, words...), RunTool(t, dir, programs.PeerUtility, words...)
		// etcd lists a member's addresses in the order of a Go map.
		listed := strings.NewReplacer("default=http://127.0.0.1:2,default=http://127.0.0.1:1", "default=http://127.0.0.1:1,default=http://127.0.0.1:2")
		if listed.Replace(errorsOf(ours)) != listed.Replace(errorsOf(theirs)) {
			t.Errorf("%s:\n ours   %s\n theirs %s", line, errorsOf(ours), errorsOf(theirs))
		}
		for i := range 8 {
			Must(t, os.RemoveAll(filepath.Join(dir, fmt.Sprintf("n%d", i))))
		}
	}
}

// errorsOf is an output without log lines and usage texts.
func errorsOf(out Output) string {
	lines := []string{fmt.Sprint("code ", out.Code), out.Stdout}
	for _, line := range strings.Split(out.Stderr, "\n") {
		if strings.HasPrefix(line, "Error: ") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n")
}

// TestUsageIsTheSame asks both tools for help, and in wrong ways.
func TestUsageIsTheSame(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, line := range []string{
		"", "--help", "help", "help snapshot status", "help nonsense", "snapshot", "snapshot --help", "snap stat", "defrag", "defrag --data-dir", "defragg", "nonsense",
		"hashkv", "migrate", "migrate --help", "--nonsense", "--timeout=x version", "completion nonsense", "completion", "completion bash more", "version",
	} {
		words := strings.Fields(line)
		expected, got := RunTool(t, t.TempDir(), programs.PeerUtility, words...), RunTool(t, t.TempDir(), programs.Utility, words...)
		if expected != got {
			t.Errorf("%q: etcdutl\n%+v\nours\n%+v", line, expected, got)
		}
	}
}
