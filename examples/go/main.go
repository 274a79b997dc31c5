// Recipes registers and finds instances, takes locks, campaigns in elections and follows keys.
// Each job has its own file. The jobs that need a lease share lease.go.
package main

import (
	"cmp"
	"context"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const usage = `usage: recipes register SERVICE INSTANCE ADDRESS
       recipes discover SERVICE
       recipes lock NAME SECONDS
       recipes elect NAME VALUE
       recipes follow PREFIX`

// Without a timeout, the client waits for an unreachable cluster forever.
const requestTimeout = 5 * time.Second

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 || slices.Contains(os.Args, "") {
		log.Fatal(usage)
	}

	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(cmp.Or(os.Getenv("ETCDCTL_ENDPOINTS"), "127.0.0.1:2379"), ","),
		// Pings detect a member that hangs.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: requestTimeout,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()

	switch job, args := os.Args[1], os.Args[2:]; {
	case job == "register" && len(args) == 3:
		repeat(ctx, func() error { return register(ctx, client, args[0], args[1], args[2]) })
	case job == "discover" && len(args) == 1:
		err = discover(ctx, client, args[0])
	case job == "lock" && len(args) == 2:
		err = lock(ctx, client, args[0], args[1])
	case job == "elect" && len(args) == 2:
		repeat(ctx, func() error { return campaign(ctx, client, args[0], args[1]) })
	case job == "follow" && len(args) == 1:
		known := revisions{}
		repeat(ctx, func() error { return follow(ctx, client, args[0], known) })
	default:
		log.Fatal(usage)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// repeat calls attempt again a second after each return, until ctx ends.
func repeat(ctx context.Context, attempt func() error) {
	for ctx.Err() == nil {
		if err := attempt(); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
		sleep(ctx, time.Second)
	}
}

// sleep returns early, with the cause, if ctx ends.
func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return context.Cause(ctx)
}

// get reads with a timeout.
func get(ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return client.Get(ctx, key, options...)
}
