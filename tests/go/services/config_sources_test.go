package services

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"unicode/utf16"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// asUTF16 returns a text as Windows PowerShell saves it.
func asUTF16(text string) string {
	var saved []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		saved = binary.LittleEndian.AppendUint16(saved, unit)
	}
	return string(saved)
}

// applyAround starts `config apply`, and calls a function before the first request with the text "mine" arrives.
func (s *scene) applyAround(meanwhile func(), words ...string) *process {
	var once sync.Once
	p := s.prepare(append([]string{"config", "apply", "app"}, words...)...)
	p.Args[3] = s.relay(func(piece []byte) {
		if bytes.Contains(piece, []byte("mine")) {
			once.Do(meanwhile)
		}
	}, func([]byte) {})
	return p.launch()
}

// putOnLease writes a key as a lock does.
func (s *scene) putOnLease(key string) {
	lease, err := s.client.Grant(s.t.Context(), 600)
	Must(s.t, err)
	_, err = s.client.Put(s.t.Context(), key, "held", clientv3.WithLease(lease.ID))
	Must(s.t, err)
}

func TestTwoAppliesLeaveNoMixture(t *testing.T) {
	for _, others := range []int{0, 150} {
		t.Run(fmt.Sprint(others, " other keys"), func(t *testing.T) {
			s := newScene(t)
			rest := "rest:\n" + strings.Repeat("- x\n", others+1)
			s.write("old.yaml", "host: old\nport: 1\n"+rest)
			s.write("app.yaml", "host: mine\nport: 1\n"+rest)

			for _, theirs := range []string{"host: old\nport: 2\n", "host: old\nport: 1\nnew: 1\n", "host: old\n"} {
				s.run(0, "", "config", "apply", "app", "old.yaml", "--prune", "--in-parts")
				s.write("theirs.yaml", theirs+rest)
				meanwhile := func() { s.run(0, "Changed 1 key", "config", "apply", "app", "theirs.yaml", "--prune") }
				s.applyAround(meanwhile, "app.yaml", "--prune").endsWith(1, "Nothing was written")
				s.prints("", "config", "diff", "app", "theirs.yaml")
			}
		})
	}
}

func TestApplyPassesOverKeysThatDoNotMatter(t *testing.T) {
	s := newScene(t)
	s.write("one.yaml", "a: mine\nz: 1\n")
	s.applyAround(func() { s.putOnLease("app/lock/1") }, "one.yaml", "--prune").endsWith(0, "Changed 2 keys")
	s.write("two.yaml", "a: mine too\nz: 1\n")
	s.applyAround(func() { s.put("app/other", "1") }, "two.yaml").endsWith(0, "Changed 1 key")
}

func TestApplyInPartsReportsAMixture(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "list:\n"+strings.Repeat("- mine\n", 200))
	afterTheFirstPart := func(int32) {
		if s.output("get", "app/list/", "--prefix", "--limit=1") != "" {
			s.put("app/new", "1")
		}
	}
	s.applyBeside(afterTheFirstPart, "app.yaml", "--prune", "--in-parts").endsWith(1, "all parts were written")
}

func TestApplyFitsALowLimitOfOperations(t *testing.T) {
	s := newScene(t, "--max-txn-ops=4")
	s.write("app.yaml", "list: [a, b, c, d, e, f]\n")
	s.run(0, "Changed 6 keys", "config", "apply", "app", "app.yaml", "--in-parts")
	s.write("app.yaml", "list: [a, b, c, d, e]\n")
	s.run(0, "Changed 1 key in revision", "config", "apply", "app", "app.yaml", "--prune")
}

func TestApplyWritesIfItsReaderHasGone(t *testing.T) {
	s := newScene(t)
	s.write("tree/a", "1")
	s.write("tree/.hidden", "is named on the standard error")
	reader, writer, err := os.Pipe()
	Must(t, err)
	defer writer.Close()
	Must(t, reader.Close())

	p := s.prepare("config", "apply", "app", "tree")
	p.Stdout, p.Stderr = writer, writer
	p.launch().endsWith(0, "")
	s.prints("a: 1\n", "config", "export", "app")
}

func TestDiffTellsAMistakeFromADifference(t *testing.T) {
	s := newScene(t)
	s.run(2, "unknown flag", "config", "diff", "app", "app.yaml", "--purne")
	s.run(2, "invalid argument", "config", "diff", "app", "app.yaml", "--prune=maybe")
	s.run(2, "unknown", "--purne", "config", "diff", "app", "app.yaml")
	s.run(1, "unknown flag", "config", "apply", "app", "app.yaml", "--purne")
}

func TestALinkPublishesNoHiddenFile(t *testing.T) {
	s := newScene(t)
	s.write("tree/..2026/host", "db1")
	Must(t, os.Symlink("..2026", s.path("tree/..data")))
	Must(t, os.Symlink("..data/host", s.path("tree/host")))
	s.run(0, `"app/host": "db1"`, "config", "apply", "app", "tree")

	s.write("tree/.git/config", "token")
	s.write("tree/db/.env", "token")
	for _, target := range []string{".git/config", ".git", "db/.env", "..data/../.git/config"} {
		Must(t, os.Symlink(target, s.path("tree/link")))
		s.run(3, "which is hidden", "config", "apply", "app", "tree")
		Must(t, os.Remove(s.path("tree/link")))
	}
}

func TestACommandOutlivesLocksAndTheLossOfItsKeys(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	s.putOnLease("app/lock/1")
	p := s.start("config", "run", "app", "--restart", "--wait=0", "--", "sh", "-c", `echo "$V$LOCK_1$LOCK_2" >> starts; exec sleep 1000`)
	s.awaitFile("starts", "1\n")

	s.putOnLease("app/lock/2")
	s.delete("app/v")
	p.says("keeps its variables", 1)
	s.put("app/v", "2")
	s.awaitFile("starts", "1\n2\n")
}

func TestUsersAndRulesAreReadAsWindowsSavesThem(t *testing.T) {
	folder := t.TempDir()
	rules := filepath.Join(folder, "rules.txt")
	Must(t, os.WriteFile(rules, []byte(asUTF16("# all\r\nrecord\r\n")), 0o644))
	s := newScene(t, "--bcrypt-cost=4", "--quorate-audit-log="+filepath.Join(folder, "audit.log"), "--quorate-audit-rules="+rules)

	s.write("root.txt", "\ufeffsecret\r\n")
	s.write("web.txt", asUTF16("s\u00fcd\r\n"))
	s.write("users.json", asUTF16(`{"root": {"password-file": "root.txt"}, "web": {"password-file": "web.txt", "read": ["a"]}}`))
	s.prints("Authentication is on, with the users web, root\n", "auth", "apply", "users.json")
	s.prints("OK\n", "--user=root:secret", "put", "a", "1")
	s.prints("a\n1\n", "--user=web:s\u00fcd", "get", "a")

	s.run(3, "more than 64 MiB", "auth", "apply", "/dev/zero")
}
