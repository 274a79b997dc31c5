package cluster

import (
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	. "quorate/tests/harness"
)

// lines are the proxies before the peer ports of a cluster.
type lines struct {
	// bytesPerSecond of each connection; 0: no limit.
	bytesPerSecond atomic.Int64
	// generation counts up to strand the present connections: they stay open and carry nothing.
	generation atomic.Int64
	// slowBytes were carried at a limited rate.
	slowBytes atomic.Int64
}

// startBehindLines starts three members that reach each other only through proxies.
func startBehindLines(t *testing.T, flags ...string) (*Cluster, *lines) {
	l := &lines{}
	return StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		inner := Address(t)
		s.AddFlags(append(flags, "--listen-peer-urls=http://"+inner)...)
		listener, err := net.Listen("tcp", strings.TrimPrefix(s.PeerURL, "http://"))
		Must(t, err)
		t.Cleanup(func() { listener.Close() })
		go l.serve(listener, inner)
	}), l
}

func (l *lines) serve(listener net.Listener, inner string) {
	for {
		near, err := listener.Accept()
		if err != nil {
			return
		}
		far, err := net.Dial("tcp", inner)
		if err != nil {
			near.Close()
			continue
		}
		generation := l.generation.Load()
		go l.carry(near, far, generation)
		go l.carry(far, near, generation)
	}
}

func (l *lines) carry(from, to net.Conn, generation int64) {
	buffer := make([]byte, 16<<10)
	for {
		count, err := from.Read(buffer)
		isStranded := generation != l.generation.Load()
		if err != nil {
			if !isStranded {
				to.Close()
			}
			return
		}
		if rate := l.bytesPerSecond.Load(); rate > 0 {
			<-time.After(time.Duration(int64(count) * int64(time.Second) / rate))
			l.slowBytes.Add(int64(count))
		}
		if !isStranded {
			to.Write(buffer[:count])
		}
	}
}

// A value takes two election timeouts to cross the line. Heartbeats and renewals must not wait behind it.
func TestALargeValueOnASlowLineCausesNoElection(t *testing.T) {
	t.Parallel()
	c, l := startBehindLines(t, "--election-timeout=2000")
	leader := c.Leader()
	client := Client(t, leader)
	granted, err := client.Grant(within(t), 60)
	Must(t, err)
	before, err := leader.Status()
	Must(t, err)

	l.bytesPerSecond.Store(350_000)
	written := make(chan error, 1)
	go func() {
		_, err := client.Put(within(t), "large", strings.Repeat("v", 1_400_000))
		written <- err
	}()
	renewals := 0
	for len(written) == 0 {
		isUnderWay := l.slowBytes.Load() > 500_000
		_, err := client.KeepAliveOnce(within(t), granted.ID)
		Must(t, err)
		if isUnderWay && len(written) == 0 {
			renewals++
		}
	}
	Must(t, <-written)

	after, err := leader.Status()
	Must(t, err)
	if after.RaftTerm != before.RaftTerm || renewals < 3 {
		t.Errorf("the term went from %d to %d, and %d renewals passed the value", before.RaftTerm, after.RaftTerm, renewals)
	}
}

// A proxy that has lost its other side acknowledges every packet, so TCP finds nothing wrong.
func TestConnectionsThatCarryNothingAreReplaced(t *testing.T) {
	t.Parallel()
	c, l := startBehindLines(t)
	l.generation.Add(1)
	for _, s := range c.Members {
		client := Client(t, s)
		Eventually(t, ReadyLimit, "a write through "+s.Name, func() error {
			_, err := client.Put(within(t), "k", s.Name)
			return err
		})
	}
}
