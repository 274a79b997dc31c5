package main

// The part pods measures one member of Quorate with a very large store of pods and their history.

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

const versionsPerPod = 3

func largeStore(ctx context.Context) {
	size := scaled(int(*gigabytes * 1e9))
	singleTable(ctx, fmt.Sprintf("%s GB of pods and their history, one member", significant(float64(size)/1e9)), func(r *run) {
		r.add("bytes of a pod", float64(len(r.pods().Encoded)), plain)
		count := max(1, size/versionsPerPod/len(r.pods().Encoded)/putsPerTransaction) * putsPerTransaction
		r.add(fmt.Sprintf("pods, with %d versions on average", versionsPerPod), float64(count), plain)
		c := r.start(1, fmt.Sprint("--quota-backend-bytes=", 2*size+1<<30))
		member := c.Members[0]

		peak := peakMemory(c.Members, func() {
			r.addSeconds("time to fill", timed(func() { r.fill(member, count*versionsPerPod, podHistory(r.pods(), count)) }))
		})
		status, err := member.Status()
		r.must(err)
		r.addBytes("stored, as the quota counts", int(status.DbSizeInUse))
		r.addSeconds("further time until the disk stops shrinking", shrinking(r, member, func() {}))
		r.addBytes("`member/store` on disk", storeOnDisk(member))
		r.addMemory("memory after the writes", memoryOf(member))
		r.addMemory("peak memory during the writes", peak)

		r.restart(c, syscall.SIGKILL)
		r.restart(c, syscall.SIGTERM)
		r.addMemory("memory after the restart", memoryOf(member))
		snapshot(r, member)
		compaction(r, member, count)
	}, quorate)
}

// podHistory creates all pods and then updates random runs of them. So every file keeps some live pods, and a compaction must rewrite it.
func podHistory(pods *podMaker, count int) writer {
	return func(i int, put *pb.PutRequest) {
		which := i
		if i >= count {
			which = int(scatter(i/putsPerTransaction)>>1%uint64(count)+uint64(i%putsPerTransaction)) % count
		}
		put.Value = pods.value(put.Value, which, count, i)
		put.Key = append(put.Key[:0], pods.key(put.Value)...)
	}
}

func storeOnDisk(member *harness.Server) int { return diskUsed(member.DataDir + "/member/store") }

// shrinking returns how long the work takes together with the shrinking of the store that follows it.
func shrinking(r *run, member *harness.Server, work func()) time.Duration {
	began := time.Now()
	work()
	last, size := time.Now(), storeOnDisk(member)
	for time.Since(last) < seconds(4) || isCompressing(r, member) {
		r.sleep(250 * time.Millisecond)
		before := size
		if size = storeOnDisk(member); size < before {
			last = time.Now()
		}
	}
	return last.Sub(began)
}

func snapshot(r *run, member *harness.Server) {
	client := r.clients(1, member)[0]
	var size int64
	extra := extraMemory(member, func() {
		r.addSeconds("snapshot, streamed and discarded", timed(func() { size = saveSnapshot(r, client, io.Discard) }))
	})
	r.addBytes("snapshot: size", int(size))
	r.addMemory("additional memory for the snapshot", extra)
}

func saveSnapshot(r *run, client *clientv3.Client, to io.Writer) int64 {
	reply, err := client.SnapshotWithVersion(r.ctx)
	r.must(err)
	defer reply.Snapshot.Close()
	size, err := io.Copy(to, reply.Snapshot)
	r.must(err)
	return size
}

func compaction(r *run, member *harness.Server, count int) {
	pods, client := r.pods(), r.clients(1, member)[0]
	var writes samples
	var failed atomic.Int64
	stop := r.paced(200, func(i int, due time.Time) {
		value := pods.value(nil, int(scatter(i)%uint64(count)), count, count*versionsPerPod+i)
		if _, err := client.Put(r.ctx, pods.key(value), string(value)); err != nil {
			failed.Add(1)
		}
		writes.add(due)
	})
	r.sleep(seconds(5))

	status, err := member.Status()
	r.must(err)
	began := time.Now()
	took := shrinking(r, member, func() {
		_, err := client.Compact(r.ctx, status.Header.Revision, clientv3.WithCompactPhysical())
		r.must(err)
	})
	stop()

	r.addSeconds("compaction of all history, until the disk stops shrinking", took)
	r.addBytes("`member/store` on disk after the compaction", storeOnDisk(member))
	r.addMemory("memory after the compaction", memoryOf(member))
	r.addMillis("200 writes/s before the compaction: p99", writes.quantileBetween(0.99, time.Time{}, began))
	r.addMillis("200 writes/s during the compaction: p99", writes.quantileBetween(0.99, began, began.Add(took)))
	r.add("failed writes", float64(failed.Load()), plain)
}
