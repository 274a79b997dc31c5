package main

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
)

// register keeps an instance of a service registered until the lease may be lost or ctx ends.
func register(ctx context.Context, client *clientv3.Client, service, instance, address string) error {
	manager, err := endpoints.NewManager(client, service)
	if err != nil {
		return err
	}
	key := service + "/" + instance

	return withLease(ctx, client, func(ctx context.Context, session *concurrency.Session) error {
		err := manager.AddEndpoint(ctx, key, endpoints.Endpoint{Addr: address}, clientv3.WithLease(session.Lease()))
		if err != nil {
			return err
		}
		fmt.Println("registered", key)

		<-ctx.Done()
		if context.Cause(ctx) == errLost {
			fmt.Println("lost", key)
		}
		return context.Cause(ctx)
	})
}
