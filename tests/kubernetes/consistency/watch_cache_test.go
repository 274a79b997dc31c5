package consistency

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"

	. "quorate/tests/harness"
)

const (
	podCount = 4
	// requestLimit ends a request to a member that is paused or down.
	requestLimit = 2 * time.Second
	// A fault lasts for so many writes. After it, each cache must answer so many reads of each kind.
	writesPerFault = 100
	readsPerFault  = 20
	// progressLimit ends a wait that hangs. A client that has lost its member for long reconnects only every two minutes.
	progressLimit = 3 * time.Minute
	// consistent asks for the newest data, and anyVersion for whatever the cache has.
	consistent, anyVersion = "", "0"
)

// A fault begins when it is called, and ends with the function that it returns.
type fault func(c *Cluster) (end func())

func pause(s *Server) func() {
	s.Pause()
	return func() { s.Signal(syscall.SIGCONT) }
}

func stop(c *Cluster, s *Server, signal syscall.Signal) func() {
	s.Signal(signal)
	s.AwaitExit(ReadyLimit)
	return c.StartAll
}

var faults = map[string]fault{
	"pause the leader": func(c *Cluster) func() { return pause(c.Leader()) },
	"pause a follower": func(c *Cluster) func() { return pause(c.Followers()[0]) },
	"kill the leader":  func(c *Cluster) func() { return stop(c, c.Leader(), syscall.SIGKILL) },
	"kill a follower":  func(c *Cluster) func() { return stop(c, c.Followers()[0], syscall.SIGKILL) },
	"stop the leader":  func(c *Cluster) func() { return stop(c, c.Leader(), syscall.SIGTERM) },
	"kill all": func(c *Cluster) func() {
		for _, s := range c.Members {
			s.Kill()
		}
		c.StartAll()
		return func() {}
	},
}

// The watch cache answers a consistent read as soon as its watch has reported the store's revision. So a progress notification that
// overtakes an event makes it return an old object.
func TestTheWatchCacheIsNeverStale(t *testing.T) {
	cluster := StartCluster(t, Programs(t).Server, 3)
	w := startWorkload(t, cluster, consistent)

	for round := range Setting(t, "WATCH_CACHE_ROUNDS", 2) {
		for name, begin := range faults {
			t.Logf("round %d: %s", round, name)
			end := begin(cluster)
			w.awaitWrites(t)

			// A watch that is behind a compaction fails, and its cache must list again.
			if round%2 == 1 {
				w.compact(t, cluster)
			}
			end()
			cluster.AwaitReady()
			w.awaitReads(t)

			if stale := w.stale.Load(); stale != nil {
				t.Fatal(*stale)
			}
		}
	}

	for _, s := range w.servers {
		t.Logf("the cache of %s has answered %d gets and %d lists", s.name, s.gets.Load(), s.lists.Load())
	}
}

// Reads that accept any version are stale after a fault, and the check must notice that.
func TestAStaleReadIsFound(t *testing.T) {
	cluster := StartCluster(t, Programs(t).Server, 3)
	w := startWorkload(t, cluster, anyVersion)
	defer pause(cluster.Followers()[0])()

	Eventually(t, progressLimit, "a stale read", func() error {
		if w.stale.Load() == nil {
			return Wanted("every read was fresh")
		}
		return nil
	})
}

// An apiServer has the storage layers of one API server.
type apiServer struct {
	name    string
	client  *kubernetes.Client
	storage storage.Interface
	// cache is read directly, because the layer above it falls back to the store.
	cache       *cacher.Cacher
	gets, lists atomic.Int64
}

func startAPIServer(t *testing.T, name string, endpoints ...string) *apiServer {
	client, err := kubernetes.New(clientv3.Config{Endpoints: endpoints, DialTimeout: CallLimit, Logger: zap.NewNop()})
	Must(t, err)
	t.Cleanup(func() { client.Close() })

	s := &apiServer{name: name, client: client, storage: storageOfPods(t, client)}
	s.cache, err = cacher.NewCacherFromConfig(cacher.Config{
		Storage: s.storage, Versioner: storage.APIObjectVersioner{}, Codec: codecOfPods(t),
		GroupResource: example.Resource("pods"), ResourcePrefix: "/pods/", EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		KeyFunc: keyOfPod, GetAttrsFunc: storage.DefaultNamespaceScopedAttr,
		NewFunc: func() runtime.Object { return &example.Pod{} }, NewListFunc: func() runtime.Object { return &example.PodList{} },
	})
	Must(t, err)
	t.Cleanup(s.cache.Stop)
	return s
}

// A workload updates a few pods through all API servers, and compares each read with the writes that were acknowledged before it.
type workload struct {
	servers         []*apiServer
	resourceVersion string

	mutex sync.Mutex
	// newest has the resource version of each pod's last acknowledged write.
	newest [podCount]uint64
	writes atomic.Int64
	stale  atomic.Pointer[string]
}

func podName(number int) string { return fmt.Sprint("pod-", number) }
func podKey(number int) string  { return "/pods/default/" + podName(number) }

// startWorkload gives each member an API server of its own, as kubeadm does, and adds one that uses all members.
func startWorkload(t *testing.T, cluster *Cluster, resourceVersion string) *workload {
	w := &workload{resourceVersion: resourceVersion}
	var endpoints []string
	for _, member := range cluster.Members {
		w.servers = append(w.servers, startAPIServer(t, member.Name, member.ClientURL))
		endpoints = append(endpoints, member.ClientURL)
	}
	w.servers = append(w.servers, startAPIServer(t, "all members", endpoints...))

	for number := range podCount {
		pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: podName(number)}}
		Must(t, w.servers[0].storage.Create(t.Context(), podKey(number), pod, &example.Pod{}, 0))
	}

	var clients sync.WaitGroup
	t.Cleanup(clients.Wait)
	for _, s := range w.servers {
		for _, call := range []func(context.Context, *apiServer){w.update, w.writeElsewhere, w.get, w.list} {
			clients.Go(func() { repeat(t.Context(), func(ctx context.Context) { call(ctx, s) }) })
		}
	}
	w.awaitReads(t)
	return w
}

// repeat calls a function at most 100 times a second, since a cache that is not ready refuses at once.
func repeat(test context.Context, call func(context.Context)) {
	pace := time.NewTicker(10 * time.Millisecond)
	defer pace.Stop()
	for ; test.Err() == nil; <-pace.C {
		ctx, cancel := context.WithTimeout(test, requestLimit)
		call(ctx)
		cancel()
	}
}

func (w *workload) update(ctx context.Context, s *apiServer) {
	number, written := rand.IntN(podCount), &example.Pod{}
	change := storage.SimpleUpdate(func(object runtime.Object) (runtime.Object, error) {
		object.(*example.Pod).Spec.NodeName = fmt.Sprint(rand.Uint64())
		return object, nil
	})
	if s.storage.GuaranteedUpdate(ctx, podKey(number), written, false, nil, change, nil) != nil {
		return
	}

	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.newest[number] = max(w.newest[number], versionOf(written))
	w.writes.Add(1)
}

// writeElsewhere makes revisions without an event for the caches, which only a progress notification reports.
func (w *workload) writeElsewhere(ctx context.Context, s *apiServer) {
	s.client.KV.Put(ctx, "/leases/"+s.name, "")
}

func versionOf(pod *example.Pod) uint64 {
	version, _ := strconv.ParseUint(pod.ResourceVersion, 10, 64)
	return version
}

func (w *workload) acknowledged() [podCount]uint64 {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.newest
}

func (w *workload) get(ctx context.Context, s *apiServer) {
	number, before, pod := rand.IntN(podCount), w.acknowledged(), &example.Pod{}
	if s.cache.Get(ctx, podKey(number), storage.GetOptions{ResourceVersion: w.resourceVersion, IgnoreNotFound: true}, pod) != nil {
		return
	}

	w.judge("get", s, number, versionOf(pod), before[number])
	s.gets.Add(1)
}

func (w *workload) list(ctx context.Context, s *apiServer) {
	before, list := w.acknowledged(), &example.PodList{}
	options := storage.ListOptions{ResourceVersion: w.resourceVersion, Recursive: true, Predicate: storage.Everything}
	if s.cache.GetList(ctx, "/pods/", options, list) != nil {
		return
	}

	// A missing pod has the version 0.
	versions := map[string]uint64{}
	for _, pod := range list.Items {
		versions[pod.Name] = versionOf(&pod)
	}
	for number := range podCount {
		w.judge("list", s, number, versions[podName(number)], before[number])
	}
	s.lists.Add(1)
}

func (w *workload) judge(call string, s *apiServer, number int, read, acknowledged uint64) {
	if read < acknowledged {
		problem := fmt.Sprintf("a %s from the cache of %s has %s at version %d, but version %d was acknowledged before it began",
			call, s.name, podName(number), read, acknowledged)
		w.stale.CompareAndSwap(nil, &problem)
	}
}

func awaitMore(t *testing.T, what string, counter *atomic.Int64, more int64) {
	t.Helper()
	wanted := counter.Load() + more
	Eventually(t, progressLimit, what, func() error {
		if count := counter.Load(); count < wanted {
			return Wanted("%d of %d", count, wanted)
		}
		return nil
	})
}

func (w *workload) awaitWrites(t *testing.T) { awaitMore(t, "writes", &w.writes, writesPerFault) }

func (w *workload) awaitReads(t *testing.T) {
	for _, s := range w.servers {
		awaitMore(t, "gets from the cache of "+s.name, &s.gets, readsPerFault)
		awaitMore(t, "lists from the cache of "+s.name, &s.lists, readsPerFault)
	}
}

func (w *workload) compact(t *testing.T, cluster *Cluster) {
	ctx, cancel := context.WithTimeout(t.Context(), CallLimit)
	defer cancel()
	_, err := Client(t, cluster.Leader()).Compact(ctx, int64(w.acknowledged()[0]))
	Must(t, err)
}
