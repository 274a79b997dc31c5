package faults

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A voter whose disk hangs does not see the compaction that has made room. It must neither keep its alarm nor raise it again.
func TestAFullVoterThatLagsStopsNoWrites(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("the threads are ours")
	}
	t.Parallel()
	f := emptyField(t, 1, nemesis{})
	f.Cluster = StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		f.house(s)
		s.AddFlags("--quota-backend-bytes=1048576")
	})
	lagging := f.Followers()[0]
	late, current := connect(t, f.observer, lagging), connect(t, f.observer, f.others(lagging)...)
	grow := func(client *clientv3.Client, key string) error {
		_, err := client.Put(limited(t), key, strings.Repeat("v", 32<<10))
		return err
	}
	for number := 0; !errors.Is(grow(late, fmt.Sprint("full/", number)), rpctypes.ErrNoSpace); number++ {
		if number > 100 {
			t.Fatal("the quota refuses nothing")
		}
	}

	f.halt(lagging, "disk")
	deleted, err := current.Delete(limited(t), "full/", clientv3.WithPrefix())
	Must(t, err)
	_, err = current.Compact(limited(t), deleted.Header.Revision)
	Must(t, err)
	Eventually(t, ReadyLimit, "a write", func() error { return grow(current, "first") })

	if err := grow(late, "late"); errors.Is(err, rpctypes.ErrNoSpace) {
		t.Error("a write was refused by outdated data")
	}
	if alarms, err := current.AlarmList(limited(t)); err != nil || len(alarms.Alarms) > 0 {
		t.Errorf("%v, %v", alarms, err)
	}
}
