package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// lock takes a lock, works for some seconds, and releases the lock. It returns nil only if the work is complete.
func lock(ctx context.Context, client *clientv3.Client, name, seconds string) error {
	steps, err := strconv.Atoi(seconds)
	if err != nil || steps < 1 {
		return errors.New("SECONDS must be a whole number above 0")
	}

	return withLease(ctx, client, func(ctx context.Context, session *concurrency.Session) error {
		mutex := concurrency.NewMutex(session, name)
		token, err := waitForTurn(ctx, client, func() error { return mutex.Lock(ctx) }, mutex.Key)
		if err != nil {
			return err
		}
		fmt.Println("held, token", token)
		defer fmt.Println("stopped")

		// Replace this loop with your work. It must return when ctx ends.
		for range steps {
			// The store writes only if this process still holds the lock.
			reply, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(name+"-data", fmt.Sprint(token))).Commit()
			if err != nil {
				return errors.Join(err, context.Cause(ctx))
			}
			if !reply.Succeeded {
				return errors.New("the write was refused: the lock is lost")
			}
			if err := sleep(ctx, time.Second); err != nil {
				return err
			}
		}
		return nil
	})
}
