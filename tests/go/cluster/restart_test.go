package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// lead makes a member the leader.
func lead(t *testing.T, c *Cluster, s *Server) {
	t.Helper()
	Eventually(t, ReadyLimit, "the leadership of "+s.Name, func() error {
		status, err := s.Status()
		if err == nil {
			_, err = Client(t, c.Leader()).MoveLeader(within(t), status.Header.MemberId)
		}
		return err
	})
}

// In the middle of a rolling change of --max-request-bytes, one member accepts what the others would refuse from a client.
func TestMembersTakeWhatAnyMemberAccepts(t *testing.T) {
	t.Parallel()
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		if s.Name == "m0" {
			s.AddFlags("--max-request-bytes=10485760")
		}
	})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{c.Members[0].ClientURL}, MaxCallSendMsgSize: 10 << 20})
	Must(t, err)
	defer client.Close()

	for _, leader := range c.Members[:2] {
		lead(t, c, leader)
		_, err = client.Put(within(t), "large", strings.Repeat("v", 9_000_000))
		Must(t, err)
	}
	c.Equal()
}

// Each member is stopped and started again, under load: a client that tries each call twice sees no failure.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	c := start(t)
	ctx, cancel := context.WithCancel(context.Background())
	var wait sync.WaitGroup
	failures := make(chan error, 1000)
	for writer := range 4 {
		client := Client(t, c.Members...)
		wait.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				put := func() error {
					call, cancel := context.WithTimeout(context.Background(), CallLimit)
					defer cancel()
					_, err := client.Put(call, fmt.Sprint("rolling/", writer, "/", n), "v")
					return err
				}
				if put() == nil {
					continue
				}
				if err := put(); err != nil {
					select {
					case failures <- err:
					default:
					}
				}
			}
		})
	}
	for _, s := range c.Members {
		s.Signal(syscall.SIGTERM)
		s.AwaitExit(ReadyLimit)
		s.CloseConn()
		c.Start(s)
		s.AwaitReady()
	}
	cancel()
	wait.Wait()
	close(failures)
	for err := range failures {
		t.Errorf("failed twice: %v", err)
	}
	equal(t, c)
}

// What a lone member acknowledged is there at once after a kill, also for reads from its own copy.
func TestKillOfALoneMember(t *testing.T) {
	t.Parallel()
	s := Single(t, Programs(t).Server)
	for round := range ByTier(3, 8) {
		kv := pb.NewKVClient(s.Conn())
		var last string
		for n := range 50 {
			last = fmt.Sprintf("%d of round %d", n, round)
			if _, err := kv.Put(within(t), &pb.PutRequest{Key: []byte("k"), Value: []byte(last)}); err != nil {
				t.Fatal(err)
			}
		}
		s.Kill()
		s.CloseConn()
		s.Start("", "new")
		s.AwaitReady()
		reply, err := pb.NewKVClient(s.Conn()).Range(within(t), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
		if err != nil || len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != last {
			t.Fatalf("wrote %q, then killed: %v, %v", last, reply, err)
		}
	}
}
