package conformance

// Behaviour that unit files, backup jobs, log collectors and alerts of real installations rely on.

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestSettingsOfCommonUnitFiles(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := NewSide(Single(t, binary, "--max-request-bytes=33554432", "--quota-backend-bytes=-1"))
		Must(t, only(s.KV.Put(t.Context(), put("large", strings.Repeat("v", 31<<20)))))
		Must(t, only(Client(t, s.Server).Txn(t.Context()).Then(clientv3.OpGet("a")).Commit()))
		_, metrics := Page(t, s.Server.ClientURL+"/metrics")
		for _, line := range []string{"etcd_server_quota_backend_bytes -1", `etcd_server_request_duration_seconds_count{success="true",type="ReadonlyTxn"} 1`} {
			if !strings.Contains(metrics, "\n"+line+"\n") {
				t.Errorf("no metric %s", line)
			}
		}
		if _, text := Page(t, s.Server.PeerURL+"/raft/probing"); !strings.HasPrefix(text, `{"OK":true,"Now":"`) {
			t.Errorf("/raft/probing: %s", text)
		}
	})
}

func TestOneLargeValueRaisesTheAlarm(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := Single(t, binary, "--quota-backend-bytes=1048576")
		client := Client(t, s)
		// The store has room for smaller values, so our alarm ends by itself and may be gone when it is listed.
		Eventually(t, ReadyLimit, "an alarm after a refusal", func() error {
			refusal := only(client.Put(t.Context(), "large", strings.Repeat("v", 1_200_000)))
			listed, err := client.AlarmList(t.Context())
			Must(t, err)
			if refusal == nil || len(listed.Alarms) != 1 || listed.Alarms[0].Alarm != pb.AlarmType_NOSPACE {
				return Wanted("%v, with the alarms %v", refusal, listed.Alarms)
			}
			return nil
		})
	})
}

// Alerts that were written for etcd 3.5 look for these lines.
func TestAlarmsAreLogged(t *testing.T) {
	t.Parallel()
	s := OursAlone(t)
	request := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 7, Alarm: pb.AlarmType_NOSPACE}
	Must(t, only(s.Maintenance.Alarm(t.Context(), request)))
	s.Server.AwaitLog("alarm raised")
	request.Action = pb.AlarmRequest_DEACTIVATE
	Must(t, only(s.Maintenance.Alarm(t.Context(), request)))
	s.Server.AwaitLog("alarm disarmed")
}

func TestCollectorsCanReadLogFiles(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		fresh, rotated, group := logFolder(t)+"/etcd.log", logFolder(t)+"/etcd.log", os.Getgid()
		if os.Geteuid() == 0 {
			group = 4
		}
		Must(t, os.WriteFile(rotated, make([]byte, 1<<20-100), 0o600))
		Must(t, os.Chmod(rotated, 0o640))
		Must(t, os.Chown(rotated, -1, group))
		check := func(file string, mode os.FileMode, group int, flags ...string) {
			s := NewServer(t, binary, "m0", append(flags, "--log-outputs="+file)...)
			s.Wrapper = []string{"sh", "-c", `umask 022; exec "$@"`, "sh"}
			s.Start("", "new")
			s.AwaitReady()
			info, err := os.Stat(file)
			Must(t, err)
			if owner := int(info.Sys().(*syscall.Stat_t).Gid); info.Mode() != mode || owner != group {
				t.Errorf("%v: mode %s and group %d", flags, info.Mode(), owner)
			}
		}
		check(fresh, 0o644, os.Getgid())
		check(rotated, 0o640, group, "--enable-log-rotation", `--log-rotation-config-json={"maxsize":1}`)
		if aside, _ := filepath.Glob(filepath.Dir(rotated) + "/etcd-*"); len(aside) != 1 {
			t.Errorf("rotated files: %v", aside)
		}
	})
}

func TestManySnapshotsOutlastAPause(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := Single(t, binary)
		client := Client(t, s)
		for number := range 20 {
			Must(t, only(client.Put(t.Context(), fmt.Sprint(number), strings.Repeat("v", 1<<20))))
		}
		lease, err := client.Grant(t.Context(), 35)
		Must(t, err)
		Must(t, only(client.Put(t.Context(), "pause", "", clientv3.WithLease(lease.ID))))
		ctx, cancel := context.WithTimeout(t.Context(), 6*ReadyLimit)
		defer cancel()
		expired := client.Watch(ctx, "pause")
		var snapshots []io.Reader
		for range 8 {
			begun, err := Client(t, s).SnapshotWithVersion(ctx)
			Must(t, err)
			snapshots = append(snapshots, begun.Snapshot)
		}
		// The store goes on while no snapshot is read.
		if reply := <-expired; len(reply.Events) != 1 {
			t.Fatalf("the lease did not expire: %v", reply.Err())
		}
		for _, snapshot := range snapshots {
			if length, err := io.Copy(io.Discard, snapshot); err != nil || length < 20<<20 {
				t.Errorf("%d bytes: %v", length, err)
			}
		}
	})
}

// Scripts defragment as soon as a physical compaction returns, so it has no time limit but the caller's.
func TestAPhysicalCompactionOutlastsTheTimeoutOfCalls(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := NewSide(Single(t, binary, "--max-txn-ops=1000"))
		client := Client(t, s.Server)
		const rounds = 100
		for round := range rounds {
			var puts []clientv3.Op
			for key := range 1000 {
				puts = append(puts, clientv3.OpPut(fmt.Sprint(round/2, "/", key), "v"))
			}
			Must(t, only(client.Txn(t.Context()).Then(puts...).Commit()))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*ReadyLimit)
		defer cancel()
		done := make(chan error, 1)
		go func() { done <- only(s.KV.Compact(ctx, &pb.CompactionRequest{Revision: rounds, Physical: true})) }()
		for only(s.KV.Range(ctx, &pb.RangeRequest{Key: bytesOf("a"), Revision: 2})) == nil {
		}
		// After this write, the compaction's own command has its result.
		Must(t, only(s.KV.Put(ctx, put("a", "b"))))
		s.Server.Pause()
		paused, resume := context.WithTimeout(ctx, 8*time.Second)
		defer resume()
		if only(s.KV.Range(paused, get("a"))) == nil {
			t.Error("a paused member answers")
		}
		s.Server.Signal(syscall.SIGCONT)
		Must(t, <-done)
		s.Server.AwaitLog("finished scheduled compaction")
	})
}
