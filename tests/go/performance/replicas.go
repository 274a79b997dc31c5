package main

// The part replicas measures what read replicas take off the leader, and how soon they replace a lost site.

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

const (
	watcherCount = 10_000
	// Each put is an event for the watchers of one prefix.
	watchedPrefixes = 100
	watchedPutRate  = 200

	siteKeys       = 100_000
	siteValueBytes = 10_000

	joinsByItself = "--initial-cluster-state=auto"
)

func readReplicas(ctx context.Context) {
	watching := fmt.Sprintf("%s watchers of %d prefixes, %d puts/s at the leader of three voters", grouped(scaled(watcherCount)), watchedPrefixes, watchedPutRate)
	singleTable(ctx, watching, watchersAtVoters, quorate, etcd)
	singleTable(ctx, "The same with two replicas", watchersAtReplicas, quorate)
	losing := fmt.Sprintf("Three voters hang, and three replicas take over: %s MB of random values, with a backup", grouped(scaled(siteKeys)*siteValueBytes/1e6))
	singleTable(ctx, losing, lostSite, quorate)
}

// addReplicas returns replicas that serve. They are not among the cluster's Members.
func (r *run) addReplicas(c *harness.Cluster, count int, flags ...string) (added []*harness.Server) {
	for number := range count {
		replica := harness.NewServer(r, r.binary, fmt.Sprint("r", number), "--quorate-replica", joinsByItself)
		replica.AddFlags(flags...)
		c.Start(replica)
		added = append(added, replica)
	}
	harness.ClusterOf(r, added...).AwaitReady()
	return added
}

func watchersAtVoters(r *run) {
	c := r.start(3)
	putsBesideWatchers(r, "no watchers", c, nil, nil)
	putsBesideWatchers(r, "watchers at the voters", c, nil, c.Members)
}

func watchersAtReplicas(r *run) {
	c := r.start(3, joinsByItself)
	added := r.addReplicas(c, 2)
	putsBesideWatchers(r, "no watchers", c, added, nil)
	putsBesideWatchers(r, "watchers at the replicas", c, added, added)
}

// A watcher counts its events, which must come with rising revisions.
type watcher struct {
	events   atomic.Int64
	isBroken atomic.Bool
}

func watchedPrefix(i int) string { return fmt.Sprintf("/watched/%03d/", i%watchedPrefixes) }

// startWatchers spreads the watchers evenly over the members. They end with the context.
func (r *run) startWatchers(ctx context.Context, members []*harness.Server) []watcher {
	if len(members) == 0 {
		return nil
	}
	// Both two and three members get the same number of connections each.
	const connections = 24
	var clients []*clientv3.Client
	for i := range connections {
		clients = append(clients, r.clients(1, members[i%len(members)])...)
	}

	all := make([]watcher, scaled(watcherCount))
	r.callers(connections, upTo(len(all)), func(_, i int) error {
		// The watchers of one prefix take the connections in turn.
		client := clients[(i/watchedPrefixes+i%watchedPrefixes)%connections]
		replies := client.Watch(ctx, watchedPrefix(i), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		created := <-replies
		go func() {
			var last int64
			for reply := range replies {
				for _, event := range reply.Events {
					if event.Kv.ModRevision <= last {
						all[i].isBroken.Store(true)
					}
					last = event.Kv.ModRevision
				}
				all[i].events.Add(int64(len(reply.Events)))
			}
			all[i].isBroken.Store(true)
		}()
		return created.Err()
	})
	return all
}

// putsBesideWatchers counts CPU time until each watcher has all its events. It is a share of the time in which the puts were due, so
// a server that falls behind gains nothing.
func putsBesideWatchers(r *run, row string, c *harness.Cluster, replicas, watched []*harness.Server) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	leader := c.Leader()
	client, watchers := r.clients(1, leader)[0], r.startWatchers(ctx, watched)
	r.sleep(seconds(1))

	var puts [watchedPrefixes]atomic.Int64
	var failures atomic.Int64
	var latencies samples
	var ofLeader usage
	length := seconds(10)
	ofAll := r.during(slices.Concat(c.Members, replicas), func() {
		ofLeader = r.during([]*harness.Server{leader}, func() {
			stop := r.paced(watchedPutRate, func(i int, due time.Time) {
				if _, err := client.Put(ctx, watchedPrefix(i)+"key", string(smallValue(nil))); err != nil {
					failures.Add(1)
				}
				puts[i%watchedPrefixes].Add(1)
				latencies.add(due)
			})
			r.sleep(length)
			stop()
			if failures.Load() > 0 {
				r.Fatalf("%s: %d puts failed", row, failures.Load())
			}

			harness.Eventually(r, time.Minute, row+": all events", func() error {
				for i := range watchers {
					if got, wanted := watchers[i].events.Load(), puts[i%watchedPrefixes].Load(); got != wanted || watchers[i].isBroken.Load() {
						return harness.Wanted("watcher %d has %d of %d events; ended or out of order: %t", i, got, wanted, watchers[i].isBroken.Load())
					}
				}
				return nil
			})
		})
	})
	if c.Leader() != leader {
		r.Fatalf("%s: the leader has changed", row)
	}

	ofLeader.elapsed, ofAll.elapsed = length, length
	r.add(row+": CPU of the leader", ofLeader.percent(), ofACore)
	r.add(row+": CPU of all members", ofAll.percent(), ofACore)
	r.addMillis(row+": put, p99", latencies.quantile(0.99))
}

func lostSite(r *run) {
	backup := "--quorate-backup-to=" + r.TempDir()
	c := r.start(3, joinsByItself, backup)
	second := r.addReplicas(c, 3, backup, largeQuota)
	r.fill(c.Leader(), scaled(siteKeys), func(i int, put *pb.PutRequest) {
		put.Key, put.Value = append(put.Key[:0], smallKey(i)...), slices.Grow(put.Value[:0], siteValueBytes)[:siteValueBytes]
		rand.Read(put.Value)
	})
	awaitUpload(r, c.Leader())
	for _, replica := range second {
		r.await(func() bool { return replica.Healthy() == nil })
	}
	r.awaitCompression(second...)

	var names, peers []string
	for _, voter := range c.Members {
		voter.Pause()
		names, peers = append(names, voter.Name), append(peers, voter.Name+"="+voter.PeerURL)
	}
	// An operator acts only after the second site has noticed the loss.
	for _, replica := range second {
		r.await(func() bool { status, err := replica.Status(); return err == nil && status.Leader == 0 })
	}

	began := time.Now()
	_, output := r.launch(tools, "recover", "--yes", "--lost="+strings.Join(names, ","), "--name="+second[0].Name, backup,
		"--initial-advertise-peer-urls="+second[0].PeerURL, "--initial-cluster="+strings.Join(peers, ","), "--initial-cluster-token=tests")
	firstWrite := r.knock(second)
	r.Logf("%s", output())
	ended := time.Since(began)
	r.await(func() bool { return firstWrite.Load() != nil })
	r.addSeconds("`quorate recover` until the first acknowledged write", firstWrite.Load().Sub(began))
	r.addSeconds("`quorate recover` until it ends", ended)

	for _, member := range second {
		r.await(func() bool { return member.Healthy() == nil })
		reply, err := r.clients(1, member)[0].Get(r.ctx, smallPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		r.must(err)
		if reply.Count != int64(scaled(siteKeys)) {
			r.Fatalf("%s has %d keys of %d", member.Name, reply.Count, scaled(siteKeys))
		}
	}
}

// knock offers each member ten puts a second until one is acknowledged, and notes that time. It uses the JSON API, because a gRPC
// client would add its own pause before it connects again.
func (r *run) knock(members []*harness.Server) *atomic.Pointer[time.Time] {
	var first atomic.Pointer[time.Time]
	client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	r.paced(float64(10*len(members)), func(i int, _ time.Time) {
		if first.Load() != nil {
			return
		}
		reply, err := client.Post(members[i%len(members)].ClientURL+"/v3/kv/put", "application/json", strings.NewReader(`{"key": "a25vY2s="}`))
		if err != nil {
			return
		}
		defer reply.Body.Close()
		if now := time.Now(); reply.StatusCode == http.StatusOK {
			first.CompareAndSwap(nil, &now)
		}
	})
	return &first
}
