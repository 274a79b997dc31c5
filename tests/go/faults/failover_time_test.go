package faults

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// beat is how often a client that listens for silence writes, whatever became of its earlier calls.
const beat = 10 * time.Millisecond

// listener measures the longest time between two acknowledged writes.
type listener struct {
	lock    sync.Mutex
	latest  time.Time
	longest time.Duration
	heard   int
}

func listen(ctx context.Context, client *clientv3.Client) *listener {
	l := &listener{latest: time.Now()}
	go func() {
		for tick := time.NewTicker(beat); ctx.Err() == nil; <-tick.C {
			go func() {
				call, cancel := context.WithTimeout(ctx, 10*time.Second)
				defer cancel()
				if _, err := client.Put(call, "beat", ""); err == nil {
					l.lock.Lock()
					defer l.lock.Unlock()
					l.longest = max(l.longest, time.Since(l.latest))
					l.latest = time.Now()
					l.heard++
				}
			}()
		}
	}()
	return l
}

// over waits until it hears writes again and gives the longest silence since the last time.
func (l *listener) over(t *testing.T) time.Duration {
	t.Helper()
	l.lock.Lock()
	before := l.heard
	l.lock.Unlock()
	Eventually(t, ReadyLimit, "writes", func() error {
		l.lock.Lock()
		defer l.lock.Unlock()
		if l.heard < before+2*enough {
			return Wanted("%d", l.heard-before)
		}
		return nil
	})
	l.lock.Lock()
	defer l.lock.Unlock()
	defer func() { l.longest = 0 }()
	return l.longest
}

// TestSilence kills the leader, here and at real etcd at the same time: a client waits for less time here. FAULTS_ROUNDS
// repeats it as often, the middle one of all counts; then leaders are also paused and cut off.
func TestSilence(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("real etcd is on both sides")
	}
	rounds := int(Setting(t, "FAULTS_ROUNDS", 0))
	if rounds == 0 && !BoundsTime() {
		t.Skip("only an idle machine compares times; TestAKilledLeaderIsReplacedAtOnce of the cluster suite tests the mechanism")
	}
	losses := []struct {
		name string
		lose func(*field, *Server) (heal func())
	}{
		{"Killed", func(f *field, leader *Server) func() {
			leader.Kill()
			leader.CloseConn()
			return func() { f.StartAll() }
		}},
		{"Paused", func(_ *field, leader *Server) func() {
			leader.Pause()
			return func() { leader.Signal(syscall.SIGCONT) }
		}},
		{"CutOff", func(f *field, leader *Server) func() {
			alone := f.number(leader)
			f.net.set(func(from, to int) link { return link{cut: from == alone || to == alone} })
			return f.net.calm
		}},
	}
	if rounds == 0 {
		rounds, losses = 3, losses[:1]
	}
	for _, loss := range losses {
		t.Run(loss.name, func(t *testing.T) {
			var sides sync.WaitGroup
			silences := map[string][]time.Duration{}
			fields := map[string]*field{"ours": newField(t, Programs(t).Server, 1, nemesis{}), "etcd's": newField(t, Programs(t).Peer, 1, nemesis{})}
			var lock sync.Mutex
			for name, f := range fields {
				sides.Go(func() {
					client := connect(t, f.net.host(firstClient), f.Members...)
					l := listen(t.Context(), client)
					for range rounds {
						l.over(t)
						heal := loss.lose(f, f.Leader())
						silence := l.over(t)
						heal()
						f.AwaitReady()
						lock.Lock()
						silences[name] = append(silences[name], silence.Round(time.Millisecond))
						lock.Unlock()
					}
				})
			}
			sides.Wait()
			middle := map[string]time.Duration{}
			for name, all := range silences {
				slices.Sort(all)
				middle[name] = all[len(all)/2]
			}
			t.Logf("silences: %v", silences)
			if middle["ours"] >= middle["etcd's"] {
				t.Errorf("a client waits %s for another leader, %s at real etcd", middle["ours"], middle["etcd's"])
			}
		})
	}
}
