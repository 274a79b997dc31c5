package migration

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

const importedMessage = "imported the data directory of etcd"

var (
	// quickElection shortens the many starts of etcd in these tests.
	quickElection = []string{"--heartbeat-interval=10", "--election-timeout=100"}
	// rareCommits leaves nearly all writes of a killed etcd in its log only.
	rareCommits = []string{"--backend-batch-interval=1h", "--backend-batch-limit=1000000"}
)

// etcdAlone starts a cluster of one member of a real etcd.
func etcdAlone(t *testing.T, binary string, flags ...string) *Server {
	t.Helper()
	return Single(t, binary, slices.Concat(quickElection, flags)...)
}

// become starts another program with the command line of a stopped member.
func become(s *Server, binary string) *Server {
	s.CloseConn()
	s.Install(binary)
	return Begun(s)
}

// serves starts a program with the command line of a stopped member, and waits until it serves or ends.
func serves(t *testing.T, s *Server, binary string) bool {
	t.Helper()
	s.CloseConn()
	s.Install(binary)
	s.Start("", "new")
	Eventually(t, ReadyLimit, "the start or the end of "+binary, func() error {
		if s.Ended() {
			return nil
		}
		return s.Healthy()
	})
	return !s.Ended()
}

// ids are the cluster's id, the member's id, and the list of members.
func ids(t *testing.T, s *Server) string {
	t.Helper()
	c, ctx := Connect(t, s)
	list, err := c.MemberList(ctx)
	Must(t, err)
	text := fmt.Sprintf("cluster %x, member %x of", list.Header.ClusterId, list.Header.MemberId)
	for _, member := range list.Members {
		text += fmt.Sprintf(" %x %s %v", member.ID, member.Name, member.PeerURLs)
	}
	return text
}

// state is what every release of etcd tells about its data: the hash of the history, the keys and the leases.
func state(t *testing.T, s *Server) string {
	t.Helper()
	c, ctx := Connect(t, s)
	keys, err := c.Get(ctx, "", clientv3.WithPrefix())
	Must(t, err)
	leases, err := c.Leases(ctx)
	Must(t, err)
	granted := map[clientv3.LeaseID]string{}
	for _, lease := range leases.Leases {
		left, err := c.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
		Must(t, err)
		granted[lease.ID] = fmt.Sprintf("%d s for %q", left.GrantedTTL, left.Keys)
	}
	return fmt.Sprint(hashOf(t, s), granted, keys.Kvs)
}

func term(t *testing.T, s *Server) uint64 {
	t.Helper()
	c, ctx := Connect(t, s)
	reply, err := c.Get(ctx, "key")
	Must(t, err)
	return reply.Header.RaftTerm
}

// files lists everything below a folder, with a hash of each file.
func files(t *testing.T, root string) string {
	t.Helper()
	var list strings.Builder
	Must(t, fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			fmt.Fprintln(&list, path)
			return err
		}
		content, err := os.ReadFile(filepath.Join(root, path))
		fmt.Fprintf(&list, "%s %.6x\n", path, sha256.Sum256(content))
		return err
	}))
	return list.String()
}

// kept finds the one folder in which an import has kept etcd's files.
func kept(t *testing.T, root string) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(root, "etcd-*"))
	Must(t, err)
	if len(found) != 1 || filepath.Base(found[0]) == "etcd-import" {
		t.Fatalf("%s has %v, not one folder with etcd's files", root, found)
	}
	return found[0]
}

func dataFile(s *Server) string { return filepath.Join(s.DataDir, "member", "snap", "db") }

func TestAStartOnEtcdsFolder(t *testing.T) {
	t.Parallel()
	onEachRelease(t, func(t *testing.T, binary string) {
		for ending, flags := range map[syscall.Signal][]string{syscall.SIGTERM: {"--snapshot-count=50"}, syscall.SIGKILL: rareCommits} {
			t.Run(ending.String(), func(t *testing.T) {
				t.Parallel()
				s := etcdAlone(t, binary, append(flags, "--bcrypt-cost=4")...)
				// Each start raises the term, beyond the one that a new cluster has.
				for range 2 {
					Stop(s)
					Begun(s)
				}
				Fill(t, s, true)
				wantIDs, want, lastTerm := ids(t, s), state(t, s), term(t, s)
				addRoot(t, s)
				enableAuth(t, s)
				s.Signal(ending)
				s.AwaitExit(ReadyLimit)

				become(s, Programs(t).Server).AwaitLog(importedMessage)
				c, ctx := Connect(t, s)
				if _, err := c.Get(ctx, "/last"); !errors.Is(err, rpctypes.ErrUserEmpty) {
					t.Errorf("a read without a user: %v", err)
				}
				root, ctx := asRoot(t, s)
				_, err := root.AuthDisable(ctx)
				Must(t, err)
				SameText(t, "the ids", ids(t, s), wantIDs)
				SameText(t, "the data", state(t, s), want)
				if got := term(t, s); got < lastTerm {
					t.Errorf("the term fell from %d to %d", lastTerm, got)
				}

				PutKey(t, s, "/after", "the move")
				want = state(t, s)
				s.Kill()
				if serves(t, s, binary) {
					t.Fatal("etcd serves the folder after the move")
				}
				SameText(t, "the data after a restart", state(t, become(s, Programs(t).Server)), want)
				kept(t, s.DataDir)
			})
		}
	})
}

func TestAFolderWithTheDataOfBothIsRefused(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	Stop(s)
	Stop(become(s, Programs(t).Server))
	Succeed(t, "", "cp", "-a", filepath.Join(kept(t, s.DataDir), "member"), s.DataDir)
	if serves(t, s, Programs(t).Server) || !s.Logs("both Quorate and etcd") {
		t.Error("the member does not refuse the folder")
	}
}

func TestALogOnAnotherDiskMustBeNamed(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	PutKey(t, s, "key", "value")
	want := state(t, s)
	Stop(s)
	disk := t.TempDir()
	Must(t, syscall.Mount("none", disk, "tmpfs", 0, ""))
	t.Cleanup(func() { syscall.Unmount(disk, syscall.MNT_DETACH) })
	link := filepath.Join(s.DataDir, "member", "wal")
	Succeed(t, "", "sh", "-c", `cp "$0"/*.wal "$1" && rm -r "$0" && ln -s "$1" "$0"`, link, disk)

	if serves(t, s, Programs(t).Server) || !s.Logs("add --wal-dir="+link) {
		t.Fatal("the member does not ask for the flag")
	}
	s.AddFlags("--wal-dir", link)
	for range 2 {
		SameText(t, "the data", state(t, become(s, Programs(t).Server)), want)
		Stop(s)
		goBack(t, s, link)
		PutKey(t, become(s, Programs(t).Peer), "key", "etcd has its log again")
		want = state(t, s)
		Stop(s)
	}
}

func TestAnAdditionThatEtcdRefusedIsNoMember(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Releases(t)[0])
	c, ctx := Connect(t, s)
	if _, err := c.MemberAddAsLearner(ctx, []string{s.PeerURL}); err == nil {
		t.Fatal("etcd has added a second member at its own URL")
	}
	PutKey(t, s, "key", "value")
	want := state(t, s)
	Stop(s)
	SameText(t, "the data", state(t, become(s, Programs(t).Server)), want)
}

func TestAStartOnTheFoldersOfOlderEtcds(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"etcd-3.5.36", "etcd-3.6.17"} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			s := NewServer(t, Programs(t).Server, "default")
			Succeed(t, "", "tar", "-xzf", "testdata/"+release+".tar.gz", "-C", filepath.Dir(s.DataDir))
			var told []struct{ HashKV clientv3.HashKVResponse }
			recorded, err := os.ReadFile("testdata/" + release + ".json")
			Must(t, err)
			Must(t, json.Unmarshal(recorded, &told))

			c, ctx := Connect(t, Begun(s))
			got, err := c.HashKV(ctx, s.ClientURL, 0)
			Must(t, err)
			summary := func(r *clientv3.HashKVResponse) string {
				return fmt.Sprint(r.Header.ClusterId, r.Header.MemberId, r.Header.Revision, r.CompactRevision, r.Hash)
			}
			SameText(t, "ids, revisions and hash", summary(got), summary(&told[0].HashKV))
		})
	}
}

// Talos restores with etcd's library, and then starts the server without any of the --initial flags.
func TestAStartOnWhatEtcdRestored(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	source := etcdAlone(t, programs.Peer)
	Fill(t, source, true)
	file := Save(t, t.TempDir(), "backup.db", source)
	for name, flags := range map[string][]string{"plain": nil, "raised": {"--bump-revision=1000000", "--mark-compacted"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := Restored(t, programs.PeerUtility, programs.Peer, file, flags...)
			wantIDs, want := ids(t, s), state(t, s)
			Stop(s)
			Must(t, os.RemoveAll(s.DataDir))

			Succeed(t, "", programs.PeerUtility, slices.Concat([]string{"snapshot", "restore", file}, RestoreFlags(s), flags)...)
			Beside(t, programs.Server, "--name", s.Name, "--data-dir", s.DataDir, "--listen-peer-urls", s.PeerURL,
				"--listen-client-urls", s.ClientURL, "--advertise-client-urls", s.ClientURL)
			Eventually(t, ReadyLimit, "the start", s.Healthy)
			SameText(t, "the ids", ids(t, s), wantIDs)
			SameText(t, "the data", state(t, s), want)
		})
	}
}

func TestAStartWaitsForEtcdsEnd(t *testing.T) {
	t.Parallel()
	etcd := etcdAlone(t, Programs(t).Peer)
	ours := NewServer(t, Programs(t).Server, etcd.Name)
	ours.DataDir = etcd.DataDir
	ours.Start("", "new")
	if !ours.Logs("waiting until it exits") {
		t.Fatal("the member does not say that it waits")
	}

	// etcd lets go of its data file for a moment when it defragments. Here a copy without the lock stays in its place.
	CopyFile(t, dataFile(etcd), dataFile(etcd)+".copy")
	Must(t, os.Link(dataFile(etcd), dataFile(etcd)+".own"))
	Must(t, os.Rename(dataFile(etcd)+".copy", dataFile(etcd)))
	second := NewServer(t, Programs(t).Server, etcd.Name)
	second.DataDir = etcd.DataDir
	second.Start("", "new")
	if !second.Logs("waiting until it exits") {
		t.Fatal("the member takes the folder of an etcd that runs")
	}
	second.Kill()
	Must(t, os.Rename(dataFile(etcd)+".own", dataFile(etcd)))

	PutKey(t, etcd, "key", "written while the new member waits")
	want := state(t, etcd)
	Stop(etcd)
	ours.AwaitReady()
	SameText(t, "the data", state(t, ours), want)
}

// withOlderDataFile runs a change, kills etcd, and puts back the data file from before. The change is then only in the log.
func withOlderDataFile(t *testing.T, s *Server, change func()) {
	t.Helper()
	older := filepath.Join(t.TempDir(), "db")
	Stop(s)
	CopyFile(t, dataFile(s), older)
	Begun(s)
	change()
	s.Kill()
	CopyFile(t, older, dataFile(s))
}

// addLearner adds a member that never starts.
func addLearner(t *testing.T, s *Server) uint64 {
	t.Helper()
	c, ctx := Connect(t, s)
	added, err := c.MemberAddAsLearner(ctx, []string{"http://" + Address(t)})
	Must(t, err)
	return added.Member.ID
}

func TestAMemberOfALargerClusterCanBeForcedToGoOnAlone(t *testing.T) {
	t.Parallel()
	etcd := Programs(t).Peer
	for name, prepare := range map[string]func(t *testing.T) *Server{
		"three voters": func(t *testing.T) *Server {
			cluster := StartCluster(t, etcd, 3)
			s := cluster.Members[1]
			PutKey(t, s, "key", "value")
			for _, member := range cluster.Members {
				member.Kill()
			}
			return s
		},
		"a voter in the log only": func(t *testing.T) *Server {
			s := etcdAlone(t, etcd, "--strict-reconfig-check=false")
			PutKey(t, s, "key", "value")
			withOlderDataFile(t, s, func() {
				c, ctx := Connect(t, s)
				_, err := c.MemberAdd(ctx, []string{"http://" + Address(t)})
				Must(t, err)
			})
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := prepare(t)
			before := files(t, s.DataDir)
			s.Install(Programs(t).Server)
			s.Start("", "new")
			Eventually(t, ReadyLimit, "the wait or the refusal", func() error {
				if log := s.LogText(); !strings.Contains(log, "change the next member") && !strings.Contains(log, "membership change") {
					return Wanted("neither is logged")
				}
				return nil
			})
			s.Kill()
			SameText(t, "the files", files(t, s.DataDir), before)

			s.AddFlags("--force-new-cluster")
			c, ctx := Connect(t, become(s, Programs(t).Server))
			list, err := c.MemberList(ctx)
			Must(t, err)
			if len(list.Members) != 1 || list.Members[0].Name != s.Name {
				t.Errorf("the forced cluster has the members %v", list.Members)
			}
			if revision := PutKey(t, s, "key", "again"); revision != 3 {
				t.Errorf("the second write has the revision %d", revision)
			}
		})
	}
}

func TestAStartOnAClusterThatHasShrunkToOne(t *testing.T) {
	t.Parallel()
	onReleases(t, []string{oldEtcd(t), Programs(t).Peer}, func(t *testing.T, binary string) {
		cluster := StartCluster(t, binary, 2, "--strict-reconfig-check=false", "--heartbeat-interval=50", "--election-timeout=500")
		s := cluster.Leader()
		other, err := cluster.Followers()[0].Status()
		Must(t, err)
		remove := func(id uint64) {
			c, ctx := Connect(t, s)
			_, err := c.MemberRemove(ctx, id)
			Must(t, err)
		}
		remove(other.Header.MemberId)
		PutKey(t, s, "key", "value")
		wantIDs, want := ids(t, s), state(t, s)
		learner := addLearner(t, s)
		withOlderDataFile(t, s, func() { remove(learner) })

		become(s, Programs(t).Server)
		SameText(t, "the ids", ids(t, s), wantIDs)
		SameText(t, "the data", state(t, s), want)
	})
}

// This is what `kubeadm join` does for a further control plane node.
func TestAClusterGrowsAfterAStartOnEtcdsFolder(t *testing.T) {
	t.Parallel()
	first := Single(t, Programs(t).Peer)
	PutKey(t, first, "key", "value")
	Stop(first)
	c, ctx := Connect(t, become(first, Programs(t).Server))

	second := NewServer(t, Programs(t).Server, "m1")
	added, err := c.MemberAddAsLearner(ctx, []string{second.PeerURL})
	Must(t, err)
	second.Start(first.Name+"="+first.PeerURL+","+second.Name+"="+second.PeerURL, "existing")
	Eventually(t, ReadyLimit, "the promotion", func() error {
		_, err := c.MemberPromote(ctx, added.Member.ID)
		return err
	})
	second.AwaitReady()
	PutKey(t, second, "key", "again")
	ClusterOf(t, first, second).Equal()
}

// The disk grows until the member starts. Each refusal must come before any change, so a check that asks for too little fails here.
func TestAStartOnEtcdsFolderNeedsFreeSpace(t *testing.T) {
	t.Parallel()
	s := etcdAlone(t, Programs(t).Peer)
	for number := range 4 {
		noise := make([]byte, 1<<20)
		rand.Read(noise)
		PutKey(t, s, fmt.Sprint("key/", number), string(noise))
	}
	want := hashOf(t, s)
	Stop(s)

	// A process holds the small disk in a mount namespace of its own.
	disk := t.TempDir()
	said := Beside(t, "unshare", "--map-root-user", "--mount", "sh", "-ec",
		`mount -t tmpfs none "$1"; cp -a --sparse=always "$0" "$1/data"; echo $$ $(du -sm "$1"); exec sleep infinity`, s.DataDir, disk)
	var holder, used int
	Eventually(t, ReadyLimit, "the small disk", func() error {
		_, err := fmt.Sscan(said.Text(), &holder, &used)
		return err
	})
	s.Wrapper = []string{"nsenter", "--user", "--preserve-credentials", "--mount", "--target", fmt.Sprint(holder)}
	s.DataDir = filepath.Join(disk, "data")
	fromOutside := fmt.Sprintf("/proc/%d/root%s", holder, s.DataDir)
	before := files(t, fromOutside)

	free := 1
	for ; ; free += 2 + free/2 {
		Succeed(t, "", "nsenter", slices.Concat(s.Wrapper[1:], []string{"mount", "-o", fmt.Sprintf("remount,size=%dm", used+free), disk})...)
		logged := len(s.LogText())
		if serves(t, s, Programs(t).Server) {
			break
		}
		if said := s.LogText()[logged:]; !strings.Contains(said, " free") || free > 500 {
			t.Fatalf("with %d MiB free: %s", free, said)
		}
		SameText(t, "the files", files(t, fromOutside), before)
	}
	if free == 1 {
		t.Error("the disk was never too small")
	}
	SameText(t, "the hashes", hashOf(t, s), want)
	PutKey(t, s, "/after", "the move")
}

func TestALogWithoutItsDataFileIsLeftToEtcd(t *testing.T) {
	t.Parallel()
	etcd := Of35(t, "etcd")
	s := etcdAlone(t, etcd)
	PutKey(t, s, "key", "value")
	want := state(t, s)
	Stop(s)
	Must(t, os.Remove(dataFile(s)))

	if serves(t, s, Programs(t).Server) || !s.Logs("start etcd, which rebuilds the file") {
		t.Fatal("the member does not name the remedy")
	}
	Stop(become(s, etcd))
	SameText(t, "the data", state(t, become(s, Programs(t).Server)), want)
}
