package cluster

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// A leader that was paused while another one was elected tells nothing old when it goes on, and keeps no lease alive that
// ended meanwhile: whatever it was asked waits in its sockets until it wakes.
func TestAPausedLeaderTellsNothingOld(t *testing.T) {
	t.Parallel()
	c := start(t)
	leader, followers := c.Leader(), c.Followers()
	client := Client(t, followers...)
	if _, err := client.Put(within(t), "k", "old"); err != nil {
		t.Fatal(err)
	}
	old := pb.NewKVClient(leader.Conn())
	leases := pb.NewLeaseClient(leader.Conn())
	held, _ := PutExpiring(t, Client(t, leader), 5, "v", "held")
	renewals, err := leases.LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	leader.Pause()
	t.Cleanup(func() { leader.Signal(syscall.SIGCONT) })

	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	type read struct {
		reply *pb.RangeResponse
		err   error
	}
	const readers = 20
	reads := make(chan read, readers)
	var asked sync.WaitGroup
	for range readers {
		asked.Add(1)
		go func() {
			asked.Done()
			reply, err := old.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
			reads <- read{reply, err}
		}()
	}
	asked.Wait()
	Eventually(t, ReadyLimit, "a write through another leader", func() error {
		call, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := client.Put(call, "k", "new")
		return err
	})
	Eventually(t, ReadyLimit, "the end of the lease", func() error {
		reply, err := client.Get(within(t), "held")
		if err == nil && len(reply.Kvs) > 0 {
			err = Wanted("%v", reply.Kvs)
		}
		return err
	})
	if err := renewals.Send(&pb.LeaseKeepAliveRequest{ID: int64(held)}); err != nil {
		t.Fatal(err)
	}
	leader.Signal(syscall.SIGCONT)
	for range readers {
		read := <-reads
		if read.err == nil && string(read.reply.Kvs[0].Value) != "new" {
			t.Errorf("a linearizable read through the old leader gives %v", read.reply.Kvs)
		}
	}
	if renewed, err := renewals.Recv(); err == nil && renewed.TTL > 0 {
		t.Errorf("the old leader prolongs a lease that ended: %v", renewed)
	}
	Eventually(t, ReadyLimit, "the old leader as a follower", func() error {
		reply, err := old.Range(within(t), &pb.RangeRequest{Key: []byte("k")})
		if err != nil {
			return err
		}
		if string(reply.Kvs[0].Value) != "new" {
			t.Errorf("it serves %v", reply.Kvs)
		}
		return nil
	})
	equal(t, c)
}

// What is asked of a follower while its leader is silent waits for the next leader, however long an election takes.
func TestCallsWaitForASlowElection(t *testing.T) {
	t.Parallel()
	c := start(t, "--election-timeout=6000")
	leader, follower := c.Leader(), c.Followers()[0]
	kv := pb.NewKVClient(follower.Conn())
	leader.Pause()
	t.Cleanup(func() { leader.Signal(syscall.SIGCONT) })
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()
	failures := make(chan error)
	go func() {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("v")})
		failures <- err
	}()
	go func() {
		_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
		failures <- err
	}()
	for range 2 {
		if err := <-failures; err != nil {
			t.Error(err)
		}
	}
}
