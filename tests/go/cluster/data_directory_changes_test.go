package cluster

// Someone removes or replaces files under a running member. The suite runbooks compares whole procedures with etcd.

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	. "quorate/tests/harness"
)

const displaced = "the data directory was changed while this member ran; it leaves the files as they are, and refuses writes"
const backInPlace = "the data directory is back in its place; this member goes on"

func wantDisplaced(t *testing.T, call string, err error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "data directory was removed") {
		t.Errorf("%s: %v", call, err)
	}
}

// churn makes a member open segments, rewrite them, write a checkpoint and delete files.
func churn(t *testing.T, client *clientv3.Client, s *Server) {
	t.Helper()
	var revision int64
	for number := range 3 {
		reply, err := client.Put(within(t), "churn", fmt.Sprint(number))
		Must(t, err)
		revision = reply.Header.Revision
	}
	_, err := client.Compact(within(t), revision, clientv3.WithCompactPhysical())
	Must(t, err)
	_, err = client.Defragment(within(t), s.ClientURL)
	Must(t, err)
}

// saveWithEtcdctl returns the output of etcd's own `etcdctl snapshot save`.
func saveWithEtcdctl(t *testing.T, s *Server) (string, error) {
	file := filepath.Join(t.TempDir(), "saved.db")
	said, err := exec.Command(Programs(t).PeerControl, "--endpoints", s.ClientURL, "snapshot", "save", file).CombinedOutput()
	return string(said), err
}

// nightlyJob runs quorate-backup.sh, and returns its output and the number of backups that it kept.
func nightlyJob(t *testing.T, s *Server) (string, int, error) {
	directory := t.TempDir()
	job := exec.Command("bash", "../../../deploy/backup/quorate-backup.sh", directory)
	job.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+s.ClientURL, "PATH="+filepath.Dir(Programs(t).Control)+":"+os.Getenv("PATH"))
	said, failure := job.CombinedOutput()
	kept, err := os.ReadDir(directory)
	Must(t, err)
	return string(said), len(kept), failure
}

func TestTheLastCopyOfRemovedDataCanBeSaved(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	putAll(t, s)
	users(t, s)
	Must(t, os.RemoveAll(s.DataDir))
	s.AwaitLog(displaced)

	root := as(t, "root", password, s)
	_, err := root.Compact(within(t), 2)
	wantDisplaced(t, "a compaction", err)
	_, err = root.Put(within(t), "late", "")
	wantDisplaced(t, "a put", err)
	_, err = root.Defragment(within(t), s.ClientURL)
	wantDisplaced(t, "a defragmentation", err)
	if code, text := Page(t, s.ClientURL+"/health"); code == 200 {
		t.Errorf("it is healthy: %s", text)
	}

	snapshot, err := root.Snapshot(within(t))
	Must(t, err)
	saved, err := io.ReadAll(snapshot)
	Must(t, err)
	if !bytes.Contains(saved, []byte(rotValue(7))) {
		t.Error("the snapshot lacks a value")
	}

	stopWithCode(t, s, 1)
	if _, err := os.Stat(s.DataDir); err == nil {
		t.Error("the data directory is back")
	}
}

func TestALeaderWithoutItsLogLeavesTheClusterToTheOthers(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	robbed, others := c.Leader(), c.Followers()
	Must(t, os.RemoveAll(filepath.Join(robbed.DataDir, "member", "wal")))
	robbed.AwaitLog(displaced)
	Eventually(t, ReadyLimit, "a write", func() error { return put(t, others[0], "", "kept") })

	// Its acknowledgement would count towards a quorum, but be on no disk.
	others[1].Kill()
	if put(t, others[0], "", "unsafe") == nil {
		t.Error("a write was acknowledged by one durable copy")
	}
	stopWithCode(t, robbed, 1)
}

func TestAPutThatNeedsANewSegmentDoesNotEndTheLastCopy(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	churn(t, Client(t, s), s)
	Must(t, os.RemoveAll(s.DataDir))
	wantDisplaced(t, "a put", put(t, s, "", "late"))

	if said, err := saveWithEtcdctl(t, s); err != nil || strings.Contains(said, "stale") {
		t.Errorf("the rescue: %v\n%s", err, said)
	}
}

func TestAMemberGoesOnAfterAGapInItsPath(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	for _, role := range []string{"single", "follower", "leader"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			size := 3
			if role == "single" {
				size = 1
			}
			c := StartCluster(t, Programs(t).Server, size)
			s := c.Leader()
			if role == "follower" {
				s = c.Followers()[0]
			}
			client := Client(t, s)
			if said, code := control(t, s, "backup", "start", t.TempDir()); code != 0 {
				t.Fatal(said)
			}
			churn(t, client, s)

			Must(t, os.Rename(s.DataDir, s.DataDir+".aside"))
			if err := putUntilRefused(t, s); size == 1 {
				wantDisplaced(t, "a put in the gap", err)
			} else {
				s.AwaitLog(withdrawn)
			}
			s.AwaitLog(displaced)
			Must(t, os.Rename(s.DataDir+".aside", s.DataDir))
			s.AwaitLog(backInPlace)

			Eventually(t, ReadyLimit, "a write", func() error { return put(t, s, "", "after") })
			churn(t, client, s)
			Eventually(t, ReadyLimit, "the backup", func() error {
				if said, _ := control(t, s, "backup", "status"); !strings.Contains(said, "Everything is uploaded") {
					return Wanted("a complete backup, not %s", said)
				}
				return nil
			})
			if leader := c.Leader(); leader != s {
				status, err := s.Status()
				Must(t, err)
				_, err = Client(t, leader).MoveLeader(within(t), status.Header.MemberId)
				Must(t, err)
			}

			s.Kill()
			c.Start(s)
			c.AwaitReady()
			if found, err := Client(t, s).Get(within(t), "after"); err != nil || found.Count != 1 {
				t.Errorf("after a restart: %v, %v", found, err)
			}
		})
	}
}

// putUntilRefused returns the first error of a series of puts. The other members are a quorum without a displaced one, so a put
// may succeed before that member has noticed.
func putUntilRefused(t *testing.T, s *Server) (err error) {
	Eventually(t, ReadyLimit, "a refusal", func() error {
		if err = put(t, s, "", "gap"); err == nil {
			return Wanted("an error")
		}
		return nil
	})
	return err
}

func TestAMemberNoticesAReplacementThatItMayNotRead(t *testing.T) {
	a, _, _ := backedUp(t)
	own := a.Members[0]
	own.Kill()
	if os.Geteuid() == 0 {
		own.Wrapper = []string{"setpriv", "--bounding-set=-dac_override,-dac_read_search"}
	}
	own.Start(a.first, "auto")
	own.CloseConn()
	own.AwaitReady()

	// The closed directory takes the place in one step, so that the member never finds the path missing.
	closed := own.DataDir + ".closed"
	Must(t, os.Mkdir(closed, 0))
	Must(t, unix.Renameat2(unix.AT_FDCWD, closed, unix.AT_FDCWD, own.DataDir, unix.RENAME_EXCHANGE))
	wantDisplaced(t, "a put", putUntilRefused(t, own))
}

func TestARecoveryDoesNotRestartTheLastCopy(t *testing.T) {
	a, _, _ := backedUp(t)
	own := a.Members[0]
	awaitBackup(t, own)
	id := a.timeline()
	Must(t, os.RemoveAll(filepath.Join(own.DataDir, "member")))
	wantDisplaced(t, "a put", putUntilRefused(t, own))

	said, err := a.tryRecover("--yes", "--from=backup", "--fence="+id)
	if err == nil || !strings.Contains(said, "save a snapshot from it") {
		t.Errorf("%v: %s", err, said)
	}
	if said, err := saveWithEtcdctl(t, own); err != nil {
		t.Errorf("%v: %s", err, said)
	}
}

// The follower stays with its clients, because the other member cannot serve them either.
func TestADisplacedFollowerGivesTheReason(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 2)
	s := c.Followers()[0]
	lease, err := Client(t, s).Grant(within(t), 600)
	Must(t, err)
	watch := func() (pb.Watch_WatchClient, error) {
		stream, err := pb.NewWatchClient(s.Conn()).Watch(within(t))
		Must(t, err)
		// Recv reports a refusal.
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("quiet")}}})
		_, err = stream.Recv()
		return stream, err
	}
	open, err := watch()
	Must(t, err)

	Must(t, os.RemoveAll(s.DataDir))
	_, err = open.Recv()
	wantDisplaced(t, "an open watch", err)
	_, err = watch()
	wantDisplaced(t, "a new watch", err)
	_, err = pb.NewKVClient(s.Conn()).Range(within(t), &pb.RangeRequest{Key: []byte("key")})
	wantDisplaced(t, "a read", err)
	_, err = pb.NewLeaseClient(s.Conn()).LeaseTimeToLive(within(t), &pb.LeaseTimeToLiveRequest{ID: int64(lease.ID)})
	wantDisplaced(t, "a lease's TTL", err)
	status, err := s.Status()
	Must(t, err)
	wantDisplaced(t, "the status", fmt.Errorf("%v", status.Errors))
	_, text := Page(t, s.ClientURL+"/health")
	wantDisplaced(t, "/health", fmt.Errorf("%s", text))
}

func TestTheSnapshotOfADisplacedFollowerIsNeverSilentlyStale(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	leader, followers := c.Leader(), c.Followers()
	s := followers[0]
	Must(t, os.RemoveAll(s.DataDir))
	s.AwaitLog(withdrawn)
	Must(t, put(t, leader, "", "written-later"))
	Must(t, os.RemoveAll(followers[1].DataDir))
	s.AwaitLog(acceptsAgain)

	snapshot, err := Client(t, s).SnapshotWithVersion(within(t))
	var saved []byte
	if err == nil {
		saved, err = io.ReadAll(snapshot.Snapshot)
	}
	if err != nil || !bytes.Contains(saved, []byte("written-later")) && !strings.Contains(snapshot.Version, "may-be-stale") {
		wantDisplaced(t, "a stale snapshot", err)
	}
}

func TestTheSnapshotOfASurvivorSaysThatItMayBeStale(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	leader, followers := c.Leader(), c.Followers()
	s := followers[0]
	if said, kept, err := nightlyJob(t, s); err != nil || kept != 1 {
		t.Errorf("with a quorum, the job kept %d files: %v\n%s", kept, err, said)
	}

	leader.Kill()
	followers[1].Kill()
	if said, err := saveWithEtcdctl(t, s); err != nil || !strings.Contains(said, "+may-be-stale") {
		t.Errorf("etcdctl: %v\n%s", err, said)
	}
	if said, code := control(t, s, "snapshot", "save", filepath.Join(t.TempDir(), "last.db")); code == 0 || !strings.Contains(said, "--allow-stale") {
		t.Errorf("quorate ctl exits with %d:\n%s", code, said)
	}
	if said, kept, err := nightlyJob(t, s); err == nil || kept != 0 {
		t.Errorf("without a quorum, the job kept %d files: %v\n%s", kept, err, said)
	}
}

func TestAMemberOutlastsALackOfFileDescriptors(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	client := Client(t, s)
	churn(t, client, s)

	var limit unix.Rlimit
	Must(t, unix.Prlimit(s.PID(), unix.RLIMIT_NOFILE, nil, &limit))
	Must(t, unix.Prlimit(s.PID(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: limit.Max}, nil))

	// The first put needs a new segment, and the compaction needs further files.
	var revision int64
	for _, value := range []string{"old", "new"} {
		reply, err := client.Put(within(t), "short", value)
		Must(t, err)
		revision = reply.Header.Revision
	}
	_, err := client.Compact(within(t), revision)
	Must(t, err)

	Must(t, unix.Prlimit(s.PID(), unix.RLIMIT_NOFILE, &limit, nil))
	churn(t, client, s)
	stopWithCode(t, s, 0)
	s.Start("", "new")
	s.AwaitReady()
	if found, err := Client(t, s).Get(within(t), "short"); err != nil || found.Count != 1 || string(found.Kvs[0].Value) != "new" {
		t.Errorf("after a restart: %v, %v", found, err)
	}
}

func stopCleanly(t *testing.T, s *Server) { stopWithCode(t, s, 0) }

func stopWithCode(t *testing.T, s *Server, wanted int) {
	s.CloseConn()
	s.Signal(syscall.SIGTERM)
	if code := s.AwaitExit(ReadyLimit); code != wanted {
		t.Fatalf("exit code %d", code)
	}
}
