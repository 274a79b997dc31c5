package backup

import (
	"fmt"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A cluster moves from a running etcd: clients write until the end, and whoever watched there goes on at the new members where it was.
func TestMovingInWhileEtcdRuns(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, server := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(server), func(t *testing.T) {
			old := Single(t, server)
			live(t, old, true)
			c, ctx := client(t, old)
			lease, err := c.Grant(ctx, 4321)
			Must(t, err)
			write := func(number int) {
				t.Helper()
				key := fmt.Sprintf("/moving/%02d", number%30)
				_, err := c.Txn(ctx).Then(clientv3.OpPut(key, fmt.Sprint(number)),
					clientv3.OpPut("/moving/last", fmt.Sprint(number), clientv3.WithLease(lease.ID)), clientv3.OpDelete(fmt.Sprintf("/moving/%02d", (number+7)%30))).Commit()
				Must(t, err)
			}
			// Three machines follow at the same time, and begin at different moments.
			members, initial := newMembers(t)
			cluster := ClusterOf(t, members...)
			var importers []*importer
			number := 0
			for _, member := range members {
				importers = append(importers, startImport(t, old.ClientURL, memberFlags(member, initial)...).following())
				for range ByTier(20, 60) {
					write(number)
					number++
				}
			}
			want := account(t, old)
			last, err := c.Get(ctx, "/moving/last")
			Must(t, err)
			for _, i := range importers {
				i.cutOver()
				i.await(fmt.Sprintf("Cut over at revision %d:", last.Header.Revision))
			}
			cluster.StartAll()
			cluster.AwaitReady()
			cluster.Equal()
			same(t, "what moved", account(t, cluster.Members[0]), want)
			// A watcher of the old cluster goes on behind the revision that it saw last.
			moved, movedContext := client(t, cluster.Members[1])
			events := moved.Watch(movedContext, "/moving/last", clientv3.WithRev(last.Kvs[0].ModRevision))
			if event := (<-events).Events[0]; string(event.Kv.Value) != fmt.Sprint(number-1) {
				t.Errorf("%s", event.Kv)
			}
		})
	}
}
