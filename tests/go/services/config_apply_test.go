package services

import (
	"os"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// undo runs the command that `config apply` has printed.
func (s *scene) undo(printed string) {
	s.t.Helper()
	_, command, _ := strings.Cut(printed, "quorate ctl ")
	s.run(0, "Rolled back", strings.Fields(command)...)
}

func TestThePrintedUndoRefusesAnotherCluster(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "host: new\n")
	_, command, _ := strings.Cut(s.output("config", "apply", "app", "app.yaml"), "quorate ctl rollback ")
	_, id, _ := strings.Cut(strings.TrimSpace(command), "--only-cluster=")

	for _, line := range []string{"rollback app/ --to=1", "config apply app app.yaml --prune", "backup start /nosuch"} {
		s.run(1, "leads to the cluster "+id, append(strings.Fields(line), "--only-cluster=1234")...)
	}
	s.run(0, "Rolled back 1 key", "rollback", "app/", "--to=1", "--only-cluster="+id)
}

func TestThePrintedUndoKeepsLaterChanges(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "host: new\nport: 1\n")
	_, command, _ := strings.Cut(s.output("config", "apply", "app", "app.yaml"), "quorate ctl ")
	s.put("app/port", "2", "app/later", "kept")

	s.run(0, `keep    "app/port"`, strings.Fields(command)...)
	s.prints("app/later\nkept\napp/port\n2\n", "get", "app/", "--prefix")
}

func TestSeveralAppliesAreUndoneInReverseOrder(t *testing.T) {
	s := newScene(t)
	var commands []string
	for _, source := range []string{"port: 1\nhost: a\n", "port: 2\n", "port: 3\nhost: b\n"} {
		s.write("app.yaml", source)
		_, command, _ := strings.Cut(s.output("config", "apply", "app", "app.yaml", "--prune"), "quorate ctl ")
		commands = append(commands, command)
	}

	s.run(0, "Rolled back 2 keys", strings.Fields(commands[2])...)
	s.run(0, "Rolled back 2 keys", strings.Fields(commands[1])...)
	s.prints("app/host\na\napp/port\n1\n", "get", "app/", "--prefix")
}

func TestApplyWritesTheDifferenceInOneRevision(t *testing.T) {
	s := newScene(t)
	s.put("app/same", "010", "app/db/host", "old", "app/extra", "\xff\x00", "apple", "other")
	s.write("before.yaml", s.output("config", "export", "app"))
	s.prints("Nothing to write.\n", "config", "apply", "app", "before.yaml", "--prune")

	s.write("app.yaml", "same: 010\ndb:\n  host: new\n  tls: no\n")
	s.run(1, `change  "app/db/host": "old" -> "new"`, "config", "diff", "app", "app.yaml", "--show-values")
	printed := s.output("config", "apply", "app", "app.yaml", "--prune")
	if !strings.Contains(printed, "Changed 3 keys in revision 3.") {
		t.Fatal(printed)
	}
	s.prints("app/db/host\nnew\napp/db/tls\nno\napp/same\n010\napple\nother\n", "get", "app", "--prefix")

	s.undo(printed)
	s.prints("", "config", "diff", "app/", "before.yaml")
	s.run(0, "The source lacks 1 key", "config", "apply", "app", "app.yaml")
	s.run(1, `delete  "app/extra"`, "config", "diff", "app", "app.yaml")
	s.prints("", "config", "diff", "app", "app.yaml", "--prune=false")

	s.write("consul.json", s.output("config", "export", "app", "--format=consul"))
	s.run(0, "", "config", "apply", "copy", "consul.json", "--strip=app")
	s.prints(s.output("config", "export", "app"), "config", "export", "copy")

	s.server.Kill()
	s.run(2, "Error", "config", "diff", "app", "app.yaml")
}

func TestALargeChangeNeedsTheFlagForParts(t *testing.T) {
	s := newScene(t)
	list := "list:\n" + strings.Repeat("- x\n", 300)
	s.write("app.yaml", list)
	s.write("large.yaml", list+"z: "+strings.Repeat("x", 1_600_000))
	s.run(1, "--in-parts", "config", "apply", "app", "app.yaml")
	s.run(1, `"app/z" is too large`, "config", "apply", "app", "large.yaml", "--in-parts")
	s.awaitCount("app/", 0)

	printed := s.output("config", "apply", "app", "app.yaml", "--in-parts")
	s.awaitCount("app/", 300)
	s.undo(printed)
	s.awaitCount("app/", 0)
}

func TestPruneSparesWhatASourceCannotSpeakFor(t *testing.T) {
	s := newScene(t)
	s.put("app/.env", "kept", "app/old", "1")
	lease, err := s.client.Grant(t.Context(), 600)
	Must(t, err)
	_, err = s.client.Put(t.Context(), "app/leader", "me", clientv3.WithLease(lease.ID))
	Must(t, err)

	s.write("bad.yaml", "a: 1\na: 2\n")
	s.write("tree/.env", "hidden")
	s.write("linked/a", "1")
	Must(t, os.Symlink("../bad.yaml", s.path("linked/b")))
	for source, text := range map[string]string{"bad.yaml": "bad.yaml, line 2", "tree": "is empty", "-": "is empty", "none": "cannot read", "linked": "leaves the directory"} {
		s.run(3, text, "config", "apply", "app", source, "--prune")
	}
	s.awaitCount("app/", 3)

	s.write("tree/db/host", "\ufeffdb1\r\n")
	s.run(1, `"\ufeffdb1\r\n"`, "config", "diff", "app", "tree", "--show-values")
	s.run(0, "", "config", "apply", "app", "tree", "--prune", "--trim")
	s.prints("app/.env\nkept\napp/db/host\ndb1\napp/leader\nme\n", "get", "app/", "--prefix")

	s.write("tree/leader", "you")
	s.run(1, "is on a lease", "config", "apply", "app", "tree")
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

func TestApplyWritesAsManyKeysAsOneTransactionHolds(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "list:\n"+strings.Repeat("- x\n", 129))
	s.run(1, "--in-parts", "config", "apply", "app", "app.yaml", "--prune")
	s.write("app.yaml", "list:\n"+strings.Repeat("- x\n", 128))
	s.run(0, "Changed 128 keys in revision", "config", "apply", "app", "app.yaml", "--prune")
}

func TestAKeyOnALeaseDoesNotCountAsApplied(t *testing.T) {
	s := newScene(t)
	s.putOnLease("app/a")
	s.write("app.yaml", "a: held\n")
	s.run(1, "is on a lease", "config", "diff", "app", "app.yaml")
	s.run(1, "is on a lease", "config", "apply", "app", "app.yaml")
}
