package main

// The part kubernetes plays the store's side of a large cluster: three API servers write at a fixed rate, watch, read and compact.

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

// A resource is a kind of object. Only pods are real; the others are the first bytes of a pod, in their usual size.
type resource struct {
	prefix string
	// Events have no objects at the start. Each write makes a new one with a lease, and the API servers do not watch them.
	objectsPerNode int
	size           int
	// Each node causes one write in so many seconds.
	period float64
}

var resources = []resource{
	{"/registry/leases/kube-node-lease/", 1, 450, 10},
	{"/registry/minions/", 1, 8000, 300},
	{podPrefix, 10, 0, 25},
	{"/registry/events/", 0, 700, 50},
}

// An object is what the API servers know of a key. Its lock orders the key's writes.
type object struct {
	sync.Mutex
	revision, version int64
}

type change struct {
	key     string
	version int64
}

type kubeLoad struct {
	*run
	maker *podMaker
	nodes int
	// speed multiplies the rate of writes.
	speed   float64
	servers []*clientv3.Client
	objects map[string]*object
	lease   clientv3.LeaseID
	// due holds the time at which each change was due.
	due                          sync.Map
	writes, delays, reads, pages samples
	// unseen counts the events that watchers have yet to get.
	failedWrites, failedOthers, unseen, revision atomic.Int64
}

// A store carries a load if nothing fails, and 99 % of its writes and events take at most this long.
const carriedDelayMax = 250 * time.Millisecond

func kubernetes(ctx context.Context) {
	// etcd carries this load on two cores, so both programs do the same work.
	nodes, length := scaled(500), seconds(20)
	table(ctx, fmt.Sprintf("Kubernetes: %s nodes and %s pods for %s, three members", grouped(nodes), grouped(10*nodes), length), func(r *run) {
		k, members := r.kubeCluster(nodes)
		writtenBefore := r.deviceWrites()
		used := r.during(members, func() { k.play(length) })

		r.add("CPU of all members", used.percent(), ofACore)
		r.addBytes("disk used by a member", largest(members, func(m *harness.Server) int { return diskUsed(m.DataDir) }))
		if writtenBefore > 0 {
			r.addBytes("written to the device, as the device counts", r.deviceWrites()-writtenBefore)
		}
		r.addBytes("page cache dirtied by all members (`write_bytes`)", used.dirtiedBytes)
		r.addBytes("peak memory of a member", largest(members, (*harness.Server).MemoryPeak))
		r.addMillis("write: p99", k.writes.quantile(0.99))
		r.addMillis("watch delay: p99", k.delays.quantile(0.99))
		r.addMillis("consistent read: p99", k.reads.quantile(0.99))
		r.add("consistent reads/s, of 150 offered", math.Round(float64(len(k.reads.all))/length.Seconds()), perSecond)
		r.addMillis("page of 500 pods: median", k.pages.quantile(0.5))
		r.add(fmt.Sprintf("failed writes, at %.0f a second", writeRate(nodes)), float64(k.failedWrites.Load()), plain)
		r.add("failed reads and compactions", float64(k.failedOthers.Load()), plain)
		r.add("events that did not arrive", float64(max(0, k.unseen.Load())), plain)
	}, quorate, etcd)

	table(ctx, "The largest load: the same objects, and 1.4 times as many writes in each step of 5 s", func(r *run) {
		k, _ := r.kubeCluster(nodes)
		// A single stall of the machine must not end the search, so two steps in a row have to fail.
		carried, failures := 0.0, 0
		for k.speed = 4; failures < 2; k.speed *= math.Sqrt2 {
			if failures++; k.carries(seconds(5)) {
				carried, failures = k.speed, 0
			}
		}
		r.add("writes/s in the last step that was carried", math.Round(carried*writeRate(nodes)), perSecond)
		r.add("nodes that write so often", math.Round(carried*float64(nodes)), perSecond)
	}, quorate, etcd)

	table(ctx, fmt.Sprintf("Pages of 500 from %s pods, one member of Quorate", grouped(scaled(listedPods))), listPods,
		subject{compressedPods, quorate.binary}, subject{"plain", quorate.binary})
}

// kubeCluster starts three members with the objects of so many nodes, and the API servers' watches.
func (r *run) kubeCluster(nodes int) (*kubeLoad, []*harness.Server) {
	pods, members := r.pods(), r.start(3).Members
	k := &kubeLoad{run: r, maker: pods, nodes: nodes, speed: 1, servers: r.clients(3, members...), objects: map[string]*object{}}
	k.populate(members[0])
	r.awaitCompression(members...)
	k.watch()
	return k, members
}

func (k *kubeLoad) carries(length time.Duration) bool {
	began := time.Now()
	k.play(length)

	slowest := max(k.writes.quantileBetween(0.99, began, time.Now()), k.delays.quantileBetween(0.99, began, time.Now()))
	failed := k.failedWrites.Load() + k.failedOthers.Load() + max(0, k.unseen.Load())
	k.Logf("%s at %.0f writes/s: p99 %s, %d failed", k.title, k.speed*writeRate(k.nodes), slowest.Round(time.Millisecond), failed)
	return slowest <= carriedDelayMax && failed == 0
}

const (
	listedPods     = 20_000
	compressedPods = "compressed"
)

// listPods reads all pods page by page. For the plain column, random bytes of the same length take their place, which no member compresses.
func listPods(r *run) {
	count, pods, members := scaled(listedPods), r.pods(), r.start(1).Members
	r.fill(members[0], count, func(i int, put *pb.PutRequest) {
		put.Value = pods.value(put.Value, i, count, 0)
		put.Key = append(put.Key[:0], pods.key(put.Value)...)
		if r.title != compressedPods {
			rand.Read(put.Value)
		}
	})
	r.awaitCompression(members...)

	client, from := r.clients(1, members...)[0], podPrefix
	var pages samples
	used := r.during(members, func() {
		r.callers(1, lasting(seconds(3)), func(int, int) error {
			began := time.Now()
			page, err := client.Get(r.ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(podPrefix)), clientv3.WithLimit(500))
			pages.add(began)
			if from = podPrefix; err == nil && page.More {
				from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
			}
			return err
		})
	})
	r.addMillis("a page: median", pages.quantile(0.5))
	r.add("a page: CPU", used.microsPer(len(pages.all))/1e3, millis)
}

func writeRate(nodes int) (rate float64) {
	for _, kind := range resources {
		rate += float64(nodes) / kind.period
	}
	return rate
}

func (k *kubeLoad) encode(kind resource, i, version int) (key string, value []byte) {
	pods, count := k.maker, 10*k.nodes
	if kind.prefix == podPrefix {
		value = pods.value(nil, i, count, version)
		return pods.key(value), value
	}
	value = pods.value(nil, (i+version)%count, count, version)
	return fmt.Sprintf("%s%016x", kind.prefix, scatter(i)), value[:kind.size]
}

func (k *kubeLoad) populate(member *harness.Server) {
	for _, kind := range resources {
		k.fill(member, kind.objectsPerNode*k.nodes, func(i int, put *pb.PutRequest) {
			key, value := k.encode(kind, i, 0)
			put.Key, put.Value = []byte(key), value
		})
	}

	stored, err := k.servers[0].Get(k.ctx, "/registry/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	k.must(err)
	for _, kv := range stored.Kvs {
		k.objects[string(kv.Key)] = &object{revision: kv.ModRevision, version: kv.Version}
	}
	k.revision.Store(stored.Header.Revision)
	lease, err := k.servers[0].Grant(k.ctx, 3660)
	k.must(err)
	k.lease = lease.ID
}

func (k *kubeLoad) watch() {
	for _, server := range k.servers {
		for _, kind := range resources {
			if kind.objectsPerNode == 0 {
				continue
			}
			replies := server.Watch(k.ctx, kind.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(k.revision.Load()+1))
			go func() {
				for reply := range replies {
					for _, event := range reply.Events {
						if due, found := k.due.Load(change{string(event.Kv.Key), event.Kv.Version}); found {
							k.delays.add(due.(time.Time))
							k.unseen.Add(-1)
						}
					}
				}
			}()
		}
	}
}

func (k *kubeLoad) play(length time.Duration) {
	// The numbers of the writes go on from those of an earlier play, so that events get new keys.
	first := len(k.writes.all)
	var stops []func()
	for _, kind := range resources {
		stops = append(stops, k.paced(k.speed*float64(k.nodes)/kind.period, func(i int, due time.Time) { k.write(kind, first+i, due) }))
	}

	// An API server asks for the newest revision before it answers from its cache.
	for _, server := range k.servers {
		stops = append(stops, k.repeat(20*time.Millisecond, &k.reads, func() error {
			_, err := server.Get(k.ctx, podPrefix, clientv3.WithPrefix(), clientv3.WithLimit(1))
			return err
		}))
	}
	var page atomic.Int32
	stops = append(stops, k.repeat(seconds(1), &k.pages, func() error {
		// Pages begin in the first half of the namespaces, so that they are full.
		from := podPrefix + string('a'+page.Add(1)%13)
		_, err := k.servers[1].Get(k.ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(podPrefix)), clientv3.WithLimit(500))
		return err
	}))
	// Each of two compactions goes up to the revision at the one before.
	var previous atomic.Int64
	previous.Store(k.revision.Load())
	stops = append(stops, k.repeat(length*2/5, new(samples), func() error {
		_, err := k.servers[2].Compact(k.ctx, previous.Swap(k.revision.Load()))
		return err
	}))

	k.sleep(length)
	var stopping sync.WaitGroup
	for _, stop := range stops {
		stopping.Go(stop)
	}
	stopping.Wait()
	patient := lasting(5 * time.Second)
	k.await(func() bool { return k.unseen.Load() <= 0 || !patient(0) })
}

// repeat makes a call at the end of each period, also if earlier ones are slow.
func (k *kubeLoad) repeat(period time.Duration, times *samples, call func() error) (stop func()) {
	return k.paced(1/period.Seconds(), func(i int, _ time.Time) {
		if i == 0 {
			return
		}
		began := time.Now()
		if call() != nil {
			k.failedOthers.Add(1)
			return
		}
		times.add(began)
	})
}

// write makes the API server's guarded update.
func (k *kubeLoad) write(kind resource, i int, due time.Time) {
	isEvent := kind.objectsPerNode == 0
	which := i
	if !isEvent {
		which = i * 7919 % (kind.objectsPerNode * k.nodes)
	}
	key, value := k.encode(kind, which, i+1)
	known, put := k.objects[key], clientv3.OpPut(key, string(value))
	if isEvent {
		known, put = new(object), clientv3.OpPut(key, string(value), clientv3.WithLease(k.lease))
	}

	known.Lock()
	defer known.Unlock()
	k.due.Store(change{key, known.version + 1}, due)
	ctx, cancel := context.WithTimeout(k.ctx, 10*time.Second)
	defer cancel()
	reply, err := k.servers[i%len(k.servers)].Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(key), "=", known.revision)).Then(put).Else(clientv3.OpGet(key)).Commit()
	if err != nil || !reply.Succeeded {
		k.failedWrites.Add(1)
		return
	}

	k.writes.add(due)
	known.revision, known.version = reply.Header.Revision, known.version+1
	k.revision.Store(known.revision)
	if !isEvent {
		k.unseen.Add(int64(len(k.servers)))
	}
}
