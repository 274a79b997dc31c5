package migration

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

const checkPassed = "All voters have the same data."

// checkSays runs `check migration`, and wants this exit code and text.
func checkSays(t *testing.T, endpoints string, code int, text string, flags ...string) {
	t.Helper()
	link := filepath.Join(t.TempDir(), "quorate")
	Must(t, os.Symlink(Programs(t).Control, link))
	got := RunTool(t, "", link, append([]string{"ctl", "--endpoints", endpoints, "check", "migration"}, flags...)...)
	if got.Code != code || !strings.Contains(got.Stdout, text) {
		t.Errorf("want code %d and %q, got %+v", code, text, got)
	}
}

// churn writes, compacts, and changes leases until the context ends. An error only means less traffic.
func churn(ctx context.Context, client *clientv3.Client) {
	for round := 0; ctx.Err() == nil; round++ {
		lease, err := client.Grant(ctx, 60)
		if err != nil {
			continue
		}
		client.Put(ctx, "leased", "value", clientv3.WithLease(lease.ID))
		client.Revoke(ctx, lease.ID)
		if round%20 == 0 {
			client.Compact(ctx, lease.Revision)
		}
	}
}

func TestCheckMigration(t *testing.T) {
	t.Parallel()
	onReleases(t, Releases(t)[:4:4], func(t *testing.T, etcd string) {
		c := StartCluster(t, etcd, 3)
		leader, follower := c.Leader(), c.Followers()[0]
		client, ctx := Connect(t, leader)
		_, err := client.Compact(ctx, PutKey(t, leader, "key", "value"))
		Must(t, err)
		checkSays(t, leader.ClientURL, 0, " and "+leader.Name+" with SIGKILL")

		busy, calm := context.WithCancel(ctx)
		go churn(busy, client)
		checkSays(t, follower.ClientURL, 0, checkPassed)
		calm()

		follower.Kill()
		checkSays(t, leader.ClientURL, 1, "Start "+follower.Name)
	})
}

// A request that etcd 3.4 does not know would make that member crash. etcd 3.5 and 3.6 describe the role root differently.
func TestTheCheckOfAMixedClusterWithLogins(t *testing.T) {
	t.Parallel()
	next := map[string]string{oldEtcd(t): Of35(t, "etcd"), Of35(t, "etcd"): Of36(t, "etcd")}
	onEach(t, Releases(t)[:2], func(t *testing.T, etcd string) { checkMixedCluster(t, etcd, next[etcd]) })
}

func checkMixedCluster(t *testing.T, etcd, next string) {
	c := StartCluster(t, etcd, 3, "--bcrypt-cost=4")
	newer, diverged := c.Followers()[0], c.Followers()[1]
	addRoot(t, newer)
	client, ctx := Connect(t, newer)
	_, err := client.UserAdd(ctx, "reader", "secret")
	Must(t, err)
	awaitClusterVersion(t, newer)
	c.Change(newer, syscall.SIGTERM, next)
	c.AwaitReady()
	enableAuth(t, diverged)

	checkSays(t, newer.ClientURL, 0, checkPassed, "--user=root:secret")
	checkSays(t, newer.ClientURL, 1, "Run this check with the role root", "--user=reader:secret")

	// Later releases fail their health check without the user root.
	if etcd == oldEtcd(t) {
		editDataFile(t, c, diverged, dropLast("authUsers"))
		checkSays(t, newer.ClientURL, 1, "Replace "+diverged.Name+". It refuses a user", "--user=root:secret")
	}
}

func TestTheCheckOfAnOddCluster(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Of36(t, "etcd"), 3)
	leader, odd := c.Leader(), c.Followers()[0]
	for number := range 40 {
		PutKey(t, leader, fmt.Sprint("key", number), "right")
	}
	state(t, odd)

	// The member has another compaction, lists a zombie, and advertises the leader's URL.
	odd.AddFlags("--advertise-client-urls", leader.ClientURL)
	editDataFile(t, c, odd, func(tx *bbolt.Tx) error {
		revision := append(binary.BigEndian.AppendUint64(nil, 5), "_\x00\x00\x00\x00\x00\x00\x00\x00"...)
		Must(t, tx.Bucket([]byte("meta")).Put([]byte("finishedCompactRev"), revision))
		return tx.Bucket([]byte("members")).Put([]byte("1"), fmt.Appendf(nil, `{"id":1,"peerURLs":["http://%s"],"name":"old"}`, Address(t)))
	})
	checkSays(t, leader.ClientURL, 1, "Add an address of "+odd.Name+" to --endpoints")
	checkSays(t, odd.ClientURL, 0, "old: zombie 1 ")

	editDataFile(t, c, odd, changeLastValue)
	checkSays(t, odd.ClientURL, 1, "Replace "+odd.Name+". Its keys differ")
}

func TestTheCheckReadsTheFlagsOfEachMember(t *testing.T) {
	t.Parallel()
	forced := Single(t, Programs(t).Peer)
	Stop(forced)
	forced.AddFlags("--force-new-cluster")
	client, ctx := Connect(t, Begun(forced))
	added := NewServer(t, Programs(t).Peer, "added")
	_, err := client.MemberAdd(ctx, []string{added.PeerURL})
	Must(t, err)
	added.Start("m0="+forced.PeerURL+",added="+added.PeerURL, "existing")
	added.AwaitReady()

	checkSays(t, added.ClientURL, 1, "Do this first:\n- Remove --force-new-cluster from m0")
}

func TestTheCheckSaysThatItSkipsANameThatIsNoText(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, Of35(t, "etcd"), 2, quickElections...)
	for _, s := range c.Members {
		editDataFile(t, c, s, func(tx *bbolt.Tx) error {
			return tx.Bucket([]byte("authUsers")).Put([]byte("\xff"), []byte("\x0a\x01\xff"))
		})
	}
	checkSays(t, c.Members[0].ClientURL, 0, "a name is not UTF-8")
}
