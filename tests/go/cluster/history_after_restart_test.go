package cluster

// A member starts with its whole history, also on the index files of release 0.3.

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// These rounds of puts to 128 keys fill more than one data file, and make release 0.3 write the file KEYS.
const historyRounds = 600

func valueOfRound(round int) string { return fmt.Sprintf("%0200d", round) }

func stopCleanly(t *testing.T, s *Server) { stopWithCode(t, s, 0) }

func stopWithCode(t *testing.T, s *Server, wanted int) {
	s.CloseConn()
	s.Signal(syscall.SIGTERM)
	if code := s.AwaitExit(ReadyLimit); code != wanted {
		t.Fatalf("exit code %d", code)
	}
}

func TestALongHistoryAfterAStart(t *testing.T) {
	t.Parallel()
	s := Single(t, Earlier(t, Release03))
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

	keys := filepath.Join(s.DataDir, "member", "store", "00000001", "KEYS")
	_, err := os.Stat(keys)
	Must(t, err)

	s.Install(Programs(t).Server)
	s.Start("", "new")
	s.AwaitReady()
	client = Client(t, s)
	for _, round := range []int{0, 3, historyRounds / 2, historyRounds - 1} {
		reply, err := client.Get(within(t), "key/", clientv3.WithPrefix(), clientv3.WithRev(int64(round+2)))
		if err != nil || reply.Count != 128 || string(reply.Kvs[7].Value) != valueOfRound(round) {
			t.Fatalf("round %d: %v, %v", round, reply, err)
		}
	}
	if _, err := os.Stat(keys); err == nil {
		t.Error("KEYS still takes space")
	}
}
