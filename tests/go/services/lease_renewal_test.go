package services

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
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

func TestAnUnansweredRenewalDoesNotEndALease(t *testing.T) {
	p := newScene(t).prepare("lease", "keep-alive", "1", "--dial-timeout=1s")
	p.Args[3] = balancer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
	p.launch().endsWith(2, "Error")
}

// The clients' pings are off, so only the session can notice that its member hangs.
func TestSessionsOutliveAMemberThatHangs(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	hangs, leader := c.Followers()[0], c.Leader()
	s := &scene{t, leader, Client(t, leader), t.TempDir()}
	start := func(words ...string) *process {
		return s.start(append([]string{"--keepalive-time=1h"}, words...)...)
	}
	s.server = &Server{ClientURL: hangs.ClientURL + "," + leader.ClientURL}
	ttl := fmt.Sprint("--ttl=", SessionSeconds)
	lead := start("elect", "e", "a", ttl, "--", "sleep", "600")
	listed := start("register", "services/web", "a", "a:1", "--ttl=600", "--check-interval=50ms", "--check-command=test ! -e down")
	s.awaitCount("e/", 1)
	start("register", "services/kept", "a", "a:1", ttl)
	s.awaitCount("services/", 2)
	next := start("elect", "e", "b", ttl, "--", "echo", "leads")
	s.awaitCount("e/", 2)

	sessions := append(s.leasesOf("e/"), s.leasesOf("services/kept")...)
	hangs.Pause()
	s.write("down", "")
	s.after(listed, "withdrawn", 1, 1)

	AwaitRenewals(t, s.client, SessionRenewals, sessions...)
	s.delete("services/kept")
	s.awaitCount("services/kept", 1)
	if lead.hasEnded() || s.count("e/") != 2 {
		t.Errorf("a candidate has lost its session: %s%s", lead.said.Text(), next.said.Text())
	}
	lead.Process.Signal(syscall.SIGTERM)
	next.endsWith(0, "leads")
}
