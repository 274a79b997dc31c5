package overload

import (
	"context"
	"crypto/tls"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	. "quorate/tests/harness"
)

// readsMax tells a watcher that is starved from one on a busy machine, which holds up its readers as well: so many reads may
// be served while something for the watcher is ready.
const readsMax = 100

// Ten readers fetch 5 MB in a loop; events, notifications by the clock and those that are asked for come nevertheless.
func TestWatchesBesideLargeReads(t *testing.T) {
	const period, rounds = 100 * time.Millisecond, 30
	for _, security := range []string{"plain", "TLS"} {
		t.Run(security, func(t *testing.T) {
			s := NewServer(t, Programs(t).Server, "m0", "--watch-progress-notify-interval=100ms")
			transport := insecure.NewCredentials()
			if security == "TLS" {
				config := &tls.Config{InsecureSkipVerify: true}
				s.Secure(config, "--auto-tls")
				transport = credentials.NewTLS(config)
			}
			s.Start("", "new")
			s.AwaitReady()
			side := NewSide(s)
			for number := range 50 {
				Must(t, only(side.KV.Put(t.Context(), &pb.PutRequest{Key: bytesOf(fmt.Sprint("load/", number)), Value: make([]byte, 100_000)})))
			}
			ctx, cancel := context.WithCancel(t.Context())
			var readers sync.WaitGroup
			defer readers.Wait()
			defer cancel()
			var fetched atomic.Int64
			for range 10 {
				conn, err := grpc.NewClient(s.Endpoint(), grpc.WithTransportCredentials(transport), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
				Must(t, err)
				defer conn.Close()
				readers.Go(func() {
					for ctx.Err() == nil {
						if _, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: bytesOf("load/"), RangeEnd: bytesOf("load0")}); err == nil {
							fetched.Add(1)
						}
					}
				})
			}
			open := func(request *pb.WatchCreateRequest) pb.Watch_WatchClient {
				stream, err := side.Watch.Watch(ctx)
				Must(t, err)
				Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}))
				only(stream.Recv())
				return stream
			}
			events := open(watchKey("event"))
			notified := open(&pb.WatchCreateRequest{Key: bytesOf("quiet"), ProgressNotify: true})
			asked := open(watchKey("quiet"))
			most := map[string]int64{}
			began := time.Now()
			ticker := time.NewTicker(period)
			defer ticker.Stop()
			Must(t, only(notified.Recv()))
			for range rounds {
				before := fetched.Load()
				passed := func(what string) {
					now := fetched.Load()
					most[what], before = max(most[what], now-before), now
				}
				Must(t, only(notified.Recv()))
				passed("a notification")
				Must(t, only(side.KV.Put(ctx, put("event", "v"))))
				Must(t, only(events.Recv()))
				passed("an event")
				Must(t, asked.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
				Must(t, only(asked.Recv()))
				passed("an answer")
				<-ticker.C
			}
			took := time.Since(began)
			cancel()
			readers.Wait()
			t.Logf("reads served before: %v; %d in %s", most, fetched.Load(), took)
			for what, reads := range most {
				if reads > readsMax {
					t.Errorf("%s came after %d reads, more than %d", what, reads, readsMax)
				}
			}
			if total := fetched.Load(); total < 10 {
				t.Errorf("the readers fetched %d times only", total)
			}
		})
	}
}
