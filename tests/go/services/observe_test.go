package services

import (
	"strings"
	"syscall"
	"testing"
)

func TestObserveRunsItsCommandAtEachChange(t *testing.T) {
	s := newScene(t)
	s.put("c/a", "1")
	p := s.start("observe", "c/", "--", "sh", "-c", "echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE >> log; false")
	log := `2 "PUT" "c/a" "1"` + "\n"
	s.awaitFile("log", log)

	s.put("c/b", "$(x)", "c/large", strings.Repeat("x", 200_000))
	s.delete("c/a")
	s.awaitFile("log", log+`3 "PUT" "c/b" "$(x)"`+"\n"+`3 "PUT" "c/large"`+"\n"+`4 "DELETE" "c/a" ""`+"\n")
	p.says("the command for revision 4 failed: exit status 1", 1)
	p.Process.Signal(syscall.SIGTERM)
	p.endsWith(0, "")
}

func TestObserveFindsAClusterThatWentBackAndHasPassedItsRevision(t *testing.T) {
	s := newScene(t)
	s.put("app/a", "old")
	older := s.copyData()
	observer := s.start("observe", "app/")
	observer.says("old", 1)
	s.put("app/gone", "watched")
	observer.says("watched", 1)

	observer.Process.Signal(syscall.SIGSTOP)
	s.returnWith(older)
	s.put("app/a", "new")
	for range 5 {
		s.put("other", "")
	}
	observer.Process.Signal(syscall.SIGCONT)
	observer.says("DELETE\napp/gone", 1)
	observer.says("new", 1)
}
