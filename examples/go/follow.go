package main

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// revisions has the revision of each key's last change. Replace the Println calls of its methods with your work.
type revisions map[string]int64

func (known revisions) put(kv *mvccpb.KeyValue) {
	if known[string(kv.Key)] != kv.ModRevision {
		known[string(kv.Key)] = kv.ModRevision
		fmt.Println("PUT", string(kv.Key), string(kv.Value))
	}
}

func (known revisions) delete(key string) {
	delete(known, key)
	fmt.Println("DELETE", key)
}

// follow applies the difference between the known keys and the store, then each change, until the watch ends.
// The client resumes a watch after a broken connection. A compaction ends the watch.
func follow(ctx context.Context, client *clientv3.Client, prefix string, known revisions) error {
	state, err := get(ctx, client, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	present := map[string]bool{}
	for _, kv := range state.Kvs {
		present[string(kv.Key)] = true
		known.put(kv)
	}
	for key := range known {
		if !present[key] {
			known.delete(key)
		}
	}

	// WithRequireLeader makes a member without a leader end the watch.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for reply := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(state.Header.Revision+1)) {
		if err := reply.Err(); err != nil {
			return fmt.Errorf("the watch ended: %w", err)
		}
		for _, event := range reply.Events {
			if event.Type == clientv3.EventTypeDelete {
				known.delete(string(event.Kv.Key))
			} else {
				known.put(event.Kv)
			}
		}
	}
	return ctx.Err()
}
