package cluster

// Damage that no member can repair costs only the requests that need a broken value.

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func awaitAlarm(t *testing.T, s *Server) {
	t.Helper()
	Eventually(t, ReadyLimit, "the alarm", func() error {
		if found, err := alarms(t, s); len(found) == 0 {
			return fmt.Errorf("no alarm: %v", err)
		}
		return nil
	})
}

func TestALoneMemberRefusesOnlyWritesThatNeedABrokenValue(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	putAll(t, s)
	client := Client(t, s)
	flip(t, s, 7)

	const key = "rot/00007"
	other := clientv3.OpPut("other", "x")
	guarded := func(guard clientv3.Cmp, then ...clientv3.Op) clientv3.Op {
		return clientv3.OpTxn([]clientv3.Cmp{guard}, then, []clientv3.Op{clientv3.OpGet(key)})
	}
	exists := clientv3.Compare(clientv3.Version(key), "=", 1)
	for number, write := range []clientv3.Op{
		clientv3.OpPut(key, "x", clientv3.WithPrevKV()),
		clientv3.OpPut(key, "", clientv3.WithIgnoreValue()),
		clientv3.OpDelete("rot/", clientv3.WithPrefix(), clientv3.WithPrevKV()),
		guarded(clientv3.Compare(clientv3.Value(key), "=", rotValue(7)), other),
		guarded(exists, other, clientv3.OpGet(key)),
		guarded(exists, clientv3.OpGet("rot/", clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)), other),
	} {
		if _, err := client.Do(within(t), write); !errors.Is(err, rpctypes.ErrCorrupt) {
			t.Errorf("write %d is answered with %v", number, err)
		}
	}
	reply, err := client.Do(within(t), guarded(exists, other))
	if err != nil || reply.Txn().Header.Revision != rotKeys+2 {
		t.Fatalf("the first write that needs no broken value: %v, %v", reply.Txn(), err)
	}

	awaitAlarm(t, s)
	if !strings.Contains(s.LogText(), key+" at revision 9") {
		t.Error("the log does not name the key")
	}
	OnShortLease(t, 3, func(lease *ShortLease) error {
		granted, err := client.Grant(within(t), lease.Seconds)
		Must(t, err)
		return lease.Renew(within(t), client, granted.ID)
	})
	Eventually(t, ReadyLimit, "the end of the lease", func() error {
		if left, err := client.Leases(within(t)); err != nil || len(left.Leases) > 0 {
			return fmt.Errorf("%v, %v", left, err)
		}
		return nil
	})

	// The write-ahead log still has the value.
	stopCleanly(t, s)
	s.Start("", "new")
	s.AwaitReady()
	Must(t, read(t, s, 7))
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, s) })
}

func TestTwoDamagedMembersServeWhileTheThirdIsDown(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t)
	putAllEverywhere(t, c)
	down, up := c.Followers()[0], []*Server{c.Leader(), c.Followers()[1]}
	stopCleanly(t, down)

	// Only the member that is down has a copy of key 50.
	for number, s := range up {
		wipe(t, s, 10+10*number)
		flip(t, s, 50)
	}
	unchanged := clientv3.Compare(clientv3.Value("rot/00050"), "=", rotValue(50))
	if _, err := Client(t, up[0]).Txn(within(t)).If(unchanged).Then(clientv3.OpPut("guarded", "x")).Commit(); !errors.Is(err, rpctypes.ErrCorrupt) {
		t.Errorf("the comparison that finds the damage is answered with %v", err)
	}
	for number, s := range up {
		Eventually(t, ReadyLimit, "the other member's copy", func() error { return read(t, s, 10+10*number) })
	}
	awaitAlarm(t, up[0])
	for _, s := range up {
		Must(t, read(t, s, 100))
		_, err := Client(t, s).Put(within(t), "more", "x")
		Must(t, err)
	}

	c.Start(down)
	for _, s := range up {
		Eventually(t, ReadyLimit, "the repair", func() error { return errors.Join(read(t, s, 50), noAlarms(t, s)) })
		if strings.Contains(s.LogText(), "is not to be trusted") {
			t.Errorf("%s gave up its whole store", s.Name)
		}
	}
	equal(t, c)
}
