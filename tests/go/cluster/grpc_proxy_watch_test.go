package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A client resumes at the revision of the last progress. It would repeat events after an older one, and lose them after a newer one.
func TestProgressThroughTheProxyHoldsForEachWatcher(t *testing.T) {
	t.Parallel()
	const watchers, answersEach = 6, 15
	cluster := StartCluster(t, Programs(t).Server, 3)
	proxy, _ := grpcProxy(t, Programs(t).Server, cluster.Members)
	writer := Client(t, cluster.Members...)
	var writers sync.WaitGroup
	defer writers.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 3*ReadyLimit)
	defer cancel()
	for id := range watchers {
		writers.Go(func() {
			for ctx.Err() == nil {
				writer.Put(ctx, fmt.Sprint("k", id), "v")
			}
		})
	}

	stream, err := pb.NewWatchClient(proxy.Conn()).Watch(ctx)
	Must(t, err)
	ask := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
	lastEvent, covered := map[int64]int64{}, map[int64]int64{}
	for newest := range int64(watchers) {
		create := &pb.WatchCreateRequest{Key: fmt.Append(nil, "k", newest), StartRevision: 1}
		Must(t, stream.Send(ask))
		Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))

		for answers, replies := 0, 0; answers < answersEach; replies++ {
			if replies%10 == 0 {
				Must(t, stream.Send(ask))
			}
			reply, err := stream.Recv()
			Must(t, err)
			for _, event := range reply.Events {
				if lastEvent[reply.WatchId] = event.Kv.ModRevision; event.Kv.ModRevision <= covered[reply.WatchId] {
					t.Fatalf("an event of revision %d follows progress to %d", event.Kv.ModRevision, covered[reply.WatchId])
				}
			}
			if reply.Created {
				lastEvent[reply.WatchId] = 0
			}
			if reply.Created || len(reply.Events) > 0 {
				continue
			}

			for id, had := range lastEvent {
				if reply.WatchId != id && reply.WatchId != clientv3.InvalidWatchID {
					continue
				}
				if covered[id] = reply.Header.Revision; covered[id] < had {
					t.Fatalf("progress to %d follows an event of revision %d", covered[id], had)
				}
				if id == newest {
					answers++
				}
			}
		}
	}
}

// The proxy continues a watch with the token that began it. Only the client can get another one.
func TestAWatchThroughTheProxyOutlivesItsToken(t *testing.T) {
	t.Parallel()
	member := Single(t, Programs(t).Server, cheap...)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member})
	users(t, member)
	ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
	defer cancel()
	client := as(t, "a", password, proxy)
	watch := client.Watch(ctx, "a/k", clientv3.WithCreatedNotify())
	<-watch
	for range 3 {
		<-client.Watch(ctx, "a/k", clientv3.WithCreatedNotify())
	}
	if shared := figure(t, proxy, "etcd_grpc_proxy_watchers_coalescing_total"); shared != "0" {
		t.Errorf("%s watchers would need their token again if they fell behind", shared)
	}

	_, err := as(t, "root", password, member).UserChangePassword(ctx, "a", password)
	Must(t, err)
	member.Kill()
	member.CloseConn()
	member.Start("", "new")
	member.AwaitReady()

	_, err = as(t, "a", password, member).Put(ctx, "a/k", "v")
	Must(t, err)
	if told := <-watch; len(told.Events) != 1 {
		t.Errorf("the watch gives %v: %v", told, told.Err())
	}
}
