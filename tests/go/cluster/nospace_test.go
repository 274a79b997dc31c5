package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A full store goes on with what keeps its users alive, as Kubernetes needs it: renewals of node leases, a leader's key, the mark
// that comes before a compaction. Deleting and compacting ends the alarm, without a human.
func TestAFullClusterFreesItself(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	client := Client(t, start(t, "--quota-backend-bytes=16777216").Members...)
	ctx, cancel := context.WithTimeout(t.Context(), 4*ReadyLimit)
	defer cancel()
	put := func(key string, size int, options ...clientv3.OpOption) error {
		_, err := client.Put(ctx, key, string(bytes.Repeat([]byte{'x'}, size)), options...)
		return err
	}
	Must(t, put("leases/node-1", 600))
	filled := 0
	for ; ; filled++ {
		if err := put(fmt.Sprint("configmaps/", filled), 900_000); err != nil {
			if !errors.Is(err, rpctypes.ErrNoSpace) {
				t.Fatalf("a full store says %v", err)
			}
			break
		}
	}
	alarms := func() int {
		listed, err := client.AlarmList(ctx)
		Must(t, err)
		for _, alarm := range listed.Alarms {
			if alarm.Alarm != pb.AlarmType_NOSPACE {
				t.Errorf("the alarm is %v", alarm)
			}
		}
		return len(listed.Alarms)
	}
	if alarms() == 0 {
		t.Error("a refused write raised no alarm")
	}
	lease, err := client.Grant(ctx, 60)
	Must(t, err)
	for range 50 {
		Must(t, put("leases/node-1", 600))
		Must(t, put("leaders/scheduler", 300, clientv3.WithLease(lease.ID)))
	}
	if err := put("more", 100_000); err == nil {
		t.Error("a full store grows")
	}
	_, err = client.Txn(ctx).If(clientv3.Compare(clientv3.Version("compact_rev_key"), "=", 0)).Then(clientv3.OpPut("compact_rev_key", "7")).Commit()
	Must(t, err)
	for number := range filled {
		_, err := client.Delete(ctx, fmt.Sprint("configmaps/", number))
		Must(t, err)
	}
	got, err := client.Get(ctx, "leases/node-1")
	Must(t, err)
	_, err = client.Compact(ctx, got.Header.Revision)
	Must(t, err)
	Eventually(t, ReadyLimit, "room", func() error {
		if left := alarms(); left > 0 {
			return Wanted("no alarm, there are %d", left)
		}
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, err := client.Put(short, "configmaps/0", string(make([]byte, 900_000)))
		return err
	})
}
