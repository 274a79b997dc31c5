package services

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// tap shows each piece to a function before it is written.
type tap struct {
	io.Writer
	see func([]byte)
}

func (t tap) Write(piece []byte) (int, error) {
	t.see(piece)
	return t.Writer.Write(piece)
}

// relay returns the address of a relay to the server, which shows what passes up and down.
func (s *scene) relay(up, down func([]byte)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	Must(s.t, err)
	s.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", strings.TrimPrefix(s.server.ClientURL, "http://"))
			if err != nil {
				near.Close()
				continue
			}
			go func() { io.Copy(tap{far, up}, near); far.Close() }()
			go func() { io.Copy(tap{near, down}, far); near.Close() }()
		}
	}()
	return listener.Addr().String()
}

func TestALateReplyDoesNotDelayTheNextRenewal(t *testing.T) {
	s := newScene(t)

	// Replies are held from the first request that names the lease.
	var lease clientv3.LeaseID
	var once sync.Once
	held, released := make(chan struct{}), make(chan struct{})
	up := func(piece []byte) {
		all, err := s.client.Leases(t.Context())
		if err == nil && len(all.Leases) == 1 && bytes.Contains(piece, binary.AppendUvarint(nil, uint64(all.Leases[0].ID))) {
			once.Do(func() { lease = all.Leases[0].ID; close(held) })
		}
	}
	down := func([]byte) {
		select {
		case <-held:
			<-released
		default:
		}
	}
	leader := s.prepare("elect", "e", "one", "--ttl=30", "--command-timeout=1m", "--keepalive-timeout=1m", "--", "sleep", "1000")
	leader.Args[3] = s.relay(up, down)
	leader.launch()

	awaitTTL := func(what string, good func(int64) bool) {
		Eventually(t, time.Minute, what, func() error {
			select {
			case <-held:
			default:
				return Wanted("no request has named the lease")
			}
			left, err := s.client.TimeToLive(t.Context(), lease)
			if err == nil && !good(left.TTL) {
				return Wanted("%d", left.TTL)
			}
			return err
		})
	}
	awaitTTL("less than a third of the TTL", func(left int64) bool { return left <= 8 })
	close(released)
	awaitTTL("a renewal", func(left int64) bool { return left > 15 })
}

func TestKeepAliveLeavesAMemberThatFallsSilent(t *testing.T) {
	s := newScene(t)
	lease, err := s.client.Grant(t.Context(), SessionSeconds)
	Must(t, err)

	var isSilent atomic.Bool
	hold := func([]byte) {
		if isSilent.Load() {
			<-t.Context().Done()
		}
	}
	// Neither a ping nor the dial timeout can end the wait for the silent member.
	p := s.prepare("lease", "keep-alive", fmt.Sprintf("%x", lease.ID), "--dial-timeout=1h", "--keepalive-time=1h")
	p.Args[3] = s.relay(hold, hold) + "," + s.server.Endpoint()
	p.launch().says("keepalived", 1)
	isSilent.Store(true)
	p.says("keepalived", strings.Count(p.said.Text(), "keepalived")+SessionRenewals)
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
