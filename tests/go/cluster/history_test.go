package cluster

// A member with a long history serves before it has loaded that history.

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// These rounds of puts to 128 keys fill more than one data file, and make the history count as long.
const historyRounds = 600

func valueOfRound(round int) string { return fmt.Sprintf("%0200d", round) }

func stopCleanly(t *testing.T, s *Server) {
	s.CloseConn()
	s.Signal(syscall.SIGTERM)
	if code := s.AwaitExit(ReadyLimit); code != 0 {
		t.Fatalf("exit code %d", code)
	}
}

// stoppedWithHistory returns a member that has written round n at revision n+2, and the folder of its data files.
func stoppedWithHistory(t *testing.T) (*Server, string) {
	s := Single(t, Programs(t).Server)
	s.AwaitLog("raised the cluster's feature level: older releases cannot take part")
	client := Client(t, s)
	for round := range historyRounds {
		puts := make([]clientv3.Op, 128)
		for key := range puts {
			puts[key] = clientv3.OpPut(fmt.Sprint("key/", key), valueOfRound(round))
		}
		_, err := client.Txn(within(t)).Then(puts...).Commit()
		Must(t, err)
	}
	stopCleanly(t, s)

	folder := filepath.Join(s.DataDir, "member", "store", "00000001")
	_, err := os.Stat(filepath.Join(folder, "KEYS"))
	Must(t, err)
	return s, folder
}

func TestALongHistoryAfterAStart(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s, folder := stoppedWithHistory(t)
	get := func(revision int64) *pb.RangeRequest {
		return &pb.RangeRequest{Key: []byte("key/7"), Revision: revision}
	}
	writeAndRead := &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("other")}}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: get(12)}},
	}}
	start := func() pb.KVClient {
		s.Start("", "new")
		// A damaged member serves, but is not healthy.
		Eventually(t, ReadyLimit, "a read", func() error {
			_, err := pb.NewKVClient(s.Conn()).Range(within(t), get(0))
			return err
		})
		return pb.NewKVClient(s.Conn())
	}

	kv := start()
	if reply, err := kv.Range(within(t), get(5)); err != nil || string(reply.Kvs[0].Value) != valueOfRound(3) {
		t.Fatalf("an old version: %v, %v", reply, err)
	}
	stopCleanly(t, s)

	// Without the saved history, one broken record and a broken footer in the same file keep it from being loaded.
	Must(t, os.Remove(filepath.Join(folder, "INDEX")))
	files, err := filepath.Glob(filepath.Join(folder, "*.seg"))
	Must(t, err)
	content, err := os.ReadFile(files[0])
	Must(t, err)
	content[1000] ^= 1
	content[len(content)-1] ^= 1
	Must(t, os.WriteFile(files[0], content, 0o600))

	kv = start()
	if _, err := kv.Txn(within(t), writeAndRead); err == nil || !strings.Contains(err.Error(), "corrupt cluster") {
		t.Errorf("a transaction that needs the history is answered with %v", err)
	}
	if reply, err := kv.Range(within(t), get(0)); err != nil || string(reply.Kvs[0].Value) != valueOfRound(historyRounds-1) {
		t.Errorf("the current version: %v, %v", reply, err)
	}
	_, err = kv.Put(within(t), &pb.PutRequest{Key: []byte("other")})
	Must(t, err)

	_, err = pb.NewMaintenanceClient(s.Conn()).Defragment(within(t), &pb.DefragmentRequest{})
	if err == nil || !strings.Contains(err.Error(), "corrupt cluster") {
		t.Errorf("a defragmentation that can do nothing is answered with %v", err)
	}
}
