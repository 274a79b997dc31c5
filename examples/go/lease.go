package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var errLost = errors.New("the lease may be lost")

// withLease calls work with a new lease, and revokes the lease afterwards, which deletes its keys.
// The context of work ends when the lease may be lost. Session.Done is too late for that: it can close after
// another client has the lock.
func withLease(ctx context.Context, client *clientv3.Client, work func(context.Context, *concurrency.Session) error) error {
	ttl, err := strconv.ParseInt(cmp.Or(os.Getenv("LEASE_TTL"), "10"), 10, 64)
	if err != nil {
		return fmt.Errorf("LEASE_TTL must be a number of seconds: %w", err)
	}

	sent := time.Now()
	granting, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	lease, err := client.Grant(granting, ttl)
	if err != nil {
		return err
	}
	defer func() {
		// If the request fails, the lease expires.
		revoking, cancel := context.WithTimeout(context.Background(), requestTimeout)
		defer cancel()
		client.Revoke(revoking, lease.ID)
	}()

	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() {
		renew(ctx, client, lease, sent)
		stop(errLost)
	}()

	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID), concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	// The package concurrency needs a session, but only renew sends renewals.
	session.Orphan()
	return work(ctx, session)
}

// renew renews the lease every second. It returns when the lease may be lost or ctx ends.
func renew(ctx context.Context, client *clientv3.Client, lease *clientv3.LeaseGrantResponse, sent time.Time) {
	// The lease counts as lost after 80% of its TTL, measured from before the request. The rest is the time to stop.
	safe := time.Duration(lease.TTL) * time.Second * 8 / 10
	deadline := sent.Add(safe)

	for sleep(ctx, min(time.Second, time.Until(deadline))) == nil && time.Now().Before(deadline) {
		sent = time.Now()
		renewing, cancel := context.WithTimeout(ctx, min(2*time.Second, time.Until(deadline)))
		_, err := client.KeepAliveOnce(renewing, lease.ID)
		cancel()
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return
		}
		if err == nil {
			deadline = sent.Add(safe)
		}
	}
}

// waitForTurn calls wait, which is Mutex.Lock or Election.Campaign, and returns the fencing token of the holder's key.
func waitForTurn(ctx context.Context, client *clientv3.Client, wait func() error, key func() string) (int64, error) {
	// When ctx ends, Lock and Campaign delete their key without a timeout. Do not wait for that.
	done := make(chan error, 1)
	go func() { done <- wait() }()
	select {
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	case err := <-done:
		if err != nil {
			return 0, err
		}
	}

	// Campaign also succeeds if the candidate's key was deleted while it waited.
	reply, err := get(ctx, client, key())
	if err != nil {
		return 0, err
	}
	if len(reply.Kvs) == 0 {
		return 0, fmt.Errorf("%s was deleted", key())
	}
	return reply.Kvs[0].CreateRevision, nil
}
