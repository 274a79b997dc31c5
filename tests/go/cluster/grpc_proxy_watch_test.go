package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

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

// figure is a metric's value as its page shows it.
func figure(t *testing.T, proxy *Server, name string) string {
	t.Helper()
	_, text := Page(t, proxy.ClientURL+"/proxy/metrics")
	for line := range strings.Lines(text) {
		if value, found := strings.CutPrefix(line, name+" "); found {
			return strings.TrimSpace(value)
		}
	}
	t.Fatalf("no %s in\n%s", name, text)
	return ""
}

// Equal watches of many clients are one watch at the cluster, and each client is told all from its own beginning on.
func TestGRPCProxySharesWatches(t *testing.T) {
	t.Parallel()
	const watchers = 50
	member := Single(t, Programs(t).Server)
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{member})
	writer := Client(t, proxy)
	put := func(value string) int64 {
		t.Helper()
		reply, err := writer.Put(within(t), "shared", value)
		if err != nil {
			t.Fatal(err)
		}
		return reply.Header.Revision
	}
	first := put("0")
	var channels []clientv3.WatchChan
	ctx, cancel := context.WithCancel(t.Context())
	for number := range watchers {
		options := []clientv3.OpOption{clientv3.WithCreatedNotify()}
		if number%2 == 1 {
			options = append(options, clientv3.WithRev(first))
		}
		watch := Client(t, proxy).Watch(ctx, "shared", options...)
		if created := <-watch; !created.Created {
			t.Fatalf("the watch began with %v", created)
		}
		channels = append(channels, watch)
	}
	const name = "etcd_grpc_proxy_watchers_coalescing_total"
	Eventually(t, ReadyLimit, "one watch", func() error {
		if shared := figure(t, proxy, name); shared != fmt.Sprint(watchers-1) {
			return Wanted("%s = %s", name, shared)
		}
		return nil
	})
	last := first
	for number := range 20 {
		last = put(fmt.Sprint(number + 1))
	}
	var reading sync.WaitGroup
	for number, watch := range channels {
		reading.Go(func() {
			expected := first + 1 - int64(number%2)
			for expected <= last {
				select {
				case response := <-watch:
					for _, event := range response.Events {
						if event.Kv.ModRevision != expected {
							t.Errorf("watcher %d got revision %d for %d", number, event.Kv.ModRevision, expected)
							return
						}
						expected++
					}
				case <-time.After(CallLimit):
					t.Errorf("watcher %d waits for revision %d of %d", number, expected, last)
					return
				}
			}
		})
	}
	reading.Wait()
	cancel()
	Eventually(t, ReadyLimit, "no watch", func() error {
		_, text := Page(t, member.ClientURL+"/metrics")
		if !strings.Contains(text, "\netcd_debugging_mvcc_watcher_total 0\n") {
			return Wanted("no watcher at the member")
		}
		return nil
	})
}

// One client that does not read keeps nobody else waiting, and misses nothing.
func TestGRPCProxyWithASlowWatcher(t *testing.T) {
	t.Parallel()
	proxy, _ := grpcProxy(t, Programs(t).Server, []*Server{Single(t, Programs(t).Server)})
	client := Client(t, proxy)
	open := func() pb.Watch_WatchClient {
		t.Helper()
		stream, err := pb.NewWatchClient(proxy.Conn()).Watch(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		create := &pb.WatchCreateRequest{Key: []byte("big")}
		if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
			t.Fatal(err)
		}
		if created, err := stream.Recv(); err != nil || !created.Created {
			t.Fatalf("%v, %v", created, err)
		}
		return stream
	}
	slow, quick := open(), open()
	const writes = 100
	value := strings.Repeat("v", 100<<10)
	var revisions []int64
	for range writes {
		reply, err := client.Put(within(t), "big", value)
		if err != nil {
			t.Fatal(err)
		}
		revisions = append(revisions, reply.Header.Revision)
		if told, err := quick.Recv(); err != nil || told.Events[0].Kv.ModRevision != reply.Header.Revision {
			t.Fatalf("the quick one: %v", err)
		}
	}
	for len(revisions) > 0 {
		told, err := slow.Recv()
		if err != nil {
			t.Fatal(err)
		}
		for _, event := range told.Events {
			if event.Kv.ModRevision != revisions[0] || len(event.Kv.Value) != len(value) {
				t.Fatalf("the slow one got revision %d for %d", event.Kv.ModRevision, revisions[0])
			}
			revisions = revisions[1:]
		}
	}
}
