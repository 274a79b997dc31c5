package overload

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// watchCrowd makes watchers on a stream of its own, and returns when all are there.
func watchCrowd(t *testing.T, ctx context.Context, client pb.WatchClient, watchers int, request func(int) *pb.WatchCreateRequest) pb.Watch_WatchClient {
	stream, err := client.Watch(ctx)
	if err != nil {
		t.Error(err)
		return nil
	}
	go func() {
		for number := range watchers {
			create := &pb.WatchRequest_CreateRequest{CreateRequest: request(number)}
			if stream.Send(&pb.WatchRequest{RequestUnion: create}) != nil {
				return
			}
		}
	}()
	for made := 0; made < watchers; {
		answer, err := stream.Recv()
		if err != nil || answer.Canceled {
			t.Errorf("after %d watchers: %v %v", made, answer, err)
			return nil
		}
		if answer.Created {
			made++
		}
	}
	return stream
}

// TestACrowdOfWatchersKeepsNobodyWaiting opens very many watchers of one key, of ranges that are no prefixes, and of a past without
// anything for them, and hangs up: another client's puts go on.
func TestACrowdOfWatchersKeepsNobodyWaiting(t *testing.T) {
	server := Single(t, Programs(t).Server)
	beside := NewSide(server)
	client := func() (pb.WatchClient, func()) {
		conn := Client(t, server).ActiveConnection()
		return pb.NewWatchClient(conn), func() { conn.Close() }
	}
	noPrefix := func(number int, revision int64) *pb.WatchCreateRequest {
		from, to := fmt.Sprintf("range%06d", number), fmt.Sprintf("range%06dx", number+1)
		return &pb.WatchCreateRequest{Key: []byte(from), RangeEnd: []byte(to), StartRevision: revision}
	}
	for what, request := range map[string]func(int) *pb.WatchCreateRequest{
		"60,000 watchers of a key":  func(int) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: []byte("one")} },
		"60,000 watchers of ranges": func(number int) *pb.WatchCreateRequest { return noPrefix(number, 0) },
	} {
		watching, hangUp := client()
		stop := neighbour(t, beside, what, 1)
		watchCrowd(t, t.Context(), watching, 60_000, request)
		hangUp()
		Eventually(t, ReadyLimit, "the watchers end", func() error {
			if _, page := Page(t, server.ClientURL+"/metrics"); !strings.Contains(page, "\netcd_debugging_mvcc_watcher_total 0\n") {
				return Wanted("no watcher")
			}
			return nil
		})
		stop()
	}
	// A hundred thousand changes in a thousand revisions.
	for range 1_000 {
		txn := &pb.TxnRequest{}
		for key := range 100 {
			request := &pb.RequestOp_RequestPut{RequestPut: put(fmt.Sprintf("key%d", key), "v")}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: request})
		}
		if err := only(beside.KV.Txn(t.Context(), txn)); err != nil {
			t.Fatal(err)
		}
	}
	watching, hangUp := client()
	defer hangUp()
	stop := neighbour(t, beside, "500 watchers from the first revision on", 1)
	var back sync.WaitGroup
	for number := range 500 {
		back.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
			defer cancel()
			stream := watchCrowd(t, ctx, watching, 1, func(int) *pb.WatchCreateRequest { return noPrefix(number, 1) })
			if stream == nil {
				return
			}
			progress := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
			if err := stream.Send(&pb.WatchRequest{RequestUnion: progress}); err != nil {
				t.Error(err)
			}
			// It is told how far it is when it has read everything.
			if answer, err := stream.Recv(); err != nil || len(answer.Events) > 0 {
				t.Errorf("watcher %d: %v %v", number, answer, err)
			}
		})
	}
	back.Wait()
	stop()
}
