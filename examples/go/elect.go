package main

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// campaign waits to become the leader, then leads until the lease may be lost or ctx ends.
func campaign(ctx context.Context, client *clientv3.Client, name, value string) error {
	return withLease(ctx, client, func(ctx context.Context, session *concurrency.Session) error {
		election := concurrency.NewElection(session, name)
		token, err := waitForTurn(ctx, client, func() error { return election.Campaign(ctx, value) }, election.Key)
		if err != nil {
			return err
		}
		fmt.Println("leader, token", token)
		defer fmt.Println("follower")

		// Replace this line with the leader's work. It must return when ctx ends.
		<-ctx.Done()
		return context.Cause(ctx)
	})
}
