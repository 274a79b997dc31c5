package overload

// A member that reaches a limit says so in its log, and names the remedy.

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestAThousandFilesServeAsManyClientsAsWithEtcd(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd does not log its limit")
	}
	s := NewServer(t, Programs(t).Server, "m0")
	s.Wrapper = []string{"prlimit", "--nofile=1024:1024"}
	s.Start("", "new")
	s.AwaitReady()

	for number := range 880 {
		connection, err := net.Dial("tcp", s.Endpoint())
		Must(t, err)
		defer connection.Close()
		if number < 870 {
			Must(t, connection.SetDeadline(time.Now().Add(ReadyLimit)))
			fmt.Fprint(connection, "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
			Must(t, only(http.ReadResponse(bufio.NewReader(connection), nil)))
		}
	}
	if !s.Logs("ulimit -n") {
		t.Error("the log names no remedy")
	}
}

func TestTheLogCountsTheOperationsOfARefusedTransaction(t *testing.T) {
	s := OursAlone(t).Server
	gets := slices.Repeat([]clientv3.Op{clientv3.OpGet("a")}, 100)
	_, err := Client(t, s).Txn(t.Context()).Then(gets...).Else(clientv3.OpTxn(nil, gets[:30], nil)).Commit()
	if err != rpctypes.ErrTooManyOps || !s.Logs(`"operations":130,"limit":128`) || !s.Logs("raise --max-txn-ops") {
		t.Errorf("the error is %v, or the log lacks the count or the flag", err)
	}
}
