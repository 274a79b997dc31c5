package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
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

// fill writes until the quota refuses, and answers how often it could.
func fill(t *testing.T, client *clientv3.Client) int {
	t.Helper()
	value := strings.Repeat("q", 16<<10)
	for count := range 1000 {
		_, err := client.Put(within(t), fmt.Sprintf("quota/%d", count), value)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			return count
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Fatal("the quota never refuses")
	return 0
}

// A member judges by what it has applied, so those that lag let a few more in than fit.
//
// The alarm for want of space is over when there is room: nobody has to defragment or disarm.
func TestTheNospaceAlarmClearsByItself(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t, "--quota-backend-bytes=2097152")
	client := Client(t, c.Members...)
	if count := fill(t, client); count < 100 || count > 140 {
		t.Fatalf("%d values of 16 KiB fit into 2 MiB", count)
	}
	found, err := alarms(t, c.Members[0])
	if err != nil || len(found) == 0 || found[0].Alarm != pb.AlarmType_NOSPACE {
		t.Fatalf("alarms: %v, %v", found, err)
	}
	for _, s := range c.Members {
		if _, err := Client(t, s).Put(within(t), "further", strings.Repeat("x", 2000)); !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Fatalf("%s answers a put with %v", s.Name, err)
		}
	}
	compactAll(t, client)
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, c.Members[0]) })
	if _, err := client.Put(within(t), "small", "x"); err != nil {
		t.Fatal(err)
	}
	if !c.Members[0].Logs("the store is filling up") {
		t.Error("nobody was warned")
	}
}

// etcd's form of it, for those that rely on it.
func TestAStickyNospaceAlarmStays(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server, "--quota-backend-bytes=2097152", "--quorate-sticky-nospace=true")
	client := Client(t, s)
	fill(t, client)
	compactAll(t, client)
	// Room is there well before a later look finds it, if anybody looked.
	Eventually(t, ReadyLimit, "a store with room", func() error {
		status, err := s.Status()
		if err == nil && status.DbSizeInUse > 1<<20 {
			err = fmt.Errorf("%d bytes in use", status.DbSizeInUse)
		}
		return err
	})
	if _, err := client.Put(within(t), "small", "x"); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatalf("a put is answered with %v", err)
	}
	if _, err := client.AlarmDisarm(within(t), &clientv3.AlarmMember{}); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Put(within(t), "small", "x"); err != nil {
		t.Fatal(err)
	}
}

func TestKubernetesCanCompactWhenTheReserveIsFull(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := StartCluster(t, Programs(t).Server, 1, "--quota-backend-bytes=65536").Members[0]
	client := Client(t, s)
	for _, size := range []int{4000, 200, 0} {
		var err error
		for err == nil {
			_, err = client.Put(within(t), "node", strings.Repeat("n", size))
		}
		if !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Fatal(err)
		}
	}

	const key = "compact_rev_key"
	reply, err := client.Txn(within(t)).If(clientv3.Compare(clientv3.Version(key), "=", 0)).
		Then(clientv3.OpPut(key, "0")).Else(clientv3.OpGet(key)).Commit()
	Must(t, err)
	_, err = client.Compact(within(t), reply.Header.Revision)
	Must(t, err)
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, s) })
}

func TestKubernetesCanMarkObjectsWhenTheReserveIsFull(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	client := Client(t, StartCluster(t, Programs(t).Server, 1, "--quota-backend-bytes=65536").Members[0])
	write := func(key, metadata string) error {
		_, err := client.Put(within(t), key, `{"apiVersion":"x/v1","metadata":{`+metadata+`},"spec":"`+strings.Repeat("s", 2000)+`"}`)
		return err
	}
	for _, key := range []string{"/registry/x/things/app/thing", "/registry/masterleases/10.0.0.1"} {
		Must(t, write(key, ""))
		var err error
		for err == nil {
			err = write(key, "")
		}
		if !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Fatal(err)
		}
	}
	Must(t, write("/registry/x/things/app/thing", `"deletionTimestamp":"2027-01-01T00:00:00Z"`))
}

func TestAFullReplicaStopsNoWritesAtTheVoters(t *testing.T) {
	a := newAutomatic(t, 1)
	a.found()
	replica := a.addReplicas([]string{"small"}, "--quota-backend-bytes=1048576")[0]
	fill(t, Client(t, replica))

	Must(t, noAlarms(t, a.Members[0]))
	_, err := Client(t, a.Members[0]).Put(within(t), "large", strings.Repeat("v", 100<<10))
	Must(t, err)
}
