package main

// The parts keys and many-keys measure one member with many small keys.

import (
	"context"
	"fmt"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/harness"
)

func keys(ctx context.Context) {
	count := scaled(1_000_000)
	singleTable(ctx, keysTitle(count), func(r *run) { ranges(r, storeKeys(r, count), count) }, quorate, etcd)
}

func manyKeys(ctx context.Context) {
	count := scaled(10_000_000)
	singleTable(ctx, keysTitle(count), func(r *run) { storeKeys(r, count) }, quorate)
}

func keysTitle(count int) string {
	return grouped(count) + " keys with values of 256 random bytes, one member"
}

func storeKeys(r *run, count int) *harness.Server {
	c := r.start(1)
	member := c.Members[0]
	r.fill(member, count, smallPuts(count))
	r.addMemory("memory after the writes", memoryOf(member))

	// The kill follows the writes at once, so that the member has a log to replay.
	r.restart(c, syscall.SIGKILL)
	r.awaitCompression(member)
	r.restart(c, syscall.SIGTERM)
	r.addMemory("memory after the restart", memoryOf(member))
	r.addBytes("disk", diskUsed(member.DataDir))
	return member
}

func ranges(r *run, member *harness.Server, count int) {
	client := r.clients(1, member)[0]
	median := func(rounds int, options ...clientv3.OpOption) time.Duration {
		var times samples
		r.callers(1, upTo(rounds), func(_, _ int) error {
			defer times.add(time.Now())
			reply, err := client.Get(r.ctx, smallPrefix, append(options, clientv3.WithPrefix())...)
			if err == nil && reply.Count != int64(count) {
				err = fmt.Errorf("the member has %d keys instead of %d", reply.Count, count)
			}
			return err
		})
		return times.quantile(0.5)
	}

	r.addMillis("count of all keys: median", median(5, clientv3.WithCountOnly()))
	r.addMillis("first page of 500: median", median(5, clientv3.WithLimit(500)))
	r.addMillis("later page of 500, after a write: median", laterPages(r, client))
	extra := extraMemory(member, func() { r.addSeconds("list of all keys", median(1)) })
	r.addMemory("additional memory for that list", extra)
}

// laterPages continues a list at the revision of its first page, while the store moves on.
func laterPages(r *run, client *clientv3.Client) time.Duration {
	page, err := client.Get(r.ctx, smallPrefix, clientv3.WithPrefix(), clientv3.WithLimit(500))
	r.must(err)
	rest := []clientv3.OpOption{
		clientv3.WithRange(clientv3.GetPrefixRangeEnd(smallPrefix)), clientv3.WithLimit(500), clientv3.WithRev(page.Header.Revision),
	}

	var times samples
	for i := 0; i < 5 && page.More; i++ {
		_, err = client.Put(r.ctx, "/elsewhere", "")
		r.must(err)
		began := time.Now()
		page, err = client.Get(r.ctx, string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", rest...)
		r.must(err)
		times.add(began)
	}
	return times.quantile(0.5)
}
