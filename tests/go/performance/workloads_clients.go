package main

// These kinds of the part workloads store little. Their cost lies in watchers, leases and connections.

import (
	"errors"
	"fmt"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A fanOut spreads watchers and puts evenly over its keys.
type fanOut struct {
	name                        string
	watchers, connections, keys int
	puts, writers, valueBytes   int
}

func (w *workload) manyWatchers() {
	values := randomBytes()
	for _, f := range []fanOut{
		{name: "event for 2,000 watchers of one key", watchers: 2000, connections: 20, keys: 1, puts: 100, writers: 1, valueBytes: 256},
		{name: "event for 8,000 watchers of a key each", watchers: 8000, connections: 10, keys: 8000, puts: 4000, writers: 16, valueBytes: 256},
		{name: "event for 200 watchers with a connection each" + floorMark, watchers: 200, connections: 200, keys: 1, puts: 150, writers: 1, valueBytes: 256},
		{name: "event of 100 KB for 30 watchers", watchers: 30, connections: 30, keys: 1, puts: 80, writers: 1, valueBytes: 100_000},
	} {
		// The watchers end with their clients.
		w.apart(func(r *run) { (&workload{r, w.member, w.client}).fanOut(f, values) })
	}
}

// fanOut counts the puts and their events, but not the creation of the watchers.
func (w *workload) fanOut(f fanOut, values corpus) {
	watchers, keys, puts := scaled(f.watchers), scaled(f.keys), scaled(f.puts)
	key := func(i int) string { return fmt.Sprint("/watched/", i%keys) }
	clients := w.clients(scaled(f.connections), w.member)
	var seen atomic.Int64
	w.callers(len(clients), upTo(watchers), func(_, i int) error {
		replies := clients[i%len(clients)].Watch(w.ctx, key(i), clientv3.WithCreatedNotify())
		created := <-replies
		go func() {
			for reply := range replies {
				seen.Add(int64(len(reply.Events)))
			}
		}()
		return created.Err()
	})
	w.awaitRest(w.member)

	events := puts * watchers / keys
	w.reading(f.name, events, func() {
		w.callers(f.writers, upTo(puts), func(_, i int) error {
			_, err := w.client.Put(w.ctx, key(i), values.value(i, f.valueBytes))
			return err
		})
		w.await(func() bool { return seen.Load() >= int64(events) })
	})
}

func (w *workload) manyCalls() {
	w.writes("small put, one at a time"+floorMark, 1, scaled(1000), func(i int) error {
		_, err := w.client.Put(w.ctx, smallKey(i), string(smallValue(nil)))
		return err
	})

	leases := make([]clientv3.LeaseID, scaled(6000))
	w.writes("lease grant", 32, len(leases), func(i int) error {
		lease, err := w.client.Grant(w.ctx, 3600)
		if err == nil {
			leases[i] = lease.ID
		}
		return err
	})
	w.keepAlives("keep-alive, 100 in flight on a stream", leases, renewals{streams: 4, callers: 4, batches: 400, batchSize: 100})
	w.keepAlives("keep-alive on 100 connections"+floorMark, leases, renewals{streams: 100, callers: 8, batches: 3000, batchSize: 1})
	w.keepAlives("keep-alive, one at a time"+floorMark, leases, renewals{streams: 1, callers: 1, batches: 500, batchSize: 1})

	w.reads("connect, get and disconnect", 4, scaled(1000), func(int) error { return w.connectAndGet() })
}

func (w *workload) connectAndGet() error {
	client, err := clientv3.New(w.clientConfig(w.member))
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(w.ctx, smallKey(0))
	return err
}

// renewals are sent in batches. A caller takes the stream that has waited longest, and returns it when the batch is answered.
type renewals struct{ streams, callers, batches, batchSize int }

func (w *workload) keepAlives(name string, leases []clientv3.LeaseID, load renewals) {
	free := make(chan pb.Lease_LeaseKeepAliveClient, load.streams)
	for _, client := range w.clients(load.streams, w.member) {
		defer client.Close()
		stream := w.keepAliveStream(client)
		w.must(renew(stream, leases[0]))
		free <- stream
	}

	batches := scaled(load.batches)
	w.reading(name, batches*load.batchSize, func() {
		w.callers(load.callers, upTo(batches), func(_, i int) error {
			batch := make([]clientv3.LeaseID, load.batchSize)
			for place := range batch {
				batch[place] = leases[(i*load.batchSize+place)%len(leases)]
			}
			stream := <-free
			defer func() { free <- stream }()
			return renew(stream, batch...)
		})
	})
}

// keepAliveStream lets the caller decide when to renew, which the official client does not on a stream that lasts.
func (r *run) keepAliveStream(client *clientv3.Client) pb.Lease_LeaseKeepAliveClient {
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(r.ctx)
	r.must(err)
	return stream
}

// renew sends all requests before it reads the first answer.
func renew(stream pb.Lease_LeaseKeepAliveClient, leases ...clientv3.LeaseID) error {
	for _, lease := range leases {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease)}); err != nil {
			return err
		}
	}
	for range leases {
		reply, err := stream.Recv()
		if err != nil {
			return err
		}
		if reply.TTL <= 0 {
			return errors.New("a lease has ended")
		}
	}
	return nil
}
