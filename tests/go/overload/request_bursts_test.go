package overload

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	. "quorate/tests/harness"
)

// Large requests that come at once are all done.
func TestLargeRequestsAtOnce(t *testing.T) {
	s := OursAlone(t)
	var done, refused atomic.Int32
	var wait sync.WaitGroup
	for connection := range 10 {
		conn, err := grpc.NewClient(s.Server.Endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry())
		Must(t, err)
		defer conn.Close()
		for number := range 30 {
			wait.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
				defer cancel()
				_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: bytesOf(fmt.Sprint(connection, number)), Value: make([]byte, 1_400_000)})
				switch status.Code(err) {
				case codes.OK:
					done.Add(1)
				case codes.ResourceExhausted:
					refused.Add(1)
				default:
					t.Errorf("a large put: %v", err)
				}
			})
		}
	}
	wait.Wait()
	t.Logf("%d done, %d refused", done.Load(), refused.Load())
	if refused.Load() > 0 {
		t.Error("they were refused instead of slowed down")
	}
	beside(t, s, "large requests")
}

// A client may hold tens of thousands of leases, and renew them all at once on one stream.
func TestRenewalsInABurst(t *testing.T) {
	const leases = 50_000
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 5, TTL: 1000})
		ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
		defer cancel()
		stream, err := s.Lease.LeaseKeepAlive(ctx)
		Must(t, err)
		began := time.Now()
		go func() {
			for number := range leases {
				if stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(number%2)*5 + 5}) != nil {
					return
				}
			}
			stream.CloseSend()
		}()
		renewed := 0
		for number := range leases {
			reply, err := stream.Recv()
			if err != nil {
				s.Note(fmt.Sprint("renewal ", number), RenderError(err))
				return
			}
			if id := int64(number%2)*5 + 5; reply.ID != id {
				t.Errorf("renewal %d: lease %d in place of %d", number, reply.ID, id)
				return
			}
			if reply.TTL > 0 {
				renewed++
			}
		}
		_, err = stream.Recv()
		s.Note("renewed", fmt.Sprint(renewed, " ", err))
		t.Logf("%s: %d renewals in %s", s.Server.ClientURL, leases, time.Since(began))
	})
}

// Many small messages on many streams of one connection, each of which goes on.
func TestManyStreamsAtOnce(t *testing.T) {
	const streams = 2_000
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		var created atomic.Int32
		var wait sync.WaitGroup
		for range streams {
			wait.Go(func() {
				stream, err := s.Watch.Watch(ctx)
				Must(t, err)
				for range 5 {
					Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: watchKey("k")}}))
				}
				for range 5 {
					reply, err := stream.Recv()
					Must(t, err)
					if reply.Created {
						created.Add(1)
					}
				}
			})
		}
		wait.Wait()
		s.Note("watchers", fmt.Sprint(created.Load()))
	})
}
