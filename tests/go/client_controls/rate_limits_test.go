package clientcontrols

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	. "quorate/tests/harness"
)

// A rate delays calls and fails none, lets renewals and other users pass, and frees the waiting calls when it is removed.
func TestARateDelaysAFlood(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3, "--bcrypt-cost=4")
	d := &desk{t: t, server: c.Members[0]}
	d.addUsers("batch", "web")
	batch, web := connect(t, c.Members[1], "batch", "127.0.0.2"), connect(t, c.Members[1], "web", "127.0.0.2")
	lease, err := batch.Grant(t.Context(), 600)
	Must(t, err)

	d.run("limit set user:batch --requests=5", `user:batch +5 requests/s`)
	_, err = web.Get(t.Context(), "app/caught-up")
	Must(t, err)
	began := time.Now()
	var done atomic.Int64
	var flood sync.WaitGroup
	for number := range 2_000 {
		flood.Go(func() {
			if _, err := batch.Put(t.Context(), fmt.Sprint("app/jobs/", number), "v"); err != nil {
				t.Error(err)
			}
			done.Add(1)
		})
	}

	d.await("limit list", `user:batch .* 1,\d\d\d `)
	d.await("slow", `^slow .* batch +Put .* a limit delayed it`)
	put(t, web, "app/web", "v")
	_, err = batch.KeepAliveOnce(within(t, ReadyLimit), lease.ID)
	Must(t, err)
	// Another connection of the same user does not wait behind the flood, which needs 400 s.
	watch(t, connect(t, c.Members[1], "batch", "127.0.0.3"), "app/")
	if passed, allowed := done.Load(), 2+int64(5*time.Since(began).Seconds()); passed > allowed {
		t.Errorf("%d calls passed, and the rate allows %d", passed, allowed)
	}

	d.run("limit remove user:batch", "Removed user:batch")
	d.await("du app/jobs/", `^2,000 `)
	flood.Wait()
	d.ends(1, "limit remove user:batch", "has no limit")
}

func TestTheLogCountsTheDelayOfARateAsTimeInQueue(t *testing.T) {
	d := single(t, "--warning-unary-request-duration=1ns")
	client := connect(t, d.server, "", "127.0.0.2")
	d.run("limit set prefix:events/ --requests=2")

	Eventually(t, ReadyLimit, "the line of a delayed put", func() error {
		put(t, client, "events/1", "v")
		for line := range strings.Lines(d.server.LogText()) {
			var fields map[string]any
			if json.Unmarshal([]byte(line), &fields) != nil || fields["response type"] != "/etcdserverpb.KV/Put" {
				continue
			}
			spent := func(name string) time.Duration {
				took, err := time.ParseDuration(fmt.Sprint(fields[name]))
				if err != nil {
					t.Fatalf("%q in %s: %v", name, line, err)
				}
				return took
			}
			queue, others := spent("time in queue"), spent("time in log")+spent("time to apply")+spent("time to answer")
			if queue > 100*time.Millisecond && queue > others && (queue+others-spent("time spent")).Abs() < time.Millisecond {
				return nil
			}
		}
		return Wanted("a put that spent most of its time in the queue, and whose stages add up")
	})
}

// A call that could not finish in time gets no turn, and is told that it was not made.
func TestARateRefusesCallsBeforeTheyExpire(t *testing.T) {
	d := single(t)
	client := connect(t, d.server, "", "127.0.0.2")
	d.run("limit set prefix:events/ --requests=50")

	var done, refused atomic.Int64
	var callers sync.WaitGroup
	for number := range 600 {
		callers.Go(func() {
			if _, err := client.Put(within(t, 5*time.Second), fmt.Sprint("events/", number), "v"); err == nil {
				done.Add(1)
			} else if strings.Contains(err.Error(), "too many requests") {
				refused.Add(1)
			}
		})
	}
	callers.Wait()

	stored, err := client.Get(t.Context(), "events/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	Must(t, err)
	if done.Load() == 0 || refused.Load() == 0 || stored.Count > 600-refused.Load() {
		t.Errorf("%d were done, %d refused and %d stored", done.Load(), refused.Load(), stored.Count)
	}
	d.run("slow", `^slow .* Put +\S+ +\d\d+ .* a limit delayed it`)
}

func TestLocksAreReleasedAndHealthIsCheckedBesideAFlood(t *testing.T) {
	d := single(t)
	client := connect(t, d.server, "", "127.0.0.1")
	session, err := concurrency.NewSession(client)
	Must(t, err)
	mutex, election := concurrency.NewMutex(session, "lock"), concurrency.NewElection(session, "election")
	Must(t, mutex.Lock(t.Context()))
	Must(t, election.Campaign(t.Context(), "me"))

	// A delayed call of this connection would wait for 1,000 s, and one of another connection for a second.
	d.run("limit set address:127.0.0.1 --requests=1")
	for range 1_000 {
		go client.Get(t.Context(), "k")
	}
	d.await("limit list", ` (99\d|1,000) `)
	Must(t, mutex.Unlock(within(t, ReadyLimit)))
	Must(t, election.Resign(within(t, ReadyLimit)))
	d.run("clients kill address:127.0.0.1 --for=1h")
	d.run("endpoint health", "is healthy")
}

func TestARateOnAPrefixCoversEveryWayToIt(t *testing.T) {
	d := single(t)
	client := connect(t, d.server, "", "127.0.0.2")
	lease, err := client.Grant(t.Context(), 600)
	Must(t, err)
	put(t, client, "/p/lock", "mine", clientv3.WithLease(lease.ID))
	d.run("limit set prefix:/p/ --requests=1")
	v2 := func(ctx context.Context) error {
		request, _ := http.NewRequestWithContext(ctx, "POST", d.server.ClientURL+"/v2/keys/p?value=v", nil)
		response, err := http.DefaultClient.Do(request)
		if err == nil {
			response.Body.Close()
		}
		return err
	}
	ways := []func(context.Context) error{
		v2,
		func(ctx context.Context) error {
			wrong := clientv3.Compare(clientv3.Value("/p/lock"), "=", "wrong")
			_, err := client.Txn(ctx).If(wrong).Then(clientv3.OpDelete("/p/lock")).Commit()
			return err
		},
		func(ctx context.Context) error {
			_, err := client.Get(ctx, "", clientv3.WithPrefix())
			return err
		},
		func(ctx context.Context) error {
			_, err := client.Txn(ctx).Then(clientv3.OpPut("other", "v"), clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("/p/k", "v")}, nil)).Commit()
			return err
		},
		func(ctx context.Context) error {
			response := <-client.Watch(ctx, "/p/k", clientv3.WithCreatedNotify())
			return response.Err()
		},
	}

	began := time.Now()
	for _, way := range ways {
		Must(t, way(within(t, ReadyLimit)))
	}
	if took := time.Since(began); took < 3800*time.Millisecond {
		t.Errorf("five calls took %v", took)
	}
}
