package main

// The watchers of a kubeLoad count and time events. They read the few fields that they need from the encoded responses.

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

var epoch = time.Now()

// stamp ends a value with the time at which its write is due.
func stamp(value []byte, due time.Time) {
	binary.LittleEndian.PutUint64(value[len(value)-8:], uint64(due.Sub(epoch)))
}

func sinceStamp(value []byte) time.Duration {
	return time.Since(epoch) - time.Duration(binary.LittleEndian.Uint64(value[len(value)-8:]))
}

// watch gives each API server a watch of each stored resource, and returns when all are established.
func (k *kubeLoad) watch() (stop func()) {
	ctx, cancel := context.WithCancel(k.ctx)
	k.Cleanup(cancel)
	var group sync.WaitGroup
	for server := range k.servers {
		for _, kind := range resources {
			if kind.objectsPerNode > 0 {
				w := &resourceWatch{kubeLoad: k, server: server, prefix: kind.prefix, next: k.revision.Load() + 1}
				group.Go(func() { w.follow(ctx) })
				k.await(w.isEstablished.Load)
			}
		}
	}
	return func() { cancel(); group.Wait() }
}

type resourceWatch struct {
	*kubeLoad
	server int
	prefix string
	// next is the revision at which the watch resumes.
	next          int64
	isEstablished atomic.Bool
}

var errCancelled = errors.New("the store cancelled a watch")

// follow resumes a broken stream, as the official client does. A cancelled watch is a failure: an API server would have to list again.
func (w *resourceWatch) follow(ctx context.Context) {
	for ctx.Err() == nil {
		if err := w.stream(ctx); err == errCancelled {
			w.fail(&w.outcome.Load().failedOthers, err)
			w.next = w.revision.Load() + 1
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
		}
	}
}

// These are the numbers of fields in WatchResponse, Event and KeyValue.
const (
	responseCanceled, responseEvents = 4, 11
	eventKeyValue                    = 2
	keyValueRevision, keyValueValue  = 3, 5
)

// stream returns when the watch has ended.
func (w *resourceWatch) stream(ctx context.Context) error {
	create := &pb.WatchCreateRequest{Key: []byte(w.prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(w.prefix)), PrevKv: true, StartRevision: w.next}
	request, err := proto.Marshal(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	if err != nil {
		return err
	}
	return w.connections.call(ctx, w.server, &rpc{method: pb.Watch_Watch_FullMethodName, isStreaming: true, request: request, receive: w.receive})
}

func (w *resourceWatch) receive(response []byte) error {
	w.isEstablished.Store(true)
	for len(response) > 0 {
		var f wireField
		switch f, response = cutField(response); f.number {
		case responseCanceled:
			return errCancelled
		case responseEvents:
			w.count(findField(f.bytes, eventKeyValue).bytes)
		}
	}
	return nil
}

func (w *resourceWatch) count(keyValue []byte) {
	w.next = int64(findField(keyValue, keyValueRevision).varint) + 1
	w.outcome.Load().delays.add(sinceStamp(findField(keyValue, keyValueValue).bytes))
	w.unseen.Add(-1)
}

// A wireField is a field of an encoded message. These responses have only varints and fields with a length.
type wireField struct {
	number protowire.Number
	varint uint64
	bytes  []byte
}

func cutField(message []byte) (f wireField, rest []byte) {
	number, wireType, tagLength := protowire.ConsumeTag(message)
	var length int
	if wireType == protowire.VarintType {
		f.varint, length = protowire.ConsumeVarint(message[tagLength:])
	} else {
		f.bytes, length = protowire.ConsumeBytes(message[tagLength:])
	}
	f.number = number
	return f, message[tagLength+length:]
}

func findField(message []byte, number protowire.Number) (f wireField) {
	for len(message) > 0 {
		if f, message = cutField(message); f.number == number {
			return f
		}
	}
	return wireField{}
}
