package faults

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	etcdtraffic "go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"

	. "quorate/tests/harness"
)

const (
	compactionPeriod = 200 * time.Millisecond
	// A Kubernetes API server asks this often for the progress of its watch, while a consistent read waits.
	progressPeriod = 100 * time.Millisecond
)

// A recorder runs the traffic of etcd's robustness suite against each member and a gRPC proxy, beside watchers and compactions of its own.
type recorder struct {
	*field
	clients *client.ClientSet
	relays  []*relay
	// The proxy is the last.
	endpoints   []string
	witness     witness
	followers   []*follower
	compactions *model.AppendableHistory

	finish            chan struct{}
	calling, watching sync.WaitGroup
	unwatch           context.CancelFunc
}

// A follower watches all keys at one endpoint, and starts a new watch whenever one ends.
type follower struct {
	endpoint string
	// The type of events that its watches filter out, if any.
	omitted model.OperationType
	watches []model.WatchOperation
	// The revision up to which it has seen events, a progress notification or a compaction.
	reached atomic.Int64
}

func (f *field) record(load etcdtraffic.Traffic) *recorder {
	t := f.t
	r := &recorder{field: f, clients: client.NewSet(identity.NewIDProvider(), time.Now()), finish: make(chan struct{})}
	r.compactions = model.NewAppendableHistory(r.clients.IdentityProvider())
	hosts := []*host{f.net.host(firstClient), f.net.host(firstClient + 1)}
	for _, s := range f.Members {
		relay := f.relay(s, hosts...)
		r.relays, r.endpoints = append(r.relays, relay), append(r.endpoints, relay.url)
	}
	upstream := NewServer(t, Programs(t).Server, "relays")
	upstream.ClientURL = strings.Join(r.endpoints, ",")
	r.endpoints = append(r.endpoints, upstream.StartProxy().ClientURL)
	Must(t, etcdtraffic.CheckEmptyDatabaseAtStart(t.Context(), zap.NewNop(), r.endpoints, r.clients))

	// The nemeses wait for the writes of this traffic.
	f.traffic = &traffic{t: t}
	for _, s := range f.Members {
		go r.witness.listen(t.Context(), connect(t, f.observer, s), f.traffic.countWrite)
	}
	r.startFollowers()
	r.startCalls(load)
	return r
}

func (r *recorder) startCalls(load etcdtraffic.Traffic) {
	profile, watches := etcdtraffic.KeyValueMedium, etcdtraffic.WatchDefault
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.MemberClientCount)
	keys, storage := etcdtraffic.NewKeyStore(10, "key"), etcdtraffic.NewKubernetesStorage()

	Must(r.t, etcdtraffic.SimulateKeyValueTraffic(r.t.Context(), &r.calling, &profile, r.endpoints, r.clients, load, etcdtraffic.RunTrafficLoopParam{
		QPSLimiter:                         limiter,
		IDs:                                r.clients.IdentityProvider(),
		LeaseIDStorage:                     identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: etcdtraffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
		KeyStore:                           keys,
		Storage:                            storage,
		Finish:                             r.finish,
	}))
	Must(r.t, etcdtraffic.SimulateWatchTraffic(r.t.Context(), &r.calling, &watches, r.endpoints, r.clients, load, etcdtraffic.RunWatchLoopParam{
		Config: watches, QPSLimiter: limiter, KeyStore: keys, Storage: storage, Finish: r.finish, Logger: zap.NewNop(),
	}))
}

func (r *recorder) client(endpoints ...string) *client.RecordingClient {
	c, err := r.clients.NewClient(endpoints)
	Must(r.t, err)
	r.t.Cleanup(func() { c.Close() })
	return c
}

func (r *recorder) unrecorded(endpoints ...string) *clientv3.Client {
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	Must(r.t, err)
	r.t.Cleanup(func() { c.Close() })
	return c
}

// compactOften replaces etcd's own compactions, which could remove a revision before the witness has it.
func (r *recorder) compactOften() {
	c := r.unrecorded(r.endpoints...)
	r.calling.Go(func() {
		compacted := int64(1)
		for ticks := time.Tick(compactionPeriod); ; {
			select {
			case <-r.finish:
				return
			case <-r.t.Context().Done():
				return
			case <-ticks:
			}

			// Every other compaction leaves no history at all.
			if revision := r.witness.head() - 30*(compacted%2); revision > compacted {
				r.compact(c, revision)
				compacted = revision
			}
		}
	})
}

// compact repeats a compaction until its outcome is known, and records all attempts as one call. No event shows when a failed
// compaction took effect, so the search for a linearization would have to try every later moment.
func (r *recorder) compact(c *clientv3.Client, revision int64) {
	began := time.Since(r.clients.BaseTime())
	for isFirst, ticks := true, time.Tick(compactionPeriod); r.t.Context().Err() == nil; isFirst = false {
		ctx, cancel := context.WithTimeout(r.t.Context(), 5*callLimit)
		reply, err := c.Compact(ctx, revision)
		cancel()

		// Nobody else compacts, so only an earlier attempt can have done it.
		if errors.Is(err, rpctypes.ErrCompacted) && !isFirst {
			err = nil
		}
		if err == nil || errors.Is(err, rpctypes.ErrCompacted) || errors.Is(err, rpctypes.ErrFutureRev) {
			r.compactions.AppendCompact(revision, began, time.Since(r.clients.BaseTime()), reply, err)
			return
		}
		<-ticks
	}
}

func (r *recorder) startFollowers() {
	var ctx context.Context
	ctx, r.unwatch = context.WithCancel(r.t.Context())
	for _, endpoint := range r.endpoints {
		c := r.unrecorded(endpoint)

		// The three share a stream, so a progress notification must hold for all of them.
		for _, omitted := range []model.OperationType{"", model.PutOperation, model.DeleteOperation} {
			f := &follower{endpoint: endpoint, omitted: omitted}
			f.reached.Store(1)
			r.followers = append(r.followers, f)
			r.watching.Go(func() { f.follow(ctx, c, r.clients.BaseTime()) })
		}
		r.watching.Go(func() {
			for ticks := time.Tick(progressPeriod); ctx.Err() == nil; <-ticks {
				c.RequestProgress(ctx)
			}
		})
	}
}

func (f *follower) follow(ctx context.Context, c *clientv3.Client, began time.Time) {
	for ctx.Err() == nil {
		request := model.WatchRequest{Revision: f.reached.Load() + 1, WithPrefix: true, WithProgressNotify: true, WithPrevKV: true}
		options := []clientv3.OpOption{clientv3.WithRev(request.Revision), clientv3.WithPrefix(), clientv3.WithProgressNotify(), clientv3.WithPrevKV()}
		switch f.omitted {
		case model.PutOperation:
			options = append(options, clientv3.WithFilterPut())
		case model.DeleteOperation:
			options = append(options, clientv3.WithFilterDelete())
		}

		watch := model.WatchOperation{Request: request}
		for reply := range c.Watch(ctx, "", options...) {
			switch {
			case reply.CompactRevision != 0:
				f.reached.Store(reply.CompactRevision - 1)
			case reply.Err() == nil:
				response := client.ToWatchResponse(reply, began)
				watch.Responses = append(watch.Responses, response)
				f.reached.Store(max(f.reached.Load(), reachOf(response)))
			}
		}
		f.watches = append(f.watches, watch)
	}
}

// reachOf returns the revision up to which a response promises that the watch has had all events.
func reachOf(response model.WatchResponse) int64 {
	if len(response.Events) > 0 {
		return response.Events[len(response.Events)-1].Revision
	}
	if response.IsProgressNotify {
		return response.Revision
	}
	return 0
}

// followReplacement leads the clients of a removed member to the new one.
func (r *recorder) followReplacement() {
	for _, relay := range r.relays {
		if !slices.Contains(r.Members, relay.member.Load()) {
			relay.member.Store(r.Members[len(r.Members)-1])
		}
	}
}

// put repeats a recorded write until it succeeds, and returns its revision. Each attempt has its own value, as the validators expect.
func (r *recorder) put(c *client.RecordingClient, key string, bytes int) (revision int64) {
	Eventually(r.t, ReadyLimit, "a write", func() error {
		ctx, cancel := context.WithTimeout(r.t.Context(), 5*callLimit)
		defer cancel()
		reply, err := c.Put(ctx, key, time.Now().String()+strings.Repeat("v", bytes))
		if err == nil {
			revision = reply.Header.Revision
		}
		return err
	})
	return revision
}

// stop ends the traffic when all faults are over. Every follower must then reach the last write, those with a filter too.
func (r *recorder) stop() *recording {
	close(r.finish)
	r.calling.Wait()
	last := r.put(r.client(r.endpoints...), "last", 0)
	Eventually(r.t, ReadyLimit, "the last revision at every watcher", func() error {
		for _, f := range r.followers {
			if reached := f.reached.Load(); reached < last {
				return Wanted("%s without %q has %d of %d", f.endpoint, f.omitted, reached, last)
			}
		}
		return nil
	})
	r.unwatch()
	r.watching.Wait()

	// A write that failed may have taken effect after the last one.
	for _, f := range r.followers {
		last = max(last, f.reached.Load())
	}
	Eventually(r.t, ReadyLimit, "the last revision at the witness", func() error {
		if head := r.witness.head(); head < last {
			return Wanted("it has %d of %d", head, last)
		}
		return nil
	})

	r.witness.lock.Lock()
	defer r.witness.lock.Unlock()
	reports := append(r.clients.Reports(), report.ClientReport{KeyValue: r.compactions.Operations()})
	return &recording{reports: reports, followers: r.followers, revisions: r.witness.revisions}
}
