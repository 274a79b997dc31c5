package budgets

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	. "quorate/tests/harness"
)

var lockName = []byte("lock")

// A waiter makes a call that lasts as long as the lock is held.
type waiter func(ctx context.Context, conn *grpc.ClientConn, lease int64) error

var waiters = map[string]waiter{
	"Lock": func(ctx context.Context, conn *grpc.ClientConn, lease int64) error {
		_, err := v3lockpb.NewLockClient(conn).Lock(ctx, &v3lockpb.LockRequest{Name: lockName, Lease: lease})
		return err
	},
	"Observe": func(ctx context.Context, conn *grpc.ClientConn, _ int64) error {
		stream, err := v3electionpb.NewElectionClient(conn).Observe(ctx, &v3electionpb.LeaderRequest{Name: lockName})
		for err == nil {
			_, err = stream.Recv()
		}
		return err
	},
}

func TestWaitersLeaveRoomForTheUnlock(t *testing.T) {
	t.Parallel()
	for name, wait := range waiters {
		t.Run(name+" at a member", func(t *testing.T) {
			s := OursAlone(t, budgetFlag(1), "--unsafe-no-fsync").Server
			unlockBesideWaiters(t, s, s.Conn(), wait)
		})
		t.Run(name+" at a proxy", func(t *testing.T) {
			s := OursAlone(t, "--unsafe-no-fsync").Server
			unlockBesideWaiters(t, s, s.StartProxy(budgetFlag(1), "--max-send-bytes=100000").Conn(), wait)
		})
	}
}

// unlockBesideWaiters adds waiters to the holder's connection until the budget refuses them.
func unlockBesideWaiters(t *testing.T, s *Server, conn *grpc.ClientConn, wait waiter) {
	locks, other := v3lockpb.NewLockClient(conn), Client(t, s)
	lease := func() int64 {
		granted, err := pb.NewLeaseClient(other.ActiveConnection()).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
		Must(t, err)
		return granted.ID
	}
	held, err := locks.Lock(t.Context(), &v3lockpb.LockRequest{Name: lockName, Lease: lease()})
	Must(t, err)

	waitersLease, ended := lease(), make(chan error, 10_000)
	for started := 0; len(ended) < 100; started++ {
		if started == cap(ended) {
			t.Fatal("no waiter is refused")
		}
		go func() { ended <- wait(t.Context(), conn, waitersLease) }()
		// A write keeps this loop from running far ahead of the server.
		if started%10 == 0 {
			lease()
		}
	}
	if err := <-ended; !strings.Contains(err.Error(), "too many requests") {
		t.Fatalf("a waiter ends with %v", err)
	}

	_, err = locks.Unlock(t.Context(), &v3lockpb.UnlockRequest{Key: held.Key})
	Must(t, err)
}

// Over HTTP/1, each waiter has a connection, which its client also keeps after a refusal.
func TestWaitersLeaveAConnectionForTheUnlock(t *testing.T) {
	t.Parallel()
	const connections = 20
	s := OursAlone(t, fmt.Sprint("--quorate-max-connections=", connections)).Server
	held, err := v3lockpb.NewLockClient(s.Conn()).Lock(t.Context(), &v3lockpb.LockRequest{Name: lockName})
	Must(t, err)
	post := func(method, field string, value []byte) error {
		body := fmt.Sprintf(`{%q: %q}`, field, base64.StdEncoding.EncodeToString(value))
		client := http.Client{Transport: &http.Transport{}, Timeout: ReadyLimit}
		reply, err := client.Post(s.ClientURL+"/v3/lock/"+method, "application/json", strings.NewReader(body))
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		if text, _ := io.ReadAll(reply.Body); reply.StatusCode != http.StatusOK {
			return errors.New(string(text))
		}
		return nil
	}

	ended := make(chan error, 2*connections)
	for range cap(ended) {
		go func() { ended <- post("lock", "name", lockName) }()
	}
	for range connections + connections/4 {
		if err := <-ended; err == nil || !strings.Contains(err.Error(), "too many requests") {
			t.Fatalf("a waiter ends with %v", err)
		}
	}
	Must(t, post("unlock", "key", held.Key))
}
