package services

import (
	"bytes"
	"os"
	"strings"
	"syscall"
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

func TestApplyWritesTheDifferenceInOneRevision(t *testing.T) {
	s := newScene(t)
	s.put("app/same", "010", "app/db/host", "old", "app/extra", "\xff\x00", "apple", "other")
	s.write("before.yaml", s.output("config", "export", "app"))
	s.prints("Nothing to write.\n", "config", "apply", "app", "before.yaml", "--prune")

	s.write("app.yaml", "same: 010\ndb:\n  host: new\n  tls: no\n")
	s.run(1, `change  "app/db/host": "old" -> "new"`, "config", "diff", "app", "app.yaml")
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

func TestApplyFailsIfAKeyChangesMeanwhile(t *testing.T) {
	s := newScene(t)
	s.write("app.yaml", "a: from-the-file\nb: 2\n")
	p := s.prepare("config", "apply", "app", "app.yaml")
	p.Args[3] = s.relay(func(piece []byte) {
		if bytes.Contains(piece, []byte("from-the-file")) {
			s.put("app/b", "theirs")
		}
	}, func([]byte) {})
	p.launch().endsWith(1, "another client has changed")
	s.prints("b: theirs\n", "config", "export", "app")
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
	s.run(1, `"\ufeffdb1\r\n"`, "config", "diff", "app", "tree")
	s.run(0, "", "config", "apply", "app", "tree", "--prune", "--trim")
	s.prints("app/.env\nkept\napp/db/host\ndb1\napp/leader\nme\n", "get", "app/", "--prefix")

	s.write("tree/leader", "you")
	s.run(1, "is on a lease", "config", "apply", "app", "tree")
}

func TestACommandGetsTheKeysAsVariables(t *testing.T) {
	s := newScene(t)
	s.put("app/db/host", "a b\xff", "app/set", "key", "app/ld/bind-now", "1", "app/zero", "\x00")
	for flags, expected := range map[string]string{"": "outer||", "--override": "key||", "--allow=LD_BIND_NOW": "outer|1|"} {
		p := s.prepare(append(strings.Fields("config run app "+flags), "--", "sh", "-c", `echo "$DB_HOST|$SET|$LD_BIND_NOW|$(cat)"; exit 7`)...)
		p.Env, p.Stdin = append(os.Environ(), "SET=outer"), strings.NewReader("input")
		p.launch().endsWith(7, "a b\xff|"+expected+"input")
		p.says(`"zero" is left out`, 1)
	}

	s.put("app/db_host", "twin")
	s.run(1, "both make DB_HOST", "config", "run", "app", "--", "true")
}

func TestACommandRestartsWhenItsVariablesChange(t *testing.T) {
	s := newScene(t)
	s.put("app/v", "1")
	p := s.start("config", "run", "app", "--restart", "--wait=0", "--stop-timeout=1s", "--", "sh", "-c",
		`trap '[ $V = deaf ] || exit 7' TERM; echo $V >> starts; while :; do sleep 0.05; done`)
	s.awaitFile("starts", "1\n")

	s.put("app/v", "1")
	s.put("app/V", "twin")
	p.says("keeps its variables", 1)
	s.delete("app/V")
	s.put("app/v", "deaf")
	s.awaitFile("starts", "1\ndeaf\n")
	s.put("app/v", "3")
	s.awaitFile("starts", "1\ndeaf\n3\n")

	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(7, "is killed")
}
