package main

// These kinds of the part workloads store values, and read them in every way. They check the size of each answer, so that a member
// cannot save CPU by leaving something out.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

// A corpus is far longer than a value, and values are cut from it.
type corpus string

const corpusBytes = 16 << 20

func (c corpus) value(i, size int) string { return string(c[scatter(i)%uint64(len(c)-size):][:size]) }

func randomBytes() corpus {
	random := make([]byte, corpusBytes)
	rand.NewChaCha8([32]byte{}).Read(random)
	return corpus(random)
}

// jsonText looks like a list of endpoints in a ConfigMap.
func jsonText() corpus {
	var text []byte
	for i := 0; len(text) < corpusBytes; i++ {
		x := scatter(i)
		text = fmt.Appendf(text, `{"service": "backend-%d", "zone": "zone-%c", "address": "10.%d.%d.%d:8443", "weight": %d, "ready": %t, `+
			`"labels": {"app.kubernetes.io/managed-by": "operator", "revision": "%06x"}, "timeoutSeconds": 30},`+"\n",
			i/20, 'a'+rune(x%3), x>>8&3, x>>16&255, x>>24&255, x>>32%100, x>>40&15 > 0, scatter(i/20)>>40)
	}
	return corpus(text)
}

func expect(what string, got, wanted int) error {
	if got != wanted {
		return fmt.Errorf("%d %s instead of %d", got, what, wanted)
	}
	return nil
}

func (w *workload) get(key string, wanted int, options ...clientv3.OpOption) error {
	reply, err := w.client.Get(w.ctx, key, options...)
	if err != nil {
		return err
	}
	return expect("keys", len(reply.Kvs), wanted)
}

// anyOf picks one of so many things, in an order that no cache foresees.
func anyOf(count, i int) int { return int(scatter(i) % uint64(count)) }

// largeValues are never compressed, so their content does not matter.
func (w *workload) largeValues() {
	values := randomBytes()
	for _, size := range []struct {
		name              string
		bytes, puts, gets int
	}{{"1 MB", 1_000_000, 150, 600}, {"100 KB", 100_000, 1200, 4000}} {
		count, key := scaled(size.puts), func(i int) string { return fmt.Sprint("/large/", size.bytes, "/", i) }
		w.writes("put "+size.name, 4, count, func(i int) error {
			_, err := w.client.Put(w.ctx, key(i), values.value(i, size.bytes))
			return err
		})
		w.reads("get "+size.name, 4, scaled(size.gets), func(i int) error { return w.get(key(anyOf(count, i)), 1) })
	}
}

// A keySet holds keys that were written once each, in this order.
type keySet []string

func (keys keySet) countBelow(prefix string) (count int) {
	for _, key := range keys {
		if strings.HasPrefix(key, prefix) {
			count++
		}
	}
	return count
}

// This is etcd's default limit.
const operationsMax = 128

func (w *workload) smallValues() {
	keys := make(keySet, scaled(100_000))
	for i := range keys {
		keys[i] = smallKey(i)
	}
	all := grouped(len(keys)) + " small keys"
	w.transactions(keys)

	list := func(name string, count int, options ...clientv3.OpOption) {
		w.reads(name, 1, count, func(int) error { return w.get(smallPrefix, len(keys), append(options, clientv3.WithPrefix())...) })
	}
	list("list "+all, 5)
	list("list "+all+", keys only", 8, clientv3.WithKeysOnly())
	list("list "+all+", sorted by value", 2, clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend))
	w.pages("page of 10,000 small keys", smallPrefix, 10_000, len(keys))
	w.listAsJSON(keys, smallPrefix+"group-0")

	past := int64(2 + len(keys)/operationsMax*2/5)
	w.reads("count small keys at an old revision", 1, 40, func(int) error {
		return w.get(smallPrefix, 0, clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithRev(past))
	})

	w.replay("watch "+all+" from the past", keys, 1, smallPrefix)
	var groups []string
	for group := range 20 {
		groups = append(groups, fmt.Sprintf("%sgroup-%03d/", smallPrefix, group))
	}
	w.replay("20 narrow watchers of small keys, from the past", keys, 1, groups...)
	w.hash("HashKV of "+all, 3)

	w.writes("delete "+all+", and compact", 1, 1, func(int) error {
		reply, err := w.client.Delete(w.ctx, smallPrefix, clientv3.WithPrefix())
		if err == nil {
			_, err = w.client.Compact(w.ctx, reply.Header.Revision, clientv3.WithCompactPhysical())
		}
		return err
	})
}

func (w *workload) transactions(keys keySet) {
	batches := slices.Collect(slices.Chunk(keys, operationsMax))
	w.writes("transaction of 128 guarded puts", 4, len(batches), func(i int) error {
		var guards []clientv3.Cmp
		var puts []clientv3.Op
		for _, key := range batches[i] {
			guards = append(guards, clientv3.Compare(clientv3.ModRevision(key), "=", 0))
			puts = append(puts, clientv3.OpPut(key, string(smallValue(nil))))
		}
		reply, err := w.client.Txn(w.ctx).If(guards...).Then(puts...).Commit()
		if err != nil {
			return err
		}
		return expect("puts", len(reply.Responses), len(puts))
	})

	w.reads("transaction of 128 gets", 1, scaled(500), func(i int) error {
		var gets []clientv3.Op
		for place := range operationsMax {
			gets = append(gets, clientv3.OpGet(keys[anyOf(len(keys), i*operationsMax+place)]))
		}
		reply, err := w.client.Txn(w.ctx).Then(gets...).Commit()
		if err != nil {
			return err
		}
		return expect("answers", len(reply.Responses), len(gets))
	})
}

// pages lists all keys three times, each time at the revision of its first page.
func (w *workload) pages(name, prefix string, limit, keys int) {
	const lists = 3
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	w.reading(name, lists*((keys+limit-1)/limit), func() {
		for range lists {
			from, revision, seen := prefix, int64(0), 0
			for more := true; more; {
				page, err := w.client.Get(w.ctx, from, end, clientv3.WithLimit(int64(limit)), clientv3.WithRev(revision))
				w.must(err)
				if seen, more = seen+len(page.Kvs), page.More; more {
					from, revision = string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", page.Header.Revision
				}
			}
			w.must(expect("keys", seen, keys))
		}
	})
}

func (w *workload) listAsJSON(keys keySet, prefix string) {
	count, request := keys.countBelow(prefix), asJSON("key", prefix, "range_end", clientv3.GetPrefixRangeEnd(prefix))
	w.reads("JSON: list "+grouped(count)+" small keys", 1, 5, func(int) error { return w.exchange("POST", "/v3/kv/range", request, count) })
}

// replay gives each prefix a watcher from the first revision, on a connection of its own, and repeats that so many times.
func (w *workload) replay(name string, keys keySet, rounds int, prefixes ...string) {
	clients := w.clients(len(prefixes), w.member)
	var wanted []int
	for _, prefix := range prefixes {
		wanted = append(wanted, keys.countBelow(prefix))
	}

	w.reads(name, len(prefixes), rounds*len(prefixes), func(i int) error {
		i %= len(prefixes)
		ctx, cancel := context.WithCancel(w.ctx)
		defer cancel()
		seen := 0
		for reply := range clients[i].Watch(ctx, prefixes[i], clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithCreatedNotify()) {
			if seen += len(reply.Events); seen >= wanted[i] {
				break
			}
		}
		return expect("events", seen, wanted[i])
	})
}

// resume divides the keys below a prefix among watchers on one stream. Each starts at another revision, as after a lost connection.
func (w *workload) resume(name, prefix string, watchers int) {
	list, err := w.client.Get(w.ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	w.must(err)
	parts := slices.Collect(slices.Chunk(list.Kvs, max(1, len(list.Kvs)/watchers)))

	w.reads(name, len(parts), len(parts), func(i int) error {
		part, from := parts[i], 1+int64(anyOf(int(list.Header.Revision), i))
		wanted, seen := 0, 0
		for _, pair := range part {
			if pair.ModRevision >= from {
				wanted++
			}
		}

		ctx, cancel := context.WithCancel(w.ctx)
		defer cancel()
		end := clientv3.WithRange(string(part[len(part)-1].Key) + "\x00")
		for reply := range w.client.Watch(ctx, string(part[0].Key), end, clientv3.WithRev(from), clientv3.WithCreatedNotify()) {
			if seen += len(reply.Events); seen >= wanted {
				break
			}
		}
		return expect("events", seen, wanted)
	})
}

func (w *workload) hash(name string, count int) {
	maintenance := pb.NewMaintenanceClient(w.client.ActiveConnection())
	w.reads(name, 1, count, func(int) error {
		_, err := maintenance.HashKV(w.ctx, &pb.HashKVRequest{})
		return err
	})
}

func (w *workload) storedPods() {
	keys := make(keySet, scaled(12_000))
	all, write := grouped(len(keys))+" pods", podHistory(w.pods(), len(keys))
	w.writing("put pods of 10 KB, 100 in a transaction", len(keys), func() {
		w.fill(w.member, len(keys), func(i int, put *pb.PutRequest) {
			write(i, put)
			keys[i] = string(put.Key)
		})
	})

	w.reads("list "+all, 1, 4, func(int) error { return w.get(podPrefix, len(keys), clientv3.WithPrefix()) })
	w.pages("page of 500 pods", podPrefix, 500, len(keys))
	w.reads("get a pod", 16, scaled(8000), func(i int) error { return w.get(keys[anyOf(len(keys), i)], 1) })
	w.replay("watch "+all+" from the past", keys, 1, podPrefix)
	// The pods of a deployment lie all over the history, and their names differ only after the last hyphen.
	last := keys[len(keys)-1]
	w.replay(fmt.Sprintf("watch %d of %s from the past", replicas, all), keys, 5, last[:strings.LastIndex(last, "-")])
	w.resume("100 watchers of pods resume at different revisions", podPrefix, 100)
	w.hash("HashKV of "+all, 3)

	snapshot := w.TempDir() + "/snapshot"
	w.reading("save a snapshot of "+all+floorMark, 1, func() { w.saveSnapshotAs(w.client, snapshot) })
	restored := w.restoreAndStart("restore a snapshot of "+all+", and start", snapshot)
	w.hashAfterRestart("HashKV of "+all+", the first after a start", restored)

	w.writes("delete "+all+" with their previous values", 1, 1, func(int) error {
		reply, err := w.client.Delete(w.ctx, podPrefix, clientv3.WithPrefix(), clientv3.WithPrevKV())
		if err != nil {
			return err
		}
		return expect("previous values", len(reply.PrevKvs), len(keys))
	})
}

// restoreAndStart adds the CPU time of the subject's own etcdutl, and of the new member until it is at rest.
func (w *workload) restoreAndStart(name, snapshot string) *harness.Server {
	restored, target := w.restoreTarget()
	before := w.childrenCPU()
	w.output(append([]string{w.utility(), "snapshot", "restore", snapshot}, target...)...)
	restoring := w.childrenCPU() - before

	restored.Start("", "new")
	w.awaitHealth(restored)
	w.add(name, usage{cpu: restoring + w.awaitRest(restored)}.microsPer(1), micros)
	return restored
}

// hashAfterRestart measures a member that has not verified any of its compressed files yet, and then ends it.
func (w *workload) hashAfterRestart(name string, member *harness.Server) {
	member.Signal(syscall.SIGTERM)
	member.AwaitExit(harness.ReadyLimit)
	member.Start("", "new")
	defer member.Kill()
	w.awaitHealth(member)
	w.awaitRest(member)

	restarted := &workload{w.run, member, w.clients(1, member)[0]}
	restarted.hash(name, 1)
}
