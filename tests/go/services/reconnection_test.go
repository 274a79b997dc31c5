package services

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	. "quorate/tests/harness"
)

func TestAStreamThatIsCutInsideAMessageIsOpenedAgain(t *testing.T) {
	t.Run("without trailers", func(t *testing.T) { reopensACutStream(t, false) })
	t.Run("with trailers", func(t *testing.T) { reopensACutStream(t, true) })
}

func reopensACutStream(t *testing.T, hasTrailers bool) {
	s := newScene(t)
	for _, words := range [][]string{{"watch", "k"}, {"lease", "keep-alive", "1", "--dial-timeout=1m"}} {
		var streams atomic.Int32
		p := s.prepare(words...)
		p.Args[3] = balancer(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/grpc")
			w.Write([]byte{0, 0, 0, 0, 100, 1})
			w.(http.Flusher).Flush()
			if strings.HasSuffix(r.URL.Path, "/Watch") || strings.HasSuffix(r.URL.Path, "/LeaseKeepAlive") {
				streams.Add(1)
				if hasTrailers {
					w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
				}
			}
		})
		p.launch()
		Eventually(t, time.Minute, "a third stream", func() error {
			if streams.Load() < 3 {
				return fmt.Errorf("%v has opened %d", words, streams.Load())
			}
			return nil
		})
		p.kill()
	}
}

func TestAQuietWatchOutlivesACompactionAndARestart(t *testing.T) {
	s := newScene(t)
	var replies atomic.Int64
	p := s.prepare("watch", "quiet", "--rev=1", "--keepalive-time=1m")
	p.Args[3] = s.relay(func([]byte) {}, func([]byte) { replies.Add(1) })
	s.put("quiet", "before")
	p.launch().says("before", 1)

	s.put("busy", "1")
	s.put("busy", "2")
	_, err := s.client.Compact(t.Context(), s.put("busy", "3"))
	Must(t, err)
	wanted := replies.Load() + 3
	Eventually(t, ReadyLimit, "news of the revision", func() error {
		if replies.Load() < wanted {
			return Wanted("%d replies", replies.Load())
		}
		return nil
	})

	s.restart()
	s.run(0, "OK", "put", "quiet", "after")
	p.says("after", 1)
	if said := p.said.Text(); strings.Contains(said, "progress") {
		t.Errorf("the watch shows answers that nobody has asked for: %s", said)
	}
}

// A member answers no progress request while a watch is ahead of its store. With growing pauses, the mirror would learn too late
// that other keys have changed, and would resume behind a compaction.
func TestAQuietMirrorKeepsAskingForProgress(t *testing.T) {
	s := newScene(t)
	var requests atomic.Int64
	progressRequest := []byte{0, 0, 0, 0, 2, 0x1a, 0}
	p := s.prepare("make-mirror", "--prefix=quiet/", "--dest-prefix=copy/", s.server.Endpoint())
	p.Args[3] = s.relay(func(piece []byte) { requests.Add(int64(bytes.Count(piece, progressRequest))) }, func([]byte) {})
	p.launch()
	Eventually(t, ReadyLimit, "six requests", func() error {
		if requests.Load() < 6 {
			return Wanted("%d: %s", requests.Load(), p.said.Text())
		}
		return nil
	})
}

// The first endpoint answers, but has no leader and never will.
func TestCommandsLeaveAMemberWithoutALeader(t *testing.T) {
	s := newScene(t)
	c := StartCluster(t, Programs(t).Server, 2)
	alone := c.Members[0]
	c.Members[1].Kill()
	Eventually(t, ReadyLimit, "the loss of the leader", func() error {
		if status, err := alone.Status(); err != nil || status.Leader != 0 {
			return Wanted("%v, %v", status, err)
		}
		return nil
	})

	s.server = &Server{ClientURL: alone.ClientURL + "," + s.server.ClientURL}
	for _, line := range []string{"put c/a 1", "get c/a", "lock job --wait=0 -- true", "register web a a:1 -- true", "render c --to-folder=out --once",
		"member list", "health --cluster", "endpoint status --cluster", "alarm list", "history c/a", "lease list", "backup status", "du"} {
		s.run(0, "", strings.Fields(line)...)
	}

	s.server = &Server{ClientURL: alone.ClientURL + "," + alone.ClientURL}
	s.run(0, "", "get", "c/a", "--consistency=s")
	s.start("watch", "c/a", "--command-timeout=1s").says("the cluster does not serve (etcdserver: no leader); waiting", 1)
}

func TestCommandsPassOverALearner(t *testing.T) {
	s := newScene(t)
	learner, _ := s.addLearner()
	voter := s.server

	s.server = &Server{ClientURL: learner.ClientURL + "," + voter.ClientURL}
	for _, line := range []string{"put c/a 1", "get c/a", "lock job -- true", "register web a a:1 -- true", "role add r"} {
		s.run(0, "", strings.Fields(line)...)
	}

	s.server = &Server{ClientURL: learner.ClientURL}
	s.run(1, "not supported for learner", "put", "c/a", "2")
}
