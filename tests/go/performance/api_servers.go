package main

// A kubeLoad plays three API servers, which write at a fixed rate, watch, read, list and compact.
//
// The generator shares the processors with the members, so it must be cheap. Its writers live as long as the load and reuse their
// requests, values are patched copies of an encoded pod, and responses are not decoded. Only the infrequent calls use the official
// client; writes, reads and watches use the one in transport.go.

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"quorate/tests/harness"
)

// A resource is a kind of object. Only pods are real; the others are the first bytes of a pod, in their usual size.
type resource struct {
	prefix string
	// Events have no objects at the start. Each write makes a new one with a lease, and the API servers do not watch them.
	objectsPerNode int
	size           int
	// Each node causes one write in so many seconds.
	period int
}

const podsPerNode = 10

var resources = [...]resource{
	{"/registry/leases/kube-node-lease/", 1, 450, 10},
	{"/registry/minions/", 1, 8000, 300},
	{podPrefix, podsPerNode, 0, 25},
	{"/registry/events/", 0, 700, 50},
}

// All periods divide this number of seconds.
const cycleSeconds = 300

// cycle holds the indexes of the resources in the order in which one node writes them.
var cycle = func() (kinds []int) {
	for second := range cycleSeconds {
		for kind, resource := range resources {
			if second%resource.period == 0 {
				kinds = append(kinds, kind)
			}
		}
	}
	return kinds
}()

// writesPerNode is the number of writes per second that one node causes.
var writesPerNode = float64(len(cycle)) / cycleSeconds

// An object is what the API servers know of a key. Its lock orders the key's writes.
type object struct {
	sync.Mutex
	revision int64
}

type kubeLoad struct {
	*run
	maker *podMaker
	// Each API server has a client for its lists and compactions.
	servers     []*clientv3.Client
	connections *pool
	nodes       int
	objects     [len(resources)][]object
	// heads holds the first bytes of different pods.
	heads [][]byte
	lease clientv3.LeaseID
	// turns counts the writes of each resource.
	turns [len(resources)]atomic.Int64
	// revision is that of a recent write, and unseen counts the events that watchers have yet to get.
	revision, unseen atomic.Int64
	outcome          atomic.Pointer[outcome]
	// compactedTo returns the revision of a compaction, given the newest revision of one period earlier.
	compactedTo func(int64) int64
}

// An outcome holds what the calls have met. Writes and events count from the time at which the write was due.
type outcome struct {
	writes, delays, reads, pages histogram
	failedWrites, failedOthers   atomic.Int64
}

func (o *outcome) failed() int64 { return o.failedWrites.Load() + o.failedOthers.Load() }

const (
	// At most so many writes are under way. Further ones wait, and their latency includes that wait.
	writers     = 1024
	callTimeout = 10 * time.Second
	retryPause  = 25 * time.Millisecond
	headCount   = 5000
)

// kubeLoad connects each API server to one member, as kubeadm does.
func (r *run) kubeLoad(members []*harness.Server) *kubeLoad {
	k := &kubeLoad{run: r, maker: r.pods(), connections: r.pool(members), compactedTo: func(revision int64) int64 { return revision }}
	for _, member := range members {
		k.servers = append(k.servers, r.clients(1, member)...)
	}
	for i := range headCount {
		k.heads = append(k.heads, k.maker.value(nil, i, headCount*replicas, 0))
	}

	lease, err := k.servers[0].Grant(r.ctx, 3660)
	r.must(err)
	k.lease = lease.ID
	return k
}

// balance tells the API servers of all these members, so that they outlive any one of them.
func (k *kubeLoad) balance(members []*harness.Server) {
	k.connections.use(members)
	for _, server := range k.servers {
		server.SetEndpoints(clientURLs(members)...)
	}
}

// encode sets the key and a new value of object number i, in the memory that the put already has.
func (k *kubeLoad) encode(put *pb.PutRequest, kind, i, version int) {
	const objectsPerNamespace = replicas * deploymentsPerNamespace
	put.Key = fmt.Appendf(put.Key[:0], "%s%08x/%016x", resources[kind].prefix, uint32(scatter(i/objectsPerNamespace)), scatter(i))
	if size := resources[kind].size; size > 0 {
		put.Value = append(put.Value[:0], k.heads[scatter(i)%headCount][:size]...)
		binary.LittleEndian.PutUint64(put.Value[size/2:], rand.Uint64())
		return
	}

	// The store may grow, so each group of pods has deployments of its own.
	const group = 5000
	put.Value = k.maker.variant(put.Value, i, i/group*(group/replicas)+i%(group/replicas), version)
}

// addNodes creates the objects of further nodes. No load may run meanwhile. Each object has its own transaction, as in a real cluster.
// Large transactions would exhaust the machine, because etcd keeps a fixed number of log entries in memory, whatever their size.
func (k *kubeLoad) addNodes(count int) {
	updates := make([]*guardedUpdate, 256)
	for caller := range updates {
		updates[caller] = newGuardedUpdate()
	}

	k.nodes += count
	for kind, resource := range resources {
		first, added := len(k.objects[kind]), resource.objectsPerNode*count
		k.objects[kind] = append(k.objects[kind], make([]object, added)...)
		k.callers(len(updates), upTo(added), func(caller, i int) error {
			k.encode(&updates[caller].put, kind, first+i, 0)
			return k.persist(func() error { return k.commit(i%len(k.servers), updates[caller], &k.objects[kind][first+i]) })
		})
	}
}

// play starts the load with a new outcome. The returned function stops it, and returns the number of events that did not arrive.
func (k *kubeLoad) play(rate float64, compactionPeriod time.Duration) (stop func() (lostEvents int64)) {
	k.outcome.Store(new(outcome))
	k.unseen.Store(0)
	k.awaitBacklog()
	stopWatches := k.watch()
	stops := []func(){k.startWriters(rate), k.compactEvery(compactionPeriod), k.repeat(2*time.Second, k.list)}
	for server := range k.servers {
		stops = append(stops, k.repeat(20*time.Millisecond, func(ctx context.Context, _ int) error { return k.readRevision(ctx, server) }))
	}

	return func() int64 {
		var stopping sync.WaitGroup
		for _, stop := range stops {
			stopping.Go(stop)
		}
		stopping.Wait()

		patient := lasting(5 * time.Second)
		k.await(func() bool { return k.unseen.Load() <= 0 || !patient(0) })
		stopWatches()
		return max(0, k.unseen.Load())
	}
}

// awaitBacklog waits until the members have applied all earlier writes, and notes their revision.
func (k *kubeLoad) awaitBacklog() {
	for _, server := range k.servers {
		k.must(k.persist(func() error {
			reply, err := server.Get(k.ctx, podPrefix)
			if err == nil {
				k.revision.Store(reply.Header.Revision)
			}
			return err
		}))
	}
}

// repeat makes a call in the middle of each period, also if earlier ones are slow.
func (k *kubeLoad) repeat(period time.Duration, call func(ctx context.Context, i int) error) (stop func()) {
	return k.paced(2/period.Seconds(), func(half int, _ time.Time) {
		if half%2 == 1 {
			k.attempt(func(ctx context.Context) error { return call(ctx, half/2) })
		}
	})
}

func (k *kubeLoad) attempt(call func(context.Context) error) {
	ctx, cancel := context.WithTimeout(k.ctx, callTimeout)
	defer cancel()
	if err := call(ctx); err != nil {
		k.fail(&k.outcome.Load().failedOthers, err)
	}
}

// fail counts a failure, and logs the first few of each count.
func (k *kubeLoad) fail(count *atomic.Int64, err error) {
	if count.Add(1) <= 3 && k.ctx.Err() == nil {
		k.Logf("%s: a call failed: %v", k.title, err)
	}
}

// compactEvery compacts to the revision of one period earlier, as Kubernetes does.
func (k *kubeLoad) compactEvery(period time.Duration) (stop func()) {
	var earlier atomic.Int64
	return k.paced(1/period.Seconds(), func(_ int, _ time.Time) {
		// The store refuses to compact to the same revision twice, so a period without writes has no compaction.
		now := k.compactedTo(k.revision.Load())
		if revision := earlier.Swap(now); 0 < revision && revision < now {
			k.attempt(func(ctx context.Context) error {
				_, err := k.servers[2].Compact(ctx, revision)
				return err
			})
		}
	})
}

// readRevision gets the key that is the pods' prefix, which is how an API server learns the newest revision before it answers from its
// cache. Like the official client, it repeats a read that fails.
func (k *kubeLoad) readRevision(ctx context.Context, server int) error {
	request, err := proto.Marshal(&pb.RangeRequest{Key: []byte(podPrefix)})
	if err != nil {
		return err
	}

	began, call := time.Now(), &rpc{method: pb.KV_Range_FullMethodName, request: request, receive: func([]byte) error { return nil }}
	for k.connections.call(ctx, server, call) != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		time.Sleep(retryPause)
	}
	k.outcome.Load().reads.add(time.Since(began))
	return nil
}

// list reads two pages of pods. The second continues the first at its revision.
func (k *kubeLoad) list(ctx context.Context, i int) error {
	// Lists begin in the first half of the namespaces, so that their pages are full.
	from, revision := fmt.Sprintf("%s%x", podPrefix, i%8), int64(0)
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(podPrefix))
	o := k.outcome.Load()
	for range 2 {
		began := time.Now()
		page, err := k.servers[i%len(k.servers)].Get(ctx, from, end, clientv3.WithLimit(500), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		o.pages.add(time.Since(began))
		if !page.More {
			break
		}
		from, revision = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", page.Header.Revision
	}
	return nil
}

func (k *kubeLoad) startWriters(rate float64) (stop func()) {
	ctx, cancel := context.WithCancel(k.ctx)
	k.Cleanup(cancel)
	began := time.Now()
	due := func(i int) time.Time { return began.Add(time.Duration(float64(i) / rate * float64(time.Second))) }

	var group sync.WaitGroup
	numbers := make(chan int)
	write := func(i int) {
		update := newGuardedUpdate()
		for open := true; open; i, open = <-numbers {
			k.write(update, i, due(i))
		}
	}
	group.Go(func() {
		defer close(numbers)
		for i, started := 0, 0; ctx.Err() == nil; i++ {
			// Waking at most once a millisecond lets the writes of that time share system calls.
			if wait := time.Until(due(i)); wait > 0 {
				time.Sleep(max(wait, time.Millisecond))
			}

			// A writer starts only if all others are busy, because few writers stay in the processor's cache.
			select {
			case numbers <- i:
			default:
				if started++; started <= writers {
					group.Go(func() { write(i) })
				} else {
					numbers <- i
				}
			}
		}
	})
	return func() { cancel(); group.Wait() }
}

// A guardedUpdate is the API server's transaction, with the parts that change from write to write.
type guardedUpdate struct {
	request  pb.TxnRequest
	guard    pb.Compare
	revision pb.Compare_ModRevision
	put      pb.PutRequest
	get      pb.RangeRequest
	call     rpc
	reply    []byte
}

func newGuardedUpdate() *guardedUpdate {
	u := new(guardedUpdate)
	u.guard.Target, u.guard.TargetUnion = pb.Compare_MOD, &u.revision
	u.request.Compare = []*pb.Compare{&u.guard}
	u.request.Success = []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &u.put}}}
	u.request.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &u.get}}}
	u.call = rpc{method: pb.KV_Txn_FullMethodName, receive: func(reply []byte) error {
		u.reply = append(u.reply[:0], reply...)
		return nil
	}}
	return u
}

func (k *kubeLoad) write(u *guardedUpdate, i int, due time.Time) {
	kind := cycle[i%len(cycle)]
	turn, objects := int(k.turns[kind].Add(1)), k.objects[kind]
	which, known, lease := turn, new(object), k.lease
	if len(objects) > 0 {
		// A stride that is a large prime visits all objects in turn, and no two neighbours in a row.
		which = turn % len(objects) * 1_000_000_007 % len(objects)
		known, lease = &objects[which], clientv3.NoLease
	}
	k.encode(&u.put, kind, which, turn)
	stamp(u.put.Value, due)
	u.put.Lease = int64(lease)

	known.Lock()
	defer known.Unlock()
	if err := k.commit(i%len(k.servers), u, known); err != nil {
		k.fail(&k.outcome.Load().failedWrites, err)
		return
	}
	k.outcome.Load().writes.add(time.Since(due))
	k.revision.Store(known.revision)
	if len(objects) > 0 {
		k.unseen.Add(int64(len(k.servers)))
	}
}

// These are the numbers of fields in TxnResponse and ResponseHeader.
const replyHeader, replySucceeded, headerRevision = 1, 2, 3

// commit tries again after a conflict, as an API server does. A conflict follows a write that failed, but took effect.
func (k *kubeLoad) commit(server int, u *guardedUpdate, known *object) (err error) {
	ctx, cancel := context.WithTimeout(k.ctx, callTimeout)
	defer cancel()
	u.guard.Key, u.get.Key = u.put.Key, u.put.Key
	for {
		u.revision.ModRevision = known.revision
		if u.call.request, err = (proto.MarshalOptions{}).MarshalAppend(u.call.request[:0], &u.request); err != nil {
			return err
		}
		if err := k.connections.call(ctx, server, &u.call); err != nil {
			return err
		}
		if findField(u.reply, replySucceeded).varint != 0 {
			known.revision = int64(findField(findField(u.reply, replyHeader).bytes, headerRevision).varint)
			return nil
		}

		var conflict pb.TxnResponse
		if err := proto.Unmarshal(u.reply, &conflict); err != nil {
			return err
		}
		found := conflict.Responses[0].GetResponseRange().Kvs
		if len(found) == 0 {
			return fmt.Errorf("the store has lost the key %s", u.put.Key)
		}
		known.revision = found[0].ModRevision
	}
}
