package faults

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	. "quorate/tests/harness"
)

const (
	instances = 40
	// sessionSeconds is the TTL of every lease. Only a recovery is an outage that may outlast it.
	sessionSeconds = 20
	// attemptLimit is shorter than the TTL, so a lock that an attempt gets on a new lease is held for certain.
	attemptLimit = 8 * time.Second
)

// applications are the clients of a site, and what they were told.
type applications struct {
	*site
	ctx    context.Context
	done   sync.WaitGroup
	client *clientv3.Client
	// lasting are the commands that must never end.
	lasting []*program
	// isRecovering is set while sessions may end.
	isRecovering atomic.Bool
	recoveries   int
	// writing is locked while the writer is to rest.
	writing sync.Mutex

	lock sync.Mutex
	// acknowledged has the revision of each key of the ledger that was written since the last judgement.
	acknowledged map[string]int64
	// cached has the ledger as each cache knows it, by the cache's endpoints.
	cached  map[string]map[string]int64
	holders int
	token   int64
	counts  struct{ writes, locks, terms int }
}

func startApplications(s *site) *applications {
	ctx, stop := context.WithCancel(context.Background())
	a := &applications{site: s, ctx: ctx, client: s.connect(s.endpoints), acknowledged: map[string]int64{}}
	a.cached = map[string]map[string]int64{}
	s.t.Cleanup(func() {
		stop()
		a.done.Wait()
		for _, p := range a.lasting {
			p.kill()
		}
	})

	// Only full files, of up to 16 MiB, are compressed, and in them only values of up to 64 KiB.
	for number := range 570 {
		s.await("a large write", func() error { return a.put(fmt.Sprint("app/ballast/", number), strings.Repeat("pod spec ", 7_000)) })
	}

	ttl := fmt.Sprint("--ttl=", sessionSeconds)
	a.lasting = append(a.lasting, s.launch(s.apps, s.asApp("render", "app/config", "--to-folder=rendered")...),
		s.launch(s.apps, s.asApp("observe", "app/config/", patientLogin, "--command-timeout=30s")...))
	for number := range instances {
		a.lasting = append(a.lasting, s.launch(s.apps, s.asApp("register", "services/web", fmt.Sprint("i", number), fmt.Sprintf("10.1.0.%d:80", number+1), ttl,
			patientLogin, "--command-timeout=30s")...))
	}

	a.repeat(20*time.Millisecond, a.writer())
	a.repeat(50*time.Millisecond, func() { a.put("app/bulk/key", strings.Repeat("load ", 4_000)) })
	a.repeat(200*time.Millisecond, a.cache(s.endpoints))
	for _, name := range []string{"a", "b"} {
		a.repeat(200*time.Millisecond, a.locker(s.connect(s.endpoints)))
		a.repeat(time.Second, func() { a.stand(name, ttl) })
	}
	return a
}

// repeat does some work again and again, with a pause in between.
func (a *applications) repeat(pause time.Duration, work func()) {
	a.done.Go(func() {
		for a.ctx.Err() == nil {
			work()
			a.rest(pause)
		}
	})
}

func (a *applications) rest(pause time.Duration) {
	select {
	case <-a.ctx.Done():
	case <-time.After(pause):
	}
}

// attempt is the context of one call. A member without a leader refuses it, so the client turns to another.
func (a *applications) attempt() (context.Context, context.CancelFunc) {
	return context.WithTimeout(clientv3.WithRequireLeader(a.ctx), attemptLimit)
}

func (a *applications) put(key, value string) error {
	ctx, cancel := a.attempt()
	defer cancel()
	_, err := a.client.Put(ctx, key, value)
	return err
}

func (a *applications) locked(work func()) {
	a.lock.Lock()
	defer a.lock.Unlock()
	work()
}

// writer adds keys to a ledger. None is written twice, so no later write hides a loss. Every tenth also changes the configuration.
func (a *applications) writer() func() {
	number := 0
	return func() {
		a.writing.Lock()
		defer a.writing.Unlock()
		number++
		key := fmt.Sprintf("app/ledger/%09d", number)
		operations := []clientv3.Op{clientv3.OpPut(key, "x")}
		if number%10 == 0 {
			operations = append(operations, clientv3.OpPut(fmt.Sprint("app/config/", number/10%7), fmt.Sprint("v", number, ".")))
		}

		ctx, cancel := a.attempt()
		defer cancel()
		if reply, err := a.client.Txn(ctx).Then(operations...).Commit(); err == nil {
			a.locked(func() { a.acknowledged[key] = reply.Header.Revision; a.counts.writes++ })
		}
	}
}

// cache lists the ledger and then watches it, as Kubernetes does. It lists again only when its watch has ended.
func (a *applications) cache(endpoints string) func() {
	client := a.connect(endpoints)
	a.locked(func() { a.cached[endpoints] = nil })
	return func() {
		listed, revision, err := a.ledger(client)
		if err != nil {
			return
		}
		a.locked(func() { a.cached[endpoints] = listed })

		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(a.ctx))
		defer cancel()
		for reply := range client.Watch(ctx, "app/ledger/", clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
			a.locked(func() {
				for _, event := range reply.Events {
					if listed[string(event.Kv.Key)] = event.Kv.ModRevision; event.Type == clientv3.EventTypeDelete {
						delete(listed, string(event.Kv.Key))
					}
				}
			})
		}
	}
}

// ledger reads the revision of each of its keys, and that of the store.
func (a *applications) ledger(client *clientv3.Client) (map[string]int64, int64, error) {
	ctx, cancel := a.attempt()
	defer cancel()
	reply, err := client.Get(ctx, "app/ledger/", clientv3.WithPrefix())
	if err != nil {
		return nil, 0, err
	}
	revisions := map[string]int64{}
	for _, kv := range reply.Kvs {
		revisions[string(kv.Key)] = kv.ModRevision
	}
	return revisions, reply.Header.Revision, nil
}

// locker holds the Go client's mutex for a moment, and wants to be alone with a fencing token that is higher than all before.
func (a *applications) locker(client *clientv3.Client) func() {
	return func() {
		ctx, cancel := a.attempt()
		defer cancel()
		lease, err := client.Grant(ctx, sessionSeconds)
		if err != nil {
			return
		}
		session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID), concurrency.WithContext(a.ctx), concurrency.WithTTL(5))
		if err != nil {
			return
		}
		defer session.Close()

		mutex := concurrency.NewMutex(session, "app/lock")
		if mutex.Lock(ctx) != nil {
			return
		}
		own, err := client.Get(ctx, mutex.Key())
		if err != nil || len(own.Kvs) == 0 {
			return
		}

		a.locked(func() {
			token := own.Kvs[0].CreateRevision
			if a.holders++; a.holders > 1 || token <= a.token {
				a.t.Errorf("the lock has %d holders, and the token %d follows %d", a.holders, token, a.token)
			}
			a.token = token
			a.counts.locks++
		})
		a.rest(300 * time.Millisecond)
		a.locked(func() { a.holders-- })
	}
}

// stand runs `elect` once, as a service manager would. The leader's command fails if another one has its file locked.
func (a *applications) stand(name, ttl string) {
	const overlap = 99
	wasRecovering := a.isRecovering.Load()
	p := a.launch(a.apps, a.asApp("elect", "app/leader", name, ttl, patientLogin, "--", "flock", "-n", "-E", fmt.Sprint(overlap), "leading", "sleep", "10")...)
	select {
	case <-a.ctx.Done():
		p.kill()
		return
	case <-p.ended:
	}

	switch code := p.ProcessState.ExitCode(); {
	case code == 0:
		a.locked(func() { a.counts.terms++ })
	case code == overlap:
		a.t.Error("two leaders' commands run at once")
	case !wasRecovering && !a.isRecovering.Load():
		a.t.Errorf("elect gives up with %d: %s", code, p.said.Text())
	}
}

// goOn waits for more writes.
func (a *applications) goOn(what string) {
	a.t.Helper()
	a.awaitMore("writes "+what, &a.counts.writes, 60)
}

func (a *applications) awaitMore(what string, count *int, more int) {
	a.t.Helper()
	var wanted, now int
	a.locked(func() { wanted = *count + more })
	a.await(what, func() error {
		if a.locked(func() { now = *count }); now < wanted {
			return Wanted("%d are missing", wanted-now)
		}
		return nil
	})
}

// forgive gives up the acknowledged writes that a recovery has announced as lost.
func (a *applications) forgive(kept, begun int64) {
	a.locked(func() {
		maps.DeleteFunc(a.acknowledged, func(_ string, revision int64) bool { return kept < revision && revision < begun })
	})
}

// judge stops the writer, and holds what every client believes against the store.
func (a *applications) judge() {
	a.t.Helper()
	a.goOn("after the event")
	a.awaitMore("a lock", &a.counts.locks, 1)
	a.writing.Lock()
	defer a.writing.Unlock()

	var stored map[string]int64
	a.await("the caches", func() (err error) {
		if stored, _, err = a.ledger(a.client); err == nil {
			a.locked(func() {
				for endpoints, cached := range a.cached {
					if !maps.Equal(cached, stored) {
						err = Wanted("the cache of %s has %d keys, and the store %d", endpoints, len(cached), len(stored))
					}
				}
			})
		}
		return err
	})
	for key, revision := range a.acknowledged {
		if stored[key] != revision {
			a.t.Fatalf("%s was acknowledged at revision %d, and has %d", key, revision, stored[key])
		}
	}

	for _, p := range a.lasting {
		select {
		case <-p.ended:
			a.t.Fatalf("%v gives up: %s", p.Args[10:], p.said.Tail(10))
		default:
		}
	}
	a.await("the configuration", a.isRendered)
	for _, member := range a.Members {
		a.await("the instances at "+member.Name, func() error { return a.isPublished(member) })
	}

	// The ledger begins anew, so that the store's size levels off.
	// A deletion that comes late must spare the keys that follow.
	clear(a.acknowledged)
	end := slices.Max(slices.Collect(maps.Keys(stored)))
	a.await("an empty ledger", func() error {
		ctx, cancel := a.attempt()
		defer cancel()
		_, err := a.client.Delete(ctx, "app/ledger/", clientv3.WithRange(end))
		return err
	})
}

// isRendered wants the files of `render` and the last words of `observe` to be those of the store.
func (a *applications) isRendered() error {
	ctx, cancel := a.attempt()
	defer cancel()
	reply, err := a.client.Get(ctx, "app/config/", clientv3.WithPrefix())
	if err != nil {
		return err
	}

	observed := a.lasting[1].said.Text()
	for _, kv := range reply.Kvs {
		key, value := string(kv.Key), string(kv.Value)
		if file, _ := os.ReadFile(a.path("rendered", strings.TrimPrefix(key, "app/config/"))); string(file) != value {
			return Wanted("%s is %q, and its file %q: %s", key, value, file, a.lasting[0].said.Tail(5))
		}
		if last := strings.LastIndex(observed, key+"\n"); last < 0 || !strings.HasPrefix(observed[last:], key+"\n"+value) {
			return Wanted("%s is %q, but observe ends with %s", key, value, a.lasting[1].said.Tail(21))
		}
	}
	return nil
}

func (a *applications) isPublished(member *Server) error {
	connection, err := a.apps.dial(a.ctx, a.hosts[member].address()+":53")
	if err != nil {
		return err
	}
	defer connection.Close()

	question := new(dns.Msg).SetQuestion("web.quorate.internal.", dns.TypeA)
	reply, _, err := (&dns.Client{Net: "tcp"}).ExchangeWithConn(question, &dns.Conn{Conn: connection})
	if err == nil && len(reply.Answer) != instances {
		err = Wanted("%d addresses", len(reply.Answer))
	}
	return err
}
