package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// oldEtcd is etcd 3.4.
func oldEtcd(t *testing.T) string {
	path := os.Getenv("OLD_ETCD")
	if path == "" {
		t.Fatal("OLD_ETCD names no program: give etcd 3.4 of Debian's package etcd-server")
	}
	return path
}

// onEachRelease runs a test with each release of etcd, side by side.
func onEachRelease(t *testing.T, test func(t *testing.T, binary string)) {
	onEach(t, Releases(t), test)
}

// onReleases is onEachRelease for a test whose subject differs little between the releases: CI runs it with just these.
func onReleases(t *testing.T, inCI []string, test func(t *testing.T, binary string)) {
	onEach(t, ByTier(inCI, Releases(t)), test)
}

func onEach(t *testing.T, binaries []string, test func(t *testing.T, binary string)) {
	for _, binary := range binaries {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			test(t, binary)
		})
	}
}

func TestImportOfEachRelease(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, binary string) {
		old := Single(t, binary)
		empty := NewServer(t, Programs(t).Server, "empty")
		startImport(t, old.ClientURL, append(restoreFlags(empty), "--now")...).ends(0, "Cut over at revision 1:")

		live(t, old, true)
		moved := NewServer(t, Programs(t).Server, "moved")
		i := startImport(t, old.ClientURL, restoreFlags(moved)...).following()
		c, ctx := client(t, old)
		_, err := c.Revoke(ctx, 7)
		Must(t, err)
		grant(t, old, 7, 77)
		revision := put(t, old, "/after", "x")
		_, err = c.Compact(ctx, revision-2, clientv3.WithCompactPhysical())
		Must(t, err)
		i.cutOver()

		same(t, "the hashes", hashOf(t, begun(moved)), hashOf(t, old))
		c, ctx = client(t, moved)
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
		flags := append(restoreFlags(moved), "--user", "root:secret")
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
		c, ctx := asRoot(t, begun(moved))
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
		put(t, old, "large", strings.Repeat("v", 1<<20))
		addRoot(t, old)
		enableAuth(t, old)
		moved := NewServer(t, Programs(t).Server, "moved")
		i := startImport(t, grpcRelay(t, old, 2, 1<<19), append(restoreFlags(moved), "--user", "root:secret")...)
		i.await("waiting for etcd to send a snapshot").following()

		old.Kill()
		i.await("waiting for etcd to send its")
		c, ctx := asRoot(t, begun(old))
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
	i := startImport(t, hung.ClientURL+","+others[0].ClientURL, restoreFlags(moved)...).following()

	hung.Pause()
	ClusterOf(t, others...).Leader()
	put(t, others[0], "after", "x")
	i.cutOver()
	same(t, "the hashes", hashOf(t, begun(moved)), hashOf(t, others[0]))
}

// The user of the service may write only in the data folder.
func TestImportBeginsAgainInItsOwnFolder(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Peer)
	put(t, old, "a", "1")
	for signal, code := range map[syscall.Signal]int{syscall.SIGINT: 5, syscall.SIGKILL: -1} {
		moved := NewServer(t, Programs(t).Server, "moved")
		wal := filepath.Join(folder(t), "wal")
		moved.AddFlags("--wal-dir", wal)
		flags := append(restoreFlags(moved), "--wal-dir", wal)
		Must(t, os.Mkdir(moved.DataDir, 0o700))
		before, err := os.Stat(filepath.Dir(moved.DataDir))
		Must(t, err)

		first := startImport(t, old.ClientURL, flags...).following()
		startImport(t, old.ClientURL, flags...).ends(1, "another process uses")
		Must(t, first.command.Process.Signal(signal))
		first.ends(code, "")
		startImport(t, old.ClientURL, flags...).following().cutOver()
		startImport(t, old.ClientURL, flags...).ends(1, "not empty")

		same(t, "the hashes", hashOf(t, begun(moved)), hashOf(t, old))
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
	put(t, old, "a", "1")
	moved := NewServer(t, Programs(t).Server, "moved")
	i := startImport(t, old.ClientURL, restoreFlags(moved)...).following()
	stop(old)
	earlier := filepath.Join(folder(t), "earlier")
	Must(t, os.CopyFS(earlier, os.DirFS(old.DataDir)))
	put(t, begun(old), "a", "mistake")
	i.await("revision 3")

	Must(t, i.command.Process.Signal(syscall.SIGSTOP))
	old.Kill()
	old.DataDir = earlier
	put(t, begun(old), "b", "2")
	put(t, old, "b", "3")
	Must(t, i.command.Process.Signal(syscall.SIGCONT))
	i.ends(1, "other changes at revision 3")
}

// etcd logs a put without a user, and then refuses it. Its data file is put back, as if etcd was killed before it wrote the file.
func TestImportNamesEntriesThatItRefuses(t *testing.T) {
	t.Parallel()
	old := Single(t, oldEtcd(t), "--bcrypt-cost=4")
	addRoot(t, old)
	enableAuth(t, old)
	stop(old)
	file, earlier := filepath.Join(old.DataDir, "member", "snap", "db"), filepath.Join(folder(t), "db")
	copyFile(t, file, earlier)
	if _, err := Client(t, begun(old)).Put(t.Context(), "key", "refused"); err == nil {
		t.Fatal("etcd takes a put without a user")
	}
	old.Kill()
	copyFile(t, earlier, file)

	link := filepath.Join(folder(t), "quorate")
	Must(t, os.Symlink(Programs(t).Control, link))
	if said := succeed(t, folder(t), link, "utl", "import", old.DataDir, "--data-dir", "new"); !strings.Contains(said, "Left out: 1 entries") {
		t.Error(said)
	}
}
