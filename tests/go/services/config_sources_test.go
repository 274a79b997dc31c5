package services

import (
	"bytes"
	"os"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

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

func TestALinkPublishesNoHiddenFile(t *testing.T) {
	s := newScene(t)
	s.write("tree/..2026/host", "db1")
	Must(t, os.Symlink("..2026", s.path("tree/..data")))
	Must(t, os.Symlink("..data/host", s.path("tree/host")))
	s.run(0, `"app/host": "db1"`, "config", "apply", "app", "tree", "--show-values")

	s.write("tree/.git/config", "token")
	s.write("tree/db/.env", "token")
	for _, target := range []string{".git/config", ".git", "db/.env", "..data/../.git/config"} {
		Must(t, os.Symlink(target, s.path("tree/link")))
		s.run(3, "which is hidden", "config", "apply", "app", "tree")
		Must(t, os.Remove(s.path("tree/link")))
	}
}
