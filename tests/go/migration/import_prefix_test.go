package migration

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func TestImportOfOnePrefixWhileAnotherTenantWrites(t *testing.T) {
	t.Parallel()
	for name, binary := range map[string]string{"Quorate": Programs(t).Server, "etcd": Programs(t).Peer} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old := Single(t, binary, "--bcrypt-cost=4")
			addRoot(t, old)
			enableAuth(t, old)
			c, ctx := asRoot(t, old)
			must := func(_ any, err error) {
				t.Helper()
				Must(t, err)
			}
			leases := map[string]clientv3.LeaseID{}
			for _, tenant := range []string{"shop", "shop-neighbour"} {
				prefix := "/" + tenant + "/"
				must(c.RoleAdd(ctx, tenant))
				must(c.RoleGrantPermission(ctx, tenant, prefix, clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite)))
				must(c.UserAdd(ctx, tenant, "secret"))
				must(c.UserGrantRole(ctx, tenant, tenant))
				lease, err := c.Grant(ctx, 600)
				Must(t, err)
				leases[tenant] = lease.ID
				must(c.Put(ctx, prefix+"leased", tenant, clientv3.WithLease(lease.ID)))
			}

			moved := NewServer(t, Programs(t).Server, "moved")
			flags := append(RestoreFlags(moved), "--user", "root:secret")
			startImport(t, old.ClientURL, append(flags, "--prefix=")...).ends(128, "--prefix is empty")
			startImport(t, old.ClientURL, append(flags, "--prefix=/sho")...).ends(1, "no key begins with")

			writing, stop := context.WithCancel(ctx)
			var writer sync.WaitGroup
			defer writer.Wait()
			defer stop()
			writer.Go(func() {
				for writing.Err() == nil {
					c.Put(writing, "/shop-neighbour/busy", "")
				}
			})
			i := startImport(t, old.ClientURL, append(flags, "--prefix=/shop")...).following()
			must(c.Put(ctx, "/shop/late", "1"))
			i.cutOver()

			// The tenant's clients may still read at the source, and see the revisions that its neighbor makes.
			must(c.Put(ctx, "/shop-neighbour/after", ""))
			before, err := c.Get(ctx, "/shop/", clientv3.WithPrefix())
			Must(t, err)
			stop()

			Must(t, filepath.WalkDir(moved.DataDir, func(path string, entry fs.DirEntry, err error) error {
				if content, _ := os.ReadFile(path); bytes.Contains(content, []byte("neighbour")) {
					t.Errorf("%s has something of the other tenant", path)
				}
				return err
			}))
			c, ctx = asRoot(t, Begun(moved))
			after, err := c.Get(ctx, "", clientv3.WithPrefix())
			Must(t, err)
			SameText(t, "the keys", fmt.Sprint(after.Kvs), fmt.Sprint(before.Kvs))
			if after.Header.Revision < before.Header.Revision {
				t.Errorf("the revision fell from %d to %d", before.Header.Revision, after.Header.Revision)
			}
			listed, err := c.Leases(ctx)
			Must(t, err)
			users, err := c.UserList(ctx)
			Must(t, err)
			SameText(t, "leases and users", fmt.Sprint(listed.Leases, users.Users), fmt.Sprintf("[{%d}] [root shop]", leases["shop"]))
			must(c.Authenticate(ctx, "shop", "secret"))

			watch := c.Watch(ctx, "/shop/", clientv3.WithPrefix(), clientv3.WithRev(before.Header.Revision+1))
			must(c.Put(ctx, "/shop/new", ""))
			if reply := <-watch; len(reply.Events) != 1 || string(reply.Events[0].Kv.Key) != "/shop/new" {
				t.Errorf("the watch does not resume: %+v", reply)
			}
		})
	}
}
