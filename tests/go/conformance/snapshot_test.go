package conformance

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestManySnapshotsOutlastAPause(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := Single(t, binary)
		client := Client(t, s)
		for number := range 20 {
			Must(t, only(client.Put(t.Context(), fmt.Sprint(number), strings.Repeat("v", 1<<20))))
		}
		lease, err := client.Grant(t.Context(), 35)
		Must(t, err)
		Must(t, only(client.Put(t.Context(), "pause", "", clientv3.WithLease(lease.ID))))
		ctx, cancel := context.WithTimeout(t.Context(), 6*ReadyLimit)
		defer cancel()
		expired := client.Watch(ctx, "pause")
		var snapshots []io.Reader
		for range 8 {
			begun, err := Client(t, s).SnapshotWithVersion(ctx)
			Must(t, err)
			snapshots = append(snapshots, begun.Snapshot)
		}
		// The store goes on while no snapshot is read.
		if reply := <-expired; len(reply.Events) != 1 {
			t.Fatalf("the lease did not expire: %v", reply.Err())
		}
		for _, snapshot := range snapshots {
			if length, err := io.Copy(io.Discard, snapshot); err != nil || length < 20<<20 {
				t.Errorf("%d bytes: %v", length, err)
			}
		}
	})
}
