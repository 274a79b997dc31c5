package migration

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

func restoreMember(t *testing.T, tool, file string, s *Server, initial string) {
	t.Helper()
	Succeed(t, t.TempDir(), tool, append([]string{"snapshot", "restore", file}, memberFlags(s, initial)...)...)
}

func refusesOtherSeed(s *Server) { s.AwaitLog("refused a member that started from other data") }

// The third folder differs from the other two in one thing that leaves the revision as it is.
func TestMembersOfDifferentSeedsRefuseEachOther(t *testing.T) {
	t.Parallel()
	ways := map[string][]string{"lease": {"import", "restore"}, "compaction": {"restore"}, "role": {"import"}}
	for name, change := range map[string]func(*clientv3.Client, context.Context) error{
		"lease":      func(c *clientv3.Client, ctx context.Context) error { _, err := c.Grant(ctx, 500); return err },
		"compaction": func(c *clientv3.Client, ctx context.Context) error { _, err := c.Compact(ctx, 3); return err },
		"role":       func(c *clientv3.Client, ctx context.Context) error { _, err := c.RoleAdd(ctx, "r"); return err },
	} {
		for _, way := range ByTier(ways[name], []string{"import", "restore"}) {
			t.Run(name+" "+way, func(t *testing.T) {
				t.Parallel()
				old := Single(t, Programs(t).Server)
				PutKey(t, old, "k", "1")
				PutKey(t, old, "k", "2")
				members, initial := newMembers(t)
				fill := func(s *Server) {
					if way == "import" {
						startImport(t, old.ClientURL, append(memberFlags(s, initial), "--now")...).ends(0, "Its data fingerprint is")
					} else {
						restoreMember(t, Programs(t).Utility, Save(t, t.TempDir(), "s.db", old), s, initial)
					}
				}
				fill(members[0])
				fill(members[1])
				Must(t, change(Connect(t, old)))
				fill(members[2])

				for _, s := range members {
					s.Start(initial, "new")
				}
				members[0].AwaitReady()
				PutKey(t, members[0], "k", "3")
				refusesOtherSeed(members[0])
				refusesOtherSeed(members[2])
				if status, err := members[2].Status(); err == nil {
					t.Errorf("the third member serves: %v", status)
				}
			})
		}
	}
}

// Two clusters with the same keys and revisions, and other values.
func TestValuesAreInTheSeed(t *testing.T) {
	t.Parallel()
	members, initial := newMembers(t)
	for _, s := range members[:2] {
		old := Single(t, Programs(t).Server)
		PutKey(t, old, "k", s.Name)
		startImport(t, old.ClientURL, append(memberFlags(s, initial), "--now")...).ends(0, "Cut over at revision 2:")
		s.Start(initial, "new")
	}
	refusesOtherSeed(members[0])
}

// One importer has history that was compacted before the other began.
func TestImportsOfTheSameDataHaveOneSeed(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Peer)
	Fill(t, old, false)
	members, initial := newMembers(t)
	early := startImport(t, old.ClientURL, memberFlags(members[0], initial)...).following()
	c, ctx := Connect(t, old)
	_, err := c.Compact(ctx, 125, clientv3.WithCompactPhysical())
	Must(t, err)
	PutKey(t, old, "/key/02", "later")
	startImport(t, old.ClientURL, memberFlags(members[1], initial)...).following().cutOver()
	early.cutOver()

	for _, s := range members[:2] {
		s.Start(initial, "new")
	}
	for _, s := range members[:2] {
		s.AwaitReady()
		SameText(t, s.Name, Account(t, s), Account(t, old))
	}
}

// A member without data takes the seed with its first snapshot, and then refuses a member that it has taken before.
func TestAnEmptyMemberTakesTheSeed(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Server)
	members, initial := newMembers(t)
	for _, s := range members[:2] {
		PutKey(t, old, "k", s.Name)
		restoreMember(t, Programs(t).Utility, Save(t, t.TempDir(), "s.db", old), s, initial)
		s.Start(initial, "new")
	}
	refusesOtherSeed(members[0])

	empty := members[2]
	empty.Start(initial, "new")
	empty.AwaitReady()
	refusesOtherSeed(empty)
	c, ctx := Connect(t, empty)
	reply, err := c.Get(ctx, "k")
	Must(t, err)
	if len(reply.Kvs) != 1 {
		t.Errorf("the cluster began without the restored key: %v", reply)
	}
}

// Each release restores and runs a member, and one member changes the release in between.
func TestSeedsOfTheLastReleaseMix(t *testing.T) {
	t.Parallel()
	earlier := LastRelease(t)
	earlierTool := filepath.Join(t.TempDir(), "etcdutl")
	Must(t, os.Symlink(earlier, earlierTool))
	old := Single(t, Programs(t).Peer)
	Fill(t, old, true)
	file := Save(t, t.TempDir(), "s.db", old)
	members, initial := newMembers(t)
	for number, tool := range []string{earlierTool, Programs(t).Utility, Programs(t).Utility} {
		restoreMember(t, tool, file, members[number], initial)
	}
	members[1].Install(earlier)

	// Two members of this release would raise the feature level alone, so the first quorum must include the older one.
	for _, s := range members[:2] {
		s.Start(initial, "new")
	}
	members[1].AwaitReady()
	members[2].Start(initial, "new")
	for _, s := range members {
		s.AwaitReady()
		SameText(t, s.Name, Account(t, s), Account(t, old))
	}
}

// The member with the data comes too late. It must keep that data, and not pass for a member of the empty cluster.
func TestAnEmptyClusterRefusesAMemberWithData(t *testing.T) {
	t.Parallel()
	old := Single(t, Programs(t).Server)
	PutKey(t, old, "k", "imported")
	members, initial := newMembers(t)
	startImport(t, old.ClientURL, append(memberFlags(members[0], initial), "--now")...).ends(0, "Its data fingerprint is")
	for _, s := range members[1:] {
		s.Start(initial, "new")
	}
	members[1].AwaitReady()
	members[2].AwaitReady()
	PutKey(t, members[1], "k", "new")

	members[0].Start(initial, "new")
	refusesOtherSeed(members[0])
	refusesOtherSeed(members[1])
	if status, err := members[0].Status(); err == nil {
		t.Errorf("the member with the data serves: %v", status)
	}
}
