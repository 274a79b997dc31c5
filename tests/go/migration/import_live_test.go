package migration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestImportOfEachRelease(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, binary string) {
		old := Single(t, binary)
		empty := NewServer(t, Programs(t).Server, "empty")
		startImport(t, old.ClientURL, append(RestoreFlags(empty), "--now")...).ends(0, "Cut over at revision 1:")

		Fill(t, old, true)
		moved := NewServer(t, Programs(t).Server, "moved")
		i := startImport(t, old.ClientURL, RestoreFlags(moved)...).following()
		c, ctx := Connect(t, old)
		_, err := c.Revoke(ctx, 7)
		Must(t, err)
		grant(t, old, 7, 77)
		revision := PutKey(t, old, "/after", "x")
		_, err = c.Compact(ctx, revision-2, clientv3.WithCompactPhysical())
		Must(t, err)
		i.cutOver()

		SameText(t, "the hashes", hashOf(t, Begun(moved)), hashOf(t, old))
		c, ctx = Connect(t, moved)
		for id, want := range map[clientv3.LeaseID]int64{7: 77, 1 << 40: 9_000} {
			lease, err := c.TimeToLive(ctx, id)
			Must(t, err)
			if lease.GrantedTTL != want {
				t.Errorf("the lease %d was granted %d s, not %d", id, lease.GrantedTTL, want)
			}
		}
	})
}

// Each change ends the importer without a cut-over, and the same command then works.
func TestImportNoticesChangedUsersAtOnce(t *testing.T) {
	t.Parallel()
	check := func(t *testing.T, old *Server, endpoint string) {
		moved := NewServer(t, Programs(t).Server, "moved")
		flags := append(RestoreFlags(moved), "--user", "root:secret")
		addRoot(t, old)
		for _, change := range []func() error{
			func() error { enableAuth(t, old); return nil },
			func() error { c, ctx := asRoot(t, old); _, err := c.UserAdd(ctx, "someone", "old"); return err },
			func() error {
				c, ctx := asRoot(t, old)
				_, err := c.UserChangePassword(ctx, "someone", "new")
				return err
			},
		} {
			i := startImport(t, endpoint, flags...).following()
			Must(t, change())
			i.ends(1, "users or roles were changed")
		}

		startImport(t, endpoint, flags...).following().cutOver()
		c, ctx := asRoot(t, Begun(moved))
		_, err := c.Authenticate(ctx, "someone", "new")
		Must(t, err)
	}
	onReleases(t, []string{oldEtcd(t), Programs(t).Peer}, func(t *testing.T, binary string) {
		old := Single(t, binary, "--bcrypt-cost=4")
		check(t, old, old.ClientURL)
	})
	t.Run("3.4 without metrics", func(t *testing.T) {
		t.Parallel()
		old := Single(t, oldEtcd(t), "--bcrypt-cost=4")
		check(t, old, grpcRelay(t, old, 0, 0))
	})
}

// The snapshot breaks twice, then etcd goes away, and comes back without the importer's token.
func TestImportOutlastsOutages(t *testing.T) {
	t.Parallel()
	onReleases(t, []string{Programs(t).Peer}, func(t *testing.T, binary string) {
		old := Single(t, binary, "--bcrypt-cost=4")
		PutKey(t, old, "large", strings.Repeat("v", 1<<20))
		addRoot(t, old)
		enableAuth(t, old)
		moved := NewServer(t, Programs(t).Server, "moved")
		i := startImport(t, grpcRelay(t, old, 2, 1<<19), append(RestoreFlags(moved), "--user", "root:secret")...)
		i.await("waiting for etcd to send a snapshot").following()

		old.Kill()
		i.await("waiting for etcd to send its")
		c, ctx := asRoot(t, Begun(old))
		last, err := c.Put(ctx, "after", "x")
		Must(t, err)
		i.cutOver()
		i.await(fmt.Sprintf("Cut over at revision %d:", last.Header.Revision))
	})
}

func TestImportLeavesAHungMember(t *testing.T) {
	t.Parallel()
	old := StartCluster(t, Programs(t).Peer, 3)
	hung, others := old.Leader(), old.Followers()
	moved := NewServer(t, Programs(t).Server, "moved")
	i := startImport(t, hung.ClientURL+","+others[0].ClientURL, RestoreFlags(moved)...).following()

	hung.Pause()
	ClusterOf(t, others...).Leader()
	PutKey(t, others[0], "after", "x")
	i.cutOver()
	SameText(t, "the hashes", hashOf(t, Begun(moved)), hashOf(t, others[0]))
}

// The user of the service may write only in the data folder.
func TestImportBeginsAgainInItsOwnFolder(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Peer)
	PutKey(t, old, "a", "1")
	for signal, code := range map[syscall.Signal]int{syscall.SIGINT: 5, syscall.SIGKILL: -1} {
		moved := NewServer(t, Programs(t).Server, "moved")
		wal := filepath.Join(t.TempDir(), "wal")
		moved.AddFlags("--wal-dir", wal)
		flags := append(RestoreFlags(moved), "--wal-dir", wal)
		Must(t, os.Mkdir(moved.DataDir, 0o700))
		before, err := os.Stat(filepath.Dir(moved.DataDir))
		Must(t, err)

		first := startImport(t, old.ClientURL, flags...).following()
		startImport(t, old.ClientURL, flags...).ends(1, "another process uses")
		Must(t, first.command.Process.Signal(signal))
		first.ends(code, "")
		startImport(t, old.ClientURL, flags...).following().cutOver()
		startImport(t, old.ClientURL, flags...).ends(1, "not empty")

		SameText(t, "the hashes", hashOf(t, Begun(moved)), hashOf(t, old))
		after, err := os.Stat(filepath.Dir(moved.DataDir))
		Must(t, err)
		if !after.ModTime().Equal(before.ModTime()) {
			t.Error("the importer wrote beside the data folder")
		}
	}
}

func TestImportNoticesAnotherHistoryUnderTheSameNumbers(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Peer)
	PutKey(t, old, "a", "1")
	moved := NewServer(t, Programs(t).Server, "moved")
	i := startImport(t, old.ClientURL, RestoreFlags(moved)...).following()
	Stop(old)
	earlier := filepath.Join(t.TempDir(), "earlier")
	Must(t, os.CopyFS(earlier, os.DirFS(old.DataDir)))
	PutKey(t, Begun(old), "a", "mistake")
	i.await("revision 3")

	Must(t, i.command.Process.Signal(syscall.SIGSTOP))
	old.Kill()
	old.DataDir = earlier
	PutKey(t, Begun(old), "b", "2")
	PutKey(t, old, "b", "3")
	Must(t, i.command.Process.Signal(syscall.SIGCONT))
	i.ends(1, "other changes at revision 3")
}

// etcd logs a put without a user, and then refuses it. Its data file is put back, as if etcd was killed before it wrote the file.
func TestImportLeavesOutAPutThatEtcdRefused(t *testing.T) {
	t.Parallel()
	old := Single(t, oldEtcd(t), "--bcrypt-cost=4")
	addRoot(t, old)
	enableAuth(t, old)
	Stop(old)
	file, earlier := filepath.Join(old.DataDir, "member", "snap", "db"), filepath.Join(t.TempDir(), "db")
	CopyFile(t, file, earlier)
	if _, err := Client(t, Begun(old)).Put(t.Context(), "key", "refused"); err == nil {
		t.Fatal("etcd takes a put without a user")
	}
	old.Kill()
	CopyFile(t, earlier, file)

	link := filepath.Join(t.TempDir(), "quorate")
	Must(t, os.Symlink(Programs(t).Control, link))
	if said := Succeed(t, t.TempDir(), link, "utl", "import", old.DataDir, "--data-dir", "new"); !strings.Contains(said, "0 leases, revision 1\n") {
		t.Error(said)
	}
}

// A cluster moves from a running etcd: clients write until the end, and whoever watched there goes on at the new members where it was.
func TestMovingInWhileEtcdRuns(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, server := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(server), func(t *testing.T) {
			old := Single(t, server)
			Fill(t, old, true)
			c, ctx := Connect(t, old)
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
			want := Account(t, old)
			last, err := c.Get(ctx, "/moving/last")
			Must(t, err)
			for _, i := range importers {
				i.cutOver()
				i.await(fmt.Sprintf("Cut over at revision %d:", last.Header.Revision))
			}
			cluster.StartAll()
			cluster.AwaitReady()
			cluster.Equal()
			SameText(t, "what moved", Account(t, cluster.Members[0]), want)
			// A watcher of the old cluster goes on behind the revision that it saw last.
			moved, movedContext := Connect(t, cluster.Members[1])
			events := moved.Watch(movedContext, "/moving/last", clientv3.WithRev(last.Kvs[0].ModRevision))
			if event := (<-events).Events[0]; string(event.Kv.Value) != fmt.Sprint(number-1) {
				t.Errorf("%s", event.Kv)
			}
		})
	}
}
