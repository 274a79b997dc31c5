package conformance

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	. "quorate/tests/harness"
)

// Readers see a key a moment before the call that wrote it has its answer. A caller that leaves in that moment leaves no
// key either. No test can stop a member there, so many callers leave as soon as they see their keys.
func TestWaitersThatLeaveAtOnceLeaveNoKey(t *testing.T) {
	t.Parallel()
	s := OursAlone(t)
	locks, elections := lockpb.NewLockClient(s.Server.Conn()), electionpb.NewElectionClient(s.Server.Conn())
	calls := map[string]func(context.Context, []byte, int64) error{
		"lock": func(ctx context.Context, name []byte, lease int64) error {
			return only(locks.Lock(ctx, &lockpb.LockRequest{Name: name, Lease: lease}))
		},
		"campaign": func(ctx context.Context, name []byte, lease int64) error {
			return only(elections.Campaign(ctx, &electionpb.CampaignRequest{Name: name, Lease: lease}))
		},
	}
	const holder, waiter = 1, 2
	for _, lease := range []int64{holder, waiter} {
		Must(t, only(s.Lease.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: lease, TTL: 1000})))
	}

	for kind, call := range calls {
		for queue := range 4 {
			t.Run(fmt.Sprint(kind, queue), func(t *testing.T) {
				t.Parallel()
				name := fmt.Sprint(kind, queue)
				Must(t, call(t.Context(), bytesOf(name), holder))

				for range 400 {
					waits, leave := context.WithCancel(t.Context())
					left := make(chan error)
					go func() { left <- call(waits, bytesOf(name), waiter) }()
					awaitQueueLength(t, s, name, 2)
					leave()
					if <-left == nil {
						t.Fatal("two holders")
					}
					awaitQueueLength(t, s, name, 1)
				}
			})
		}
	}
}

// A key that has the turn stays in that moment, because the caller may ask again and be granted the lock at once.
func TestAHolderThatLeavesAtOnceKeepsItsKey(t *testing.T) {
	t.Parallel()
	s := OursAlone(t)
	locks := lockpb.NewLockClient(s.Server.Conn())
	Must(t, only(s.Lease.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 1000})))

	for queue := range 8 {
		t.Run(fmt.Sprint(queue), func(t *testing.T) {
			t.Parallel()
			name := fmt.Sprint(queue)
			for range 400 {
				waits, leave := context.WithCancel(t.Context())
				left := make(chan error)
				go func() { left <- only(locks.Lock(waits, &lockpb.LockRequest{Name: bytesOf(name), Lease: 1})) }()
				awaitQueueLength(t, s, name, 1)
				leave()
				<-left

				// The first write gives a removal the time to enter the log before the second.
				Must(t, only(s.KV.Put(t.Context(), &pb.PutRequest{Key: bytesOf("other")})))
				reply, err := s.KV.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: bytesOf(name + "/1")})
				Must(t, err)
				if reply.Deleted != 1 {
					t.Fatal("the holder's key is gone")
				}
			}
		})
	}
}

// awaitQueueLength reads without a pause, so that it returns as early as any client could.
func awaitQueueLength(t *testing.T, s *Side, name string, keys int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	for {
		reply, err := s.KV.Range(ctx, span(name+"/", name+"0"))
		if err != nil {
			t.Fatalf("%d keys of %s: %v", keys, name, err)
		}
		if reply.Count == keys {
			return
		}
	}
}

// A client that hangs up while it waits for a lock must not get the lock, however soon that is free: it would hold the lock
// until its lease ends. Over HTTP/1 a client that closes its sending side may still want an answer, but waiting for a lock ends
// at once.
func TestALockIsNotForThoseWhoHungUp(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		server := Single(t, binary)
		ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
		defer cancel()
		post := func(ctx context.Context, path, body string) (string, error) {
			request, err := http.NewRequestWithContext(ctx, "POST", server.ClientURL+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			answer, err := http.DefaultClient.Do(request)
			if err != nil {
				return "", err
			}
			defer answer.Body.Close()
			content, err := io.ReadAll(answer.Body)
			return string(content), err
		}
		must := func(path, body string) string {
			t.Helper()
			answer, err := post(ctx, path, body)
			if err != nil {
				t.Fatalf("%s %s: %v", path, body, err)
			}
			return answer
		}
		for _, lease := range []string{"16", "17", "18"} {
			must("/v3/lease/grant", `{"TTL":"1000","ID":"`+lease+`"}`)
		}
		must("/v3/lock/lock", `{"name":"bA==","lease":17}`)
		waiting, hangUp := context.WithCancel(ctx)
		left := make(chan struct{})
		go func() {
			post(waiting, "/v3/lock/lock", `{"name":"bA==","lease":16}`)
			close(left)
		}()
		client := Client(t, server)
		Eventually(t, ReadyLimit, "the one that waits", func() error {
			if reply, err := client.Get(ctx, "l/10"); err != nil || len(reply.Kvs) == 0 {
				return Wanted("its key")
			}
			return nil
		})
		hangUp()
		<-left
		began := time.Now()
		Eventually(t, ReadyLimit, "its end", func() error {
			if reply, err := client.Get(ctx, "l/10"); err != nil || len(reply.Kvs) > 0 {
				return Wanted("no key")
			}
			return nil
		})
		t.Logf("%s: gone after %v", binary, time.Since(began))
		must("/v3/lock/unlock", `{"key":"bC8xMQ=="}`)
		if answer := must("/v3/lock/lock", `{"name":"bA==","lease":18}`); !strings.Contains(answer, `"key":"bC8xMg=="`) {
			t.Errorf("%s: %s", binary, answer)
		}
	}
}
