package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// discover prints the name and address of each instance of a service.
func discover(ctx context.Context, client *clientv3.Client, service string) error {
	reply, err := get(ctx, client, service+"/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	for _, kv := range reply.Kvs {
		var instance struct{ Addr string }
		if json.Unmarshal(kv.Value, &instance) == nil && instance.Addr != "" {
			fmt.Println(strings.TrimPrefix(string(kv.Key), service+"/"), instance.Addr)
		}
	}
	return nil
}
