package services

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

const lossWarning = "came back without its data"

// copyData returns a copy of the member's data directory.
func (s *scene) copyData() string {
	s.server.Kill()
	copied := s.t.TempDir()
	Must(s.t, os.CopyFS(copied, os.DirFS(s.server.DataDir)))
	s.returnWith(copied)
	return copied
}

// returnWith restarts the member with a copy of some data, or with none if that is empty.
func (s *scene) returnWith(data string) {
	s.server.Kill()
	Must(s.t, os.RemoveAll(s.server.DataDir))
	if data != "" {
		Must(s.t, os.CopyFS(s.server.DataDir, os.DirFS(data)))
	}
	s.server.Start(s.server.Name+"="+s.server.PeerURL, "new")
	s.server.AwaitReady()
	s.client = Client(s.t, s.server)
}

func (s *scene) putInstance(key string) {
	lease, err := s.client.Grant(s.t.Context(), 1000)
	Must(s.t, err)
	_, err = s.client.Put(s.t.Context(), key, `{"Addr":"10.0.0.1:80"}`, clientv3.WithLease(lease.ID))
	Must(s.t, err)
}

func TestNoCommandTakesLostKeysForDeleted(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1", "app/b", "1")
	backup := s.copyData()
	s.put("app/later", "1")
	s.putInstance("app/web/old")
	s.write("t.j2", "{{ keys.a }} {{ keys.b | default('none') }}")

	observer := s.start("observe", "app/")
	discoverer := s.start("discover", "app/web", "--watch")
	runner := s.start("config", "run", "app", "--restart", "--wait=0", "--", "sh", "-c", `echo "has $A $B."; exec sleep 600`)
	all := []*process{observer, discoverer, runner, s.start("render", "app", "--to-folder=out", "--wait=0"),
		s.start("render", "app", "--template=t.j2", "--to=file", "--wait=0")}
	// A command notices the restart only if its watch has begun.
	s.put("app/a", "2")
	runner.says("has 2 1.", 1)
	observer.says("app/web/old", 1)
	discoverer.says("old", 1)
	s.awaitFile("out/a", "2")
	s.awaitFile("file", "2 1")

	s.returnWith("")
	for _, p := range all {
		p.says(lossWarning, 1)
	}
	s.put("app/a", "again")
	s.awaitFile("out/a", "again")
	s.awaitFile("file", "again 1")
	runner.says("has again 1.", 1)
	observer.says("again", 1)
	s.holds("out/b", "1", "out/later", "1", "out/web/old", `{"Addr":"10.0.0.1:80"}`)
	if said := observer.said.Text() + discoverer.said.Text(); strings.Contains(said, "DELETE") || strings.Contains(said, "- old") {
		t.Error(said)
	}

	// The first instance that returns says nothing about the others.
	s.putInstance("app/web/new")
	s.awaitFile("out/web/new", `{"Addr":"10.0.0.1:80"}`)
	s.holds("out/later", "1", "out/web/old", `{"Addr":"10.0.0.1:80"}`)

	s.returnWith(backup)
	s.awaitFile("out/later", absent)
	s.awaitFile("file", "1 1")
}

func TestRenderFollowsARestore(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1")
	s.run(0, "", "snapshot", "save", "saved.db")
	s.put("app/bad", "1")
	s.putInstance("app/web/dead")
	once := []string{"render", "app", "--to-folder=once", "--once"}
	s.run(0, "wrote", once...)
	s.start("render", "app", "--to-folder=out", "--wait=0")
	s.awaitFile("out/bad", "1")

	restore := s.prepare()
	restore.Args = []string{"quorate", "utl", "snapshot", "restore", "saved.db", "--data-dir=restored", "--name", s.server.Name,
		"--initial-cluster", s.server.Name + "=" + s.server.PeerURL, "--initial-advertise-peer-urls", s.server.PeerURL}
	restore.launch().endsWith(0, "")
	s.returnWith(s.path("restored"))
	s.awaitFile("out/bad", absent)
	s.awaitFile("out/web/dead", absent)
	s.run(0, "", once...)
	s.holds("once/a", "1", "once/bad", absent, "once/web/dead", absent)
}

func TestALostKeyEndsWithItsDeletionOrANewInstance(t *testing.T) {
	s := newScene(t)
	words := []string{"render", "app", "--to-folder=out", "--once"}
	s.put("app/a", "1")
	s.putInstance("app/web/old")
	s.run(0, "wrote", words...)

	s.returnWith("")
	s.run(1, `2 in all, such as "app/a"`, words...)
	s.put("app/a", "1")
	s.delete("app/a")
	s.run(1, `1 in all, such as "app/web/old"`, words...)
	s.holds("out/web/old", `{"Addr":"10.0.0.1:80"}`)

	s.putInstance("app/web/new")
	s.start(words[:3]...)
	s.awaitFile("out/web/new", `{"Addr":"10.0.0.1:80"}`)
	s.awaitFile("out/a", absent)
}

func TestRenderRemembersItsKeysUntilTheLossIsAccepted(t *testing.T) {
	s := newScene(t)
	words := []string{"render", "app", "--to-folder=out", "--reload=echo reload >> reloads"}
	s.put("app/a", "1", "app/b", "1")
	s.run(0, "wrote", append(words, "--once")...)

	s.returnWith("")
	s.run(1, "has lost keys", append(words, "--once")...)
	// The first key comes back with its old revision and value, as from a script that fills the cluster.
	s.put("app/a", "1")
	s.run(1, "has lost keys", append(words, "--once")...)
	s.put("app/a", "2")
	p := s.start(words...)
	p.says("has lost keys", 1)
	s.holds("out/a", "1", "out/b", "1", "reloads", "reload\n")

	listings, _ := filepath.Glob(s.path("out/.quorate-render-*/keys"))
	Must(t, os.Remove(listings[0]))
	p.Process.Signal(syscall.SIGHUP)
	s.awaitFile("out/a", "2")
	s.holds("out/b", absent)
}

func TestANewKeyWithAnOldRevisionIsNoRestore(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1", "app/b", "1")
	s.put("app/a", "3")
	s.run(0, "wrote", "render", "app", "--to-folder=out", "--once")

	s.returnWith("")
	s.put("app/a", "2")
	s.run(1, "has lost keys", "render", "app", "--to-folder=out", "--once")
	s.holds("out/b", "1")
}

func TestACompactionHidesNeitherADeletionNorALoss(t *testing.T) {
	s := newScene(t)
	words := []string{"render", "app", "--to-folder=out", "--once"}
	compact := func() {
		for range 10 {
			s.put("other", "")
		}
		last, err := s.client.Get(t.Context(), "other")
		Must(t, err)
		_, err = s.client.Compact(t.Context(), last.Header.Revision)
		Must(t, err)
	}
	s.put("app/a", "1", "app/b", "1")
	s.run(0, "wrote", words...)

	_, err := s.client.Delete(t.Context(), "app/a")
	Must(t, err)
	compact()
	s.run(0, "", words...)
	s.holds("out/a", absent)

	s.returnWith("")
	compact()
	compact()
	s.run(1, "has lost keys", words...)
	s.holds("out/b", "1")
}

// A proxy keeps the watch open while the member behind it is replaced.
func TestRenderNoticesALossBehindAProxy(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "0", "app/b", "1")
	p := s.prepare("render", "app", "--to-folder=out", "--wait=0")
	p.Args[3] = s.server.StartProxy().ClientURL
	p.launch()
	s.awaitFile("out/a", "0")
	s.put("app/a", "1")
	s.awaitFile("out/a", "1")

	s.returnWith("")
	s.put("app/a", "2")
	s.awaitFile("out/a", "2")
	p.says(lossWarning, 1)
	s.holds("out/b", "1")
}

// The first endpoint comes back as a cluster of its own, and the second one still has the data.
func TestACommandLeavesAnEndpointWithoutData(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "1", "app/b", "1")
	other := &scene{t: t, server: Single(t, Programs(t).Server)}
	other.client = Client(t, other.server)
	other.put("app/a", "1", "app/b", "1")

	p := s.prepare("render", "app", "--to-folder=out", "--wait=0")
	p.Args[3] += "," + other.server.ClientURL
	p.launch()
	s.awaitFile("out/b", "1")
	for _, each := range []*scene{s, other} {
		each.put("app/a", "2")
	}
	s.awaitFile("out/a", "2")

	p.Process.Signal(syscall.SIGSTOP)
	s.returnWith("")
	other.put("app/a", "3")
	p.Process.Signal(syscall.SIGCONT)
	s.awaitFile("out/a", "3")
	s.holds("out/b", "1")
}
