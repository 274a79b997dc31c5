package conformance

import (
	"context"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// leaseTimes leaves out what is a matter of the moment (a rest of life) and of chance (etcd lists keys unsorted).
var leaseTimes = Identity.With(Scrub{"LeaseTimeToLiveResponse.TTL": Remaining, "LeaseTimeToLiveResponse.keys": Sorted})

func timeToLive(s *Side, id int64, keys bool) {
	DoScrubbed(s, leaseTimes, s.Lease.LeaseTimeToLive, &pb.LeaseTimeToLiveRequest{ID: id, Keys: keys})
}

func keepAlive(t *testing.T, s *Side, ids ...int64) {
	ctx, cancel := s.Context()
	defer cancel()
	stream, err := s.Lease.LeaseKeepAlive(ctx)
	Must(t, err)
	for _, id := range ids {
		Must(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
		reply, err := stream.Recv()
		if err != nil {
			s.Note(fmt.Sprintf("keep alive %d", id), RenderError(err))
			return
		}
		s.Note(fmt.Sprintf("keep alive %d", id), Render(reply, s.Scrub))
	}
	Must(t, stream.CloseSend())
	_, err = stream.Recv()
	s.Note("after the stream's end", fmt.Sprint(err == io.EOF, err))
}

func TestLease(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Each(t, []Script{
		{"grant", func(_ *testing.T, s *Side) {
			for id, ttl := range []int64{1, 2, 3, 5, 4000, 0, -1, -1 << 62, 8_999_999_999, 9_000_000_000, 9_000_000_001, 1 << 62} {
				Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: int64(1000 + id), TTL: ttl})
			}
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1004, TTL: 5000})
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1004, TTL: 1 << 62})
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: -7, TTL: 7000})
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1<<63 - 1, TTL: 100})
			DoScrubbed(s, Identity.With(Scrub{"LeaseGrantResponse.ID": Presence}), s.Lease.LeaseGrant, &pb.LeaseGrantRequest{TTL: 100})
			Do(s, s.KV.Range, get("a"))
		}},
		{"time to live", func(_ *testing.T, s *Side) {
			timeToLive(s, 1004, false)
			timeToLive(s, 1004, true)
			timeToLive(s, 1008, true)
			timeToLive(s, -7, true)
			timeToLive(s, 0, true)
			timeToLive(s, 4711, true)
			timeToLive(s, -4711, false)
		}},
		{"keys", func(_ *testing.T, s *Side) {
			for _, key := range []string{"z", "a", "m", "a\x00"} {
				Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf(key), Value: bytesOf("v"), Lease: 1004})
			}
			timeToLive(s, 1004, true)
			Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("m"), Value: bytesOf("v")})
			Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("a")})
			timeToLive(s, 1004, true)
			Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("z"), Value: bytesOf("v"), Lease: -7})
			timeToLive(s, 1004, true)
			timeToLive(s, -7, true)
			Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("z"), Value: bytesOf("w"), IgnoreLease: true})
			timeToLive(s, -7, true)
		}},
		{"revoke", func(_ *testing.T, s *Side) {
			Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("b"), Value: bytesOf("v"), Lease: 1004})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1004})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1004})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 1008})
			Do(s, s.KV.Range, all())
			timeToLive(s, 1004, true)
			timeToLive(s, -7, true)
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1004, TTL: 5000})
			timeToLive(s, 1004, true)
		}},
		{"keep alive", func(t *testing.T, s *Side) {
			keepAlive(t, s, -7, 1004, 4711, 0, -7)
			keepAlive(t, s)
		}},
	})
}

// The other tests round a remaining TTL. This one holds it to the time that has passed, on a machine of any speed.
func TestRemainingTTLFollowsTheClock(t *testing.T) {
	t.Parallel()
	NewPair(t).Both(t, func(t *testing.T, s *Side) {
		const granted = 1000
		began := time.Now()
		Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: granted})
		reply, err := s.Lease.LeaseTimeToLive(timeout(t, CallLimit), &pb.LeaseTimeToLiveRequest{ID: 1})
		Must(t, err)

		least := granted - int64(time.Since(began).Seconds()) - 1
		if reply.TTL < least || reply.TTL > granted {
			t.Errorf("the remaining TTL is %d, and must be from %d to %d", reply.TTL, least, granted)
		}
	})
}

func TestLeaseList(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(_ *testing.T, s *Side) {
		Do(s, s.Lease.LeaseLeases, &pb.LeaseLeasesRequest{})
		for _, id := range []int64{5, 3, 9, 1} {
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: id, TTL: 1000 * (10 - id)})
		}
		Do(s, s.Lease.LeaseLeases, &pb.LeaseLeasesRequest{})
		Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 3})
		Do(s, s.Lease.LeaseLeases, &pb.LeaseLeasesRequest{})
	})
}

// A lease ends by itself no earlier than its TTL and soon after, and its keys go with it in one revision.
func TestLeaseExpiry(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 2, TTL: 1000})
		Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("c"), Value: bytesOf("v"), Lease: 2})
		w, deletions := openWatch(t, s), watchSpan("\x00", "\x00", 0)
		deletions.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}
		w.create(deletions)
		w.control("create")

		var due time.Time
		OnShortLease(t, 5, func(lease *ShortLease) error {
			due = lease.Since.Add(lease.TTL())
			Must(t, only(s.Lease.LeaseGrant(timeout(t, CallLimit), &pb.LeaseGrantRequest{ID: 1, TTL: lease.Seconds})))
			puts := []*pb.RequestOp{opPut("b", "v"), opPut("a", "v")}
			for _, op := range puts {
				op.GetRequestPut().Lease = 1
			}
			return only(s.KV.Txn(timeout(t, CallLimit), &pb.TxnRequest{Success: puts}))
		})
		// The watch waits no longer than for an answer.
		w.events("expired", 0, 2)
		if early := time.Until(due); early > 100*time.Millisecond {
			t.Errorf("%s: the lease ended %s early", s.Server.Name, early)
		}
		timeToLive(s, 1, true)
		keepAlive(t, s, 1)
		Do(s, s.KV.Put, &pb.PutRequest{Key: bytesOf("d"), Value: bytesOf("v"), Lease: 1})
		Do(s, s.KV.Range, all())
	})
}

// A kept lease outlives its TTL; one that is kept no longer ends.
func TestLeaseKeptAlive(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		client := Client(t, s.Server)
		tick := time.NewTicker(400 * time.Millisecond)
		defer tick.Stop()
		var kept *clientv3.GetResponse
		OnShortLease(t, 4, func(lease *ShortLease) error {
			ctx := timeout(t, ReadyLimit)
			granted, err := client.Grant(ctx, lease.Seconds)
			Must(t, err)
			if _, err := client.Put(ctx, "kept", "v", clientv3.WithLease(granted.ID)); err != nil {
				return err
			}

			stream, err := s.Lease.LeaseKeepAlive(ctx)
			Must(t, err)
			for end := time.Now().Add(lease.TTL() + 800*time.Millisecond); time.Now().Before(end); <-tick.C {
				asked := time.Now()
				Must(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(granted.ID)}))
				reply, err := stream.Recv()
				Must(t, err)
				if reply.TTL != lease.Seconds {
					return fmt.Errorf("keep-alive gave TTL %d: %w", reply.TTL, rpctypes.ErrLeaseNotFound)
				}
				lease.Since = asked
			}

			if kept, err = client.Get(ctx, "kept"); err == nil && kept.Count != 1 {
				return fmt.Errorf("the key is gone: %w", rpctypes.ErrLeaseNotFound)
			}
			return err
		})

		ended := <-client.Watch(timeout(t, CallLimit), "kept", clientv3.WithRev(kept.Header.Revision+1))
		if len(ended.Events) != 1 {
			t.Errorf("%s: the end of the key: %v, %v", s.Server.Name, ended.Events, ended.Err())
			return
		}
		event := ended.Events[0]
		s.Note("ended", fmt.Sprintf("%s %s after %d", event.Type, event.Kv.Key, event.Kv.ModRevision-kept.Kvs[0].ModRevision))
	})
}

// The test asks for each lease as soon as its grant is answered. The node keeps the deadlines, so it must hear of the grant
// before the client does: a single member answers the next read without a round that would wait for it.
func TestLeaseIsKnownWhenGranted(t *testing.T) {
	t.Parallel()
	p := NewPair(t)
	for _, side := range []*Side{p.Ours, p.Peer} {
		lease := pb.NewLeaseClient(side.Server.Conn())
		var wait sync.WaitGroup
		for range 4 {
			wait.Go(func() {
				for range 500 {
					ctx, cancel := context.WithTimeout(context.Background(), CallLimit)
					granted, err := lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 60})
					if err != nil {
						cancel()
						t.Error(err)
						return
					}
					left, err := lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: granted.ID})
					cancel()
					if err != nil || left.TTL < 1 || left.GrantedTTL != 60 {
						t.Errorf("%s: a lease just granted: %v, %v", side.Server.Name, left, err)
						return
					}
				}
			})
		}
		wait.Wait()
	}
}
