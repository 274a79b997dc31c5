package cluster

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Every member takes every request, whoever leads.
func TestFollowersTakeAllRequests(t *testing.T) {
	t.Parallel()
	// None of them begins to lead meanwhile.
	c := start(t, "--election-timeout=10000")
	for number, s := range c.Followers() {
		client := Client(t, s)
		key := fmt.Sprintf("through/%d", number)
		must := func(what string, err error) {
			t.Helper()
			if err != nil {
				t.Fatalf("%s through %s: %v", what, s.Name, err)
			}
		}
		watch := client.Watch(t.Context(), key)
		put, err := client.Put(within(t), key, "1")
		must("put", err)
		got, err := client.Get(within(t), key)
		must("get", err)
		if len(got.Kvs) != 1 || got.Kvs[0].ModRevision != put.Header.Revision {
			t.Errorf("read through %s after the write of revision %d: %v", s.Name, put.Header.Revision, got)
		}
		txn, err := client.Txn(within(t)).If(clientv3.Compare(clientv3.Value(key), "=", "1")).Then(clientv3.OpPut(key, "2")).Commit()
		must("txn", err)
		if !txn.Succeeded {
			t.Error("the comparison failed")
		}
		lease, err := client.Grant(within(t), 100)
		must("grant", err)
		_, err = client.Put(within(t), key+"/leased", "v", clientv3.WithLease(lease.ID))
		must("leased put", err)
		kept, err := client.KeepAliveOnce(within(t), lease.ID)
		must("keep alive", err)
		if kept.TTL != 100 {
			t.Errorf("keep alive gave %d", kept.TTL)
		}
		rest, err := client.TimeToLive(within(t), lease.ID, clientv3.WithAttachedKeys())
		must("time to live", err)
		if len(rest.Keys) != 1 {
			t.Errorf("keys of the lease: %v", rest.Keys)
		}
		_, err = client.Leases(within(t))
		must("leases", err)
		_, err = client.Revoke(within(t), lease.ID)
		must("revoke", err)
		_, err = client.Delete(within(t), key)
		must("delete", err)
		_, err = client.Compact(within(t), put.Header.Revision)
		must("compact", err)
		_, err = client.MemberList(within(t))
		must("member list", err)
		_, err = client.AlarmList(within(t))
		must("alarm list", err)
		_, err = client.RoleAdd(within(t), key)
		must("role add", err)
		_, err = client.Defragment(within(t), s.ClientURL)
		must("defragment", err)
		if _, err = client.MoveLeader(within(t), 1); err != rpctypes.ErrNotLeader {
			t.Errorf("move leader through a follower: %v", err)
		}
		snapshot, err := client.Snapshot(within(t))
		must("snapshot", err)
		if n, err := io.Copy(io.Discard, snapshot); err != nil || n == 0 {
			t.Errorf("snapshot of %d bytes: %v", n, err)
		}
		seen := 0
		for seen < 3 {
			select {
			case response := <-watch:
				seen += len(response.Events)
			case <-time.After(CallLimit):
				t.Fatalf("the watch through %s gave %d of 3 events", s.Name, seen)
			}
		}
	}
	equal(t, c)
}

// Requests of one client reach all members, and go on when one is gone.
func TestBalancedEndpoints(t *testing.T) {
	t.Parallel()
	c := start(t)
	client := Client(t, c.Members...)
	put := func(n int) {
		t.Helper()
		if _, err := client.Put(within(t), fmt.Sprint("balanced/", n), "v"); err != nil {
			t.Fatal(err)
		}
	}
	for n := range 30 {
		put(n)
	}
	for _, s := range c.Members {
		// The client has a connection to each only after a while.
		Eventually(t, ReadyLimit, "a put that "+s.Name+" serves", func() error {
			put(0)
			reply, err := http.Get(s.ClientURL + "/metrics")
			if err != nil {
				return err
			}
			defer reply.Body.Close()
			text, err := io.ReadAll(reply.Body)
			const served = `grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} `
			if _, count, found := strings.Cut(string(text), served); err == nil && (!found || count[0] == '0') {
				err = Wanted("one")
			}
			return err
		})
	}
	gone := c.Followers()[0]
	gone.Kill()
	gone.CloseConn()
	for n := range 30 {
		if _, err := client.Get(within(t), fmt.Sprint("balanced/", n)); err != nil {
			t.Errorf("read %d with a member gone: %v", n, err)
		}
	}
}
