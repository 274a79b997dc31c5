package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	. "quorate/tests/harness"
)

const (
	callLimit = time.Second
	// pauseMax is between two calls of a client: what is sought are histories, not load.
	pauseMax      = 20 * time.Millisecond
	registerCount = 5
	lifeSeconds   = 2
)

// expiryLimit is the deadline of a wait for leases to end. The release check gives them the grace. In CI it only ends a hang.
func expiryLimit(grace time.Duration) time.Duration {
	if !BoundsTime() {
		grace = ReadyLimit
	}
	return lifeSeconds*time.Second + grace
}

// traffic is the clients of a run, and what they saw.
type traffic struct {
	t     testing.TB
	start time.Time
	ctx   context.Context
	stop  context.CancelFunc
	done  sync.WaitGroup
	// The watchers outlive the others, to see the last events.
	unwatch   context.CancelFunc
	unwatched sync.WaitGroup

	lock     sync.Mutex
	seen     history
	number   int
	writes   int
	watchers []*watcher
	// guardedWrites counts the acknowledged writes under the lock.
	guardedWrites int
}

// connect opens etcd's own client on a host, to the given members only.
func connect(t testing.TB, from *host, members ...*Server) *clientv3.Client {
	config := clientv3.Config{
		Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(from.dial),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: 300 * time.Millisecond},
				MinConnectTimeout: callLimit,
			}),
		},
	}
	for _, member := range members {
		config.Endpoints = append(config.Endpoints, member.ClientURL)
	}
	client, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// startTraffic lets clients on the given hosts talk to the members: some to one only, others to whoever answers.
func startTraffic(t testing.TB, seed uint64, members []*Server, hosts ...*host) *traffic {
	ctx, stop := context.WithCancel(context.Background())
	watching, end := context.WithCancel(context.Background())
	tr := &traffic{t: t, start: time.Now(), ctx: ctx, stop: stop, unwatch: end}
	tr.seen.gone = map[string]moment{}
	t.Cleanup(func() {
		stop()
		end()
		tr.done.Wait()
		tr.unwatched.Wait()
	})
	for number, host := range hosts {
		everybody := connect(t, host, members...)
		clients := []*clientv3.Client{everybody}
		for _, member := range members {
			clients = append(clients, connect(t, host, member))
		}
		for at, client := range clients {
			identity := number*len(clients) + at
			random := rand.New(rand.NewPCG(seed, uint64(identity)))
			hostile := NewHostile(random, members...)
			tr.done.Go(func() { tr.registers(identity, client, random, hostile) })
			if number == 0 {
				w := &watcher{through: strings.Join(client.Endpoints(), " ")}
				tr.watchers = append(tr.watchers, w)
				tr.unwatched.Go(func() { tr.watch(watching, client, w) })
			}
		}
		for at := range 2 {
			random := rand.New(rand.NewPCG(seed, uint64(1000+10*number+at)))
			hostile := NewHostile(rand.New(rand.NewPCG(seed, uint64(2000+10*number+at))), members...)
			tr.done.Go(func() { tr.leases(everybody, random, hostile) })
			tr.done.Go(func() { tr.locks(everybody, random) })
		}
	}
	return tr
}

func (tr *traffic) now() moment { return time.Since(tr.start) }

// unique gives a number that no other write of this run has.
func (tr *traffic) unique() int {
	tr.lock.Lock()
	defer tr.lock.Unlock()
	tr.number++
	return tr.number
}

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}

func (tr *traffic) pause(random *rand.Rand) {
	select {
	case <-tr.ctx.Done():
	case <-time.After(upTo(random, pauseMax)):
	}
}

// registers calls one after the other until the traffic stops.
func (tr *traffic) registers(identity int, client *clientv3.Client, random *rand.Rand, hostile *Hostile) {
	last := map[string]string{}
	for ; tr.ctx.Err() == nil; tr.pause(random) {
		c := call{client: identity, key: fmt.Sprintf("%s%d", registers, random.IntN(registerCount))}
		switch draw := random.IntN(100); {
		case draw < 30:
			c.kind = put
		case draw < 65:
			c.kind = get
		case draw < 90:
			c.kind, c.expected = swap, last[c.key]
		case draw < 93:
			c.kind = remove
		default:
			c.kind, c.key = list, ""
		}
		if c.kind == put || c.kind == swap {
			c.value = fmt.Sprint(tr.unique())
			if random.IntN(4) == 0 {
				c.value += " " + string(hostile.Content())
			}
		}
		ctx, cancel := context.WithTimeout(context.Background(), callLimit)
		c.called = tr.now()
		err := c.send(ctx, client)
		c.returned = tr.now()
		cancel()
		c.answered = err == nil
		if c.answered {
			last[c.key] = c.found
			if c.writes() {
				last[c.key] = c.value
			}
		}
		tr.lock.Lock()
		tr.seen.calls = append(tr.seen.calls, c)
		if c.answered && c.writes() {
			tr.writes++
		}
		tr.lock.Unlock()
	}
}

// send makes the call, and notes the answer.
func (c *call) send(ctx context.Context, client *clientv3.Client) error {
	var operation clientv3.Op
	switch c.kind {
	case put:
		operation = clientv3.OpPut(c.key, c.value)
	case remove:
		operation = clientv3.OpDelete(c.key)
	case get:
		operation = clientv3.OpGet(c.key)
	case list:
		operation = clientv3.OpGet(registers, clientv3.WithPrefix())
	case swap:
		condition := clientv3.Compare(clientv3.Value(c.key), "=", c.expected)
		if c.expected == "" {
			condition = clientv3.Compare(clientv3.CreateRevision(c.key), "=", 0)
		}
		operation = clientv3.OpTxn([]clientv3.Cmp{condition}, []clientv3.Op{clientv3.OpPut(c.key, c.value)}, []clientv3.Op{clientv3.OpGet(c.key)})
	}
	reply, err := client.Do(ctx, operation)
	if err != nil {
		return err
	}
	found := reply.Get()
	switch c.kind {
	case put:
		c.revision = reply.Put().Header.Revision
	case remove:
		c.revision = reply.Del().Header.Revision
		if reply.Del().Deleted == 0 {
			c.kind = get // it found nothing, and wrote nothing
		}
	case swap:
		c.revision, c.swapped = reply.Txn().Header.Revision, reply.Txn().Succeeded
		if !c.swapped {
			found = (*clientv3.GetResponse)(reply.Txn().Responses[0].GetResponseRange())
		}
	}
	if found == nil {
		return nil
	}
	if c.kind == list {
		c.revision, c.listed = found.Header.Revision, map[string]string{}
		for _, kv := range found.Kvs {
			c.listed[string(kv.Key)] = string(kv.Value)
		}
		return nil
	}
	if c.kind == get {
		c.revision = found.Header.Revision
	}
	if len(found.Kvs) > 0 {
		c.found = string(found.Kvs[0].Value)
	}
	return nil
}

// watch follows everything from the first revision on, and goes on where it was after each break.
func (tr *traffic) watch(ctx context.Context, client *clientv3.Client, w *watcher) {
	next := int64(1)
	w.stretches = []stretch{{from: next}}
	for ctx.Err() == nil {
		for response := range client.Watch(clientv3.WithRequireLeader(ctx), "", clientv3.WithPrefix(), clientv3.WithRev(next)) {
			tr.lock.Lock()
			if response.CompactRevision > 0 {
				next = response.CompactRevision + 1
				w.stretches = append(w.stretches, stretch{from: next})
			}
			present := &w.stretches[len(w.stretches)-1]
			for _, event := range response.Events {
				kv := event.Kv
				next = kv.ModRevision + 1
				present.events = append(present.events, change{
					revision: kv.ModRevision, created: kv.CreateRevision, key: string(kv.Key), value: string(kv.Value),
					removed: event.Type == clientv3.EventTypeDelete,
				})
				if _, known := tr.seen.gone[string(kv.Key)]; event.Type == clientv3.EventTypeDelete && !known {
					tr.seen.gone[string(kv.Key)] = tr.now()
				}
			}
			tr.lock.Unlock()
		}
		select {
		case <-ctx.Done():
		case <-time.After(pauseMax):
		}
	}
}

// leases hangs one key after the other on a lease, renews it for a while, and leaves it or revokes it.
func (tr *traffic) leases(client *clientv3.Client, random *rand.Rand, hostile *Hostile) {
	for ; tr.ctx.Err() == nil; tr.pause(random) {
		l := lease{key: fmt.Sprintf("lease/%d %s", tr.unique(), hostile.Content()), life: lifeSeconds * time.Second, renewed: tr.now()}
		granted, err := client.Grant(tr.ctx, lifeSeconds)
		if err != nil {
			continue
		}
		if _, err = client.Put(tr.ctx, l.key, "", clientv3.WithLease(granted.ID)); err != nil {
			continue
		}
		for range random.IntN(4) {
			select {
			case <-tr.ctx.Done():
			case <-time.After(upTo(random, time.Second)):
			}
			called := tr.now()
			if _, err := client.KeepAliveOnce(tr.ctx, granted.ID); err == nil {
				l.renewed = called
			} else if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				break // when it ended, the watchers know
			}
		}
		if random.IntN(4) == 0 {
			l.revoked = true
			client.Revoke(tr.ctx, granted.ID)
		}
		l.ceased = tr.now()
		tr.lock.Lock()
		tr.seen.leases = append(tr.seen.leases, l)
		tr.lock.Unlock()
	}
}

// locks takes the lock again and again and writes under it. Every third holder vanishes, and writes on as if it had it.
func (tr *traffic) locks(client *clientv3.Client, random *rand.Rand) {
	for ; tr.ctx.Err() == nil; tr.pause(random) {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(lifeSeconds), concurrency.WithContext(tr.ctx))
		if err != nil {
			continue
		}
		mutex := concurrency.NewMutex(session, strings.TrimSuffix(lockPrefix, "/"))
		if err := mutex.Lock(tr.ctx); err != nil {
			// Its key may have stayed in the queue, where a session that is renewed would block the lock for the rest of the run.
			session.Orphan()
			continue
		}
		write := func() {
			ctx, cancel := context.WithTimeout(tr.ctx, callLimit)
			defer cancel()
			value := fmt.Sprintf("%s %d", mutex.Key(), tr.unique())
			reply, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(guarded, value)).Commit()
			if err == nil && reply.Succeeded {
				tr.lock.Lock()
				defer tr.lock.Unlock()
				tr.guardedWrites++
			}
		}
		for range 1 + random.IntN(3) {
			write()
		}
		if random.IntN(3) > 0 {
			ctx, cancel := context.WithTimeout(tr.ctx, callLimit)
			mutex.Unlock(ctx)
			cancel()
			session.Close()
			continue
		}
		session.Orphan()
		for tr.ctx.Err() == nil && random.IntN(20) > 0 {
			write()
			select {
			case <-tr.ctx.Done():
			case <-time.After(lifeSeconds * time.Second / 10):
			}
		}
	}
}

// abandon says that a member left for good: who watches through it alone learns nothing more.
func (tr *traffic) abandon(member *Server) {
	tr.lock.Lock()
	defer tr.lock.Unlock()
	for _, w := range tr.watchers {
		w.abandoned = w.abandoned || w.through == member.ClientURL
	}
}

func (tr *traffic) countWrite() {
	tr.lock.Lock()
	defer tr.lock.Unlock()
	tr.writes++
}

func (tr *traffic) count() int {
	tr.lock.Lock()
	defer tr.lock.Unlock()
	return tr.writes
}

// goesOn waits until that many more writes are acknowledged.
func (tr *traffic) goesOn(what string, more int) {
	tr.t.Helper()
	target := tr.count() + more
	Eventually(tr.t, ReadyLimit, "writes after "+what, func() error {
		if n := tr.count(); n < target {
			return Wanted("%d of %d acknowledged", n, target)
		}
		return nil
	})
}

// settle ends the traffic when all faults are over, and gives what was seen when every watcher has the last event and
// every lease its end.
func (tr *traffic) settle(client *clientv3.Client) *history {
	tr.t.Helper()
	tr.seen.calm = tr.now()

	// The clients ignore errors, and a history without leases or locks would pass the checks of both.
	Eventually(tr.t, ReadyLimit, "traffic of every kind", func() error {
		tr.lock.Lock()
		defer tr.lock.Unlock()
		if len(tr.seen.leases) == 0 || tr.guardedWrites == 0 {
			return Wanted("%d leases and %d writes under the lock", len(tr.seen.leases), tr.guardedWrites)
		}
		return nil
	})
	tr.stop()
	tr.done.Wait()
	Eventually(tr.t, expiryLimit(2*expiryGrace), "the end of all leases", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), callLimit)
		defer cancel()
		for _, prefix := range []string{"lease/", lockPrefix} {
			reply, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
			if err != nil {
				return err
			}
			if reply.Count > 0 {
				return Wanted("%d keys, among them %s", reply.Count, reply.Kvs[0].Key)
			}
			tr.seen.head = reply.Header.Revision
		}
		return nil
	})
	Eventually(tr.t, ReadyLimit, "the last event at every watcher", func() error {
		tr.lock.Lock()
		defer tr.lock.Unlock()
		for _, w := range tr.watchers {
			if w.abandoned {
				continue
			}
			events := w.stretches[len(w.stretches)-1].events
			if len(events) == 0 || events[len(events)-1].revision < tr.seen.head {
				return Wanted("%s has %d events of %d revisions", w.through, len(events), tr.seen.head)
			}
		}
		return nil
	})
	tr.unwatch()
	tr.unwatched.Wait()
	for _, w := range tr.watchers {
		tr.seen.watchers = append(tr.seen.watchers, *w)
	}
	return &tr.seen
}
