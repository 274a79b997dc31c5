package migration

import (
	"encoding/binary"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// etcd's HashKV counts the empty record that its `--bump-revision` leaves.
func TestTheHashOfARaisedEtcdMoves(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	first := Single(t, programs.Peer)
	PutKey(t, first, "a", "1")
	old := Restored(t, programs.PeerUtility, programs.Peer, Save(t, t.TempDir(), "s.db", first), "--bump-revision", "1000", "--mark-compacted")
	check := func() {
		t.Helper()
		moved := NewServer(t, programs.Server, "moved")
		startImport(t, old.ClientURL, append(RestoreFlags(moved), "--now")...).ends(0, "Cut over")
		SameText(t, "the hashes after an import", hashOf(t, Begun(moved)), hashOf(t, old))
		again := Restored(t, programs.Utility, programs.Server, Save(t, t.TempDir(), "again.db", moved))
		SameText(t, "the hashes after a snapshot of the import", hashOf(t, again), hashOf(t, old))
	}
	check()

	PutKey(t, old, "b", "1")
	c, ctx := Connect(t, old)
	_, err := c.Compact(ctx, PutKey(t, old, "b", "2"), clientv3.WithCompactPhysical())
	Must(t, err)
	PutKey(t, old, "b", "3")
	check()
}

func TestARestoredSpaceAlarmEnds(t *testing.T) {
	t.Parallel()
	for _, binary := range []string{Programs(t).Peer, Programs(t).Server} {
		full := Single(t, binary, "--quota-backend-bytes=1000000")
		c, ctx := Connect(t, full)
		Eventually(t, ReadyLimit, "the alarm", func() error {
			c.Put(ctx, "k", strings.Repeat("v", 100_000))
			if list, err := c.AlarmList(ctx); err != nil || len(list.Alarms) == 0 {
				return Wanted("%v, %v", list, err)
			}
			return nil
		})
		// A member with an alarm is not ready.
		PutKey(t, Restored(t, Programs(t).Utility, Programs(t).Server, Save(t, t.TempDir(), "s.db", full)), "k", "small")
	}
}

// checkpointLease writes a remaining time into the data file of a stopped etcd, which does so itself only after five minutes.
func checkpointLease(t *testing.T, file string, id, remaining uint64) {
	db, err := bbolt.Open(file, 0o600, nil)
	Must(t, err)
	defer db.Close()
	Must(t, db.Update(func(tx *bbolt.Tx) error {
		leases, key := tx.Bucket([]byte("lease")), binary.BigEndian.AppendUint64(nil, id)
		lease := protowire.AppendTag(append([]byte{}, leases.Get(key)...), 3, protowire.VarintType)
		return leases.Put(key, protowire.AppendVarint(lease, remaining))
	}))
}

func TestALeaseKeepsItsCheckpointedTime(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	old := Single(t, programs.Peer)
	grant(t, old, 7, 5_000)
	grant(t, old, 8, 5_000)
	Stop(old)
	checkpointLease(t, filepath.Join(old.DataDir, "member", "snap", "db"), 7, 1_000)
	hasLeft := func(s *Server, id clientv3.LeaseID, about int64) {
		t.Helper()
		c, ctx := Connect(t, s)
		lease, err := c.TimeToLive(ctx, id)
		Must(t, err)
		if slack := int64(ToolLimit / time.Second); lease.GrantedTTL != 5_000 || lease.TTL < about-slack || lease.TTL > about+slack {
			t.Errorf("%s: the lease %d has %d of %d s left, not about %d", s.Name, id, lease.TTL, lease.GrantedTTL, about)
		}
	}

	imported := NewServer(t, programs.Server, "imported")
	Succeed(t, t.TempDir(), programs.Utility, append([]string{"import", old.DataDir}, RestoreFlags(imported)...)...)
	followed := NewServer(t, programs.Server, "followed")
	startImport(t, Begun(old).ClientURL, append(RestoreFlags(followed), "--now")...).ends(0, "Cut over")
	file := Save(t, t.TempDir(), "s.db", old)
	members, initial := newMembers(t)
	for _, s := range members {
		restoreMember(t, programs.Utility, file, s, initial)
		s.Start(initial, "new")
	}
	members[0].AwaitReady()
	for _, s := range []*Server{Begun(imported), Begun(followed), members[0]} {
		hasLeft(s, 7, 1_000)
		hasLeft(s, 8, 5_000)
	}

	// The folder still has the old time, and must not take a renewal back.
	c, ctx := Connect(t, imported)
	_, err := c.KeepAliveOnce(ctx, 7)
	Must(t, err)
	imported.Kill()
	hasLeft(Begun(imported), 7, 5_000)
}
