// Package cluster runs three real members and real clients through kills, restarts and changes of leader.
//
// It asserts what a client was promised: acknowledged writes, complete watches, equal members. What single replies
// look like is held by the conformance suite.
package cluster

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// longestElection is the highest election timeout that a member accepts. What happens sooner has not waited for one.
const longestElection = 50 * time.Second

// acknowledged is what the server promised to keep.
type acknowledged struct {
	key, value string
	revision   int64
}

// load writes through etcd's client until it is stopped, and records what was acknowledged.
type load struct {
	lock   sync.Mutex
	writes []acknowledged
	stop   context.CancelFunc
	done   sync.WaitGroup
}

func startLoad(t *testing.T, client *clientv3.Client, writers int) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{stop: cancel}
	for writer := range writers {
		l.done.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key, value := fmt.Sprintf("load/%d/%d", writer, n), fmt.Sprintf("value %d of %d", n, writer)
				call, cancel := context.WithTimeout(ctx, 3*time.Second)
				reply, err := client.Put(call, key, value)
				cancel()
				if err != nil {
					continue // not acknowledged: it may be there or not
				}
				l.lock.Lock()
				l.writes = append(l.writes, acknowledged{key, value, reply.Header.Revision})
				l.lock.Unlock()
			}
		})
	}
	t.Cleanup(l.end)
	return l
}

func (l *load) end() {
	l.stop()
	l.done.Wait()
}

func (l *load) count() int {
	l.lock.Lock()
	defer l.lock.Unlock()
	return len(l.writes)
}

// goesOn waits until that many more writes are acknowledged.
func (l *load) goesOn(t *testing.T, what string, more int) {
	t.Helper()
	target := l.count() + more
	Eventually(t, ReadyLimit, "writes after "+what, func() error {
		if n := l.count(); n < target {
			return Wanted("%d of %d acknowledged", n, target)
		}
		return nil
	})
}

// feed collects the events of a prefix from revision 1 on, through whatever happens.
type feed struct {
	lock   sync.Mutex
	events []*clientv3.Event
	failed error
}

func startFeed(t *testing.T, client *clientv3.Client, prefix string) *feed {
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	f := &feed{}
	watch := client.Watch(clientv3.WithRequireLeader(ctx), prefix, clientv3.WithPrefix(), clientv3.WithRev(1))
	go func() {
		last := int64(1)
		for {
			for response := range watch {
				f.lock.Lock()
				f.events = append(f.events, response.Events...)
				for _, event := range response.Events {
					last = event.Kv.ModRevision
				}
				if response.CompactRevision != 0 {
					f.failed = response.Err()
				}
				f.lock.Unlock()
			}
			if ctx.Err() != nil {
				return
			}
			// The client hands a lost leader to its user, who goes on from the last event.
			watch = client.Watch(clientv3.WithRequireLeader(ctx), prefix, clientv3.WithPrefix(), clientv3.WithRev(last+1))
		}
	}()
	return f
}

// holds checks that the feed saw every acknowledged write once, in order.
func (f *feed) holds(t *testing.T, writes []acknowledged) {
	t.Helper()
	Eventually(t, ReadyLimit, "the watch's last event", func() error {
		f.lock.Lock()
		defer f.lock.Unlock()
		seen := map[int64]*mvccpb.KeyValue{}
		last := int64(0)
		for _, event := range f.events {
			if event.Kv.ModRevision <= last {
				t.Fatalf("the watch gave revision %d after %d", event.Kv.ModRevision, last)
			}
			last = event.Kv.ModRevision
			seen[last] = event.Kv
		}
		if f.failed != nil {
			t.Fatal(f.failed)
		}
		for _, write := range writes {
			kv := seen[write.revision]
			if kv == nil && last < write.revision {
				return Wanted("events up to revision %d of %d", last, write.revision)
			}
			if kv == nil || string(kv.Key) != write.key || string(kv.Value) != write.value {
				t.Fatalf("the watch lost or changed %+v: %v", write, kv)
			}
		}
		return nil
	})
}

// holdsAll checks every acknowledged write on one member, from its own copy.
func holdsAll(t *testing.T, s *Server, writes []acknowledged) {
	t.Helper()
	found := map[string]*mvccpb.KeyValue{}
	reply, err := Client(t, s).Get(within(t), "load/", clientv3.WithPrefix())
	if err != nil {
		t.Fatalf("%s: %v", s.Name, err)
	}
	for _, kv := range reply.Kvs {
		found[string(kv.Key)] = kv
	}
	lost := 0
	for _, write := range writes {
		kv := found[write.key]
		if kv == nil || string(kv.Value) != write.value || kv.ModRevision != write.revision {
			if lost++; lost <= 5 {
				t.Errorf("%s lost %+v: has %v", s.Name, write, kv)
			}
		}
	}
	if lost > 0 {
		t.Fatalf("%s lost %d of %d acknowledged writes", s.Name, lost, len(writes))
	}
}

// equal wants the same data on all members.
func equal(t *testing.T, c *Cluster) {
	t.Helper()
	c.Equal()
}

func TestKillsUnderLoad(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	watched := startFeed(t, client, "load/")
	l := startLoad(t, client, 6)
	l.goesOn(t, "the start", 300)
	for _, fault := range []struct {
		name    string
		victims func() []*Server
	}{
		{"a follower", func() []*Server { return c.Followers()[:1] }},
		{"the leader", func() []*Server { return []*Server{c.Leader()} }},
		{"the leader again", func() []*Server { return []*Server{c.Leader()} }},
		{"all", func() []*Server { return c.Members }},
		{"both followers", func() []*Server { return c.Followers() }},
	} {
		victims := fault.victims()
		for _, s := range victims {
			s.Signal(syscall.SIGKILL)
		}
		for _, s := range victims {
			s.Kill()
			s.CloseConn()
		}
		if len(victims) == 1 {
			l.goesOn(t, "the kill of "+fault.name, 100)
		}
		c.StartAll()
		c.AwaitReady()
		l.goesOn(t, "the restart of "+fault.name, 200)
	}
	l.end()
	t.Logf("%d acknowledged writes", l.count())
	for _, s := range c.Members {
		holdsAll(t, s, l.writes)
	}
	equal(t, c)
	watched.holds(t, l.writes)
}

// The followers see that the leader's port refuses connections, so they wait for no election timeout.
func TestAKilledLeaderIsReplacedAtOnce(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd waits for the timeout")
	}
	t.Parallel()
	c := start(t, fmt.Sprint("--election-timeout=", longestElection.Milliseconds()))
	killed, follower := c.Leader(), c.Followers()[0]
	before, err := follower.Status()
	Must(t, err)

	killed.Kill()
	Eventually(t, longestElection*4/5, "another leader", func() error {
		after, err := follower.Status()
		if err == nil && (after.Leader == before.Leader || after.Leader == 0) {
			err = Wanted("leader %x", after.Leader)
		}
		return err
	})
}
