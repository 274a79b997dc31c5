package cluster

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// A new member gets the compressed files of a store that was compacted and still takes writes, in one snapshot.
func TestANewMemberReceivesTheFilesAsTheyAreStored(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const keys, valueBytes = 1600, 50_000
	first := Single(t, Programs(t).Server)
	client := Client(t, first)
	for number := range keys {
		value := strings.Repeat(fmt.Sprintf("value%4d ", number), valueBytes/10)
		reply, err := client.Put(within(t), fmt.Sprint("key/", number), value)
		Must(t, err)
		if number == 10 {
			_, err = client.Compact(within(t), reply.Header.Revision)
			Must(t, err)
		}
	}
	Eventually(t, ReadyLimit, "the compression", func() error {
		if pending := metricOf(t, first, "quorate_store_compression_pending_segments"); pending > 0 {
			return Wanted("%v segments wait", pending)
		}
		return nil
	})

	var writing sync.WaitGroup
	var ending atomic.Bool
	stop := sync.OnceFunc(func() { ending.Store(true); writing.Wait() })
	defer stop()
	writing.Go(func() {
		for !ending.Load() {
			if _, err := client.Put(within(t), "busy", "value"); err != nil {
				t.Error(err)
				return
			}
		}
	})

	second := NewServer(t, Programs(t).Server, "second")
	_, err := client.MemberAddAsLearner(within(t), []string{second.PeerURL})
	Must(t, err)
	second.Start(first.Name+"="+first.PeerURL+",second="+second.PeerURL, "existing")
	second.AwaitLog("received and saved database snapshot")
	stop()
	last, err := client.Put(within(t), "last", "value")
	Must(t, err)
	Eventually(t, ReadyLimit, "the last write", func() error {
		if status, err := second.Status(); err != nil || status.Header.Revision < last.Header.Revision {
			return Wanted("%v, %v", status, err)
		}
		return nil
	})

	received, files := repairMetric(t, second, "snapshot_bytes_total"), metricOf(t, first, "quorate_store_file_bytes")
	if received == 0 || received > 1.2*files || files > keys*valueBytes/3 {
		t.Errorf("the member received %v bytes, and the files have %v", received, files)
	}
	if snapshots := strings.Count(second.LogText(), "received and saved database snapshot"); snapshots != 1 {
		t.Errorf("%d snapshots", snapshots)
	}
}

// withholdFirstSnapshot puts a relay before a member, which swallows all but the beginning of the first snapshot. The channel is
// closed when that has begun. Only the sender can end this transfer.
func withholdFirstSnapshot(t *testing.T, s *Server) <-chan struct{} {
	listening := s.PeerURL
	listener, err := net.Listen("tcp", Address(t))
	Must(t, err)
	t.Cleanup(func() { listener.Close() })
	s.PeerURL = "http://" + listener.Addr().String()
	s.AddFlags("--listen-peer-urls=" + listening)

	withheld := make(chan struct{})
	var isTaken atomic.Bool
	pass := func(sender net.Conn) {
		defer sender.Close()
		receiver, err := net.Dial("tcp", strings.TrimPrefix(listening, "http://"))
		if err != nil {
			return
		}
		defer receiver.Close()

		incoming := bufio.NewReader(sender)
		head, _ := incoming.Peek(32)
		isWithheld := bytes.Contains(head, []byte("/quorate/snapshot")) && !isTaken.Swap(true)
		go func() {
			io.Copy(sender, receiver)
			if !isWithheld {
				sender.Close()
			}
		}()
		if !isWithheld {
			io.Copy(receiver, incoming)
			return
		}
		io.CopyN(receiver, incoming, 1<<20)
		close(withheld)
		io.Copy(io.Discard, incoming)
	}
	go func() {
		for sender, err := listener.Accept(); err == nil; sender, err = listener.Accept() {
			go pass(sender)
		}
	}()
	return withheld
}

// A member takes one snapshot at a time, and would discard that of a former leader.
func TestAFormerLeaderStopsSendingItsSnapshot(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t)
	leader, successor := c.Leader(), c.Followers()[0]
	client := Client(t, leader)
	for number := range 3 {
		_, err := client.Put(within(t), fmt.Sprint("key/", number), strings.Repeat("v", 1<<20))
		Must(t, err)
	}
	status, err := successor.Status()
	Must(t, err)

	learner := NewServer(t, Programs(t).Server, "learner")
	withheld := withholdFirstSnapshot(t, learner)
	Eventually(t, ReadyLimit, "the addition", func() error {
		_, err := client.MemberAddAsLearner(within(t), []string{learner.PeerURL})
		return err
	})
	initial := "learner=" + learner.PeerURL
	for _, s := range c.Members {
		initial += "," + s.Name + "=" + s.PeerURL
	}
	learner.Start(initial, "existing")

	<-withheld
	_, err = client.MoveLeader(within(t), status.Header.MemberId)
	Must(t, err)
	leader.AwaitLog("stopped sending database snapshot, because this member is no longer the leader")
	learner.AwaitLog("received and saved database snapshot")
	successor.AwaitLog("sent database snapshot")
}

// A member that missed more than the others keep in their logs gets a snapshot and is equal again. It takes clients only once
// it has caught up, as etcd does: a watch from the present revision would otherwise begin in the past.
func TestCatchUp(t *testing.T) {
	t.Parallel()
	c := start(t, "--snapshot-catchup-entries=5")
	client := Client(t, c.Members...)
	behind := c.Followers()[0]
	behind.Kill()
	behind.CloseConn()
	// They keep 16 MiB of entries, however many that are.
	for range 24 {
		if _, err := client.Put(within(t), "much", strings.Repeat("v", 1<<20)); err != nil {
			t.Fatal(err)
		}
	}
	var writes []acknowledged
	for n := range 500 {
		key, value := fmt.Sprintf("load/%d", n), fmt.Sprint(n)
		reply, err := client.Put(within(t), key, value)
		if err != nil {
			t.Fatal(err)
		}
		writes = append(writes, acknowledged{key, value, reply.Header.Revision})
	}
	lease, err := client.Grant(within(t), 1000)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Put(within(t), "leased", "v", clientv3.WithLease(lease.ID)); err != nil {
		t.Fatal(err)
	}
	newest := writes[len(writes)-1].revision
	c.Start(behind)
	Eventually(t, ReadyLimit, "its clients' port", func() error {
		conn, err := net.Dial("tcp", behind.Endpoint())
		if err == nil {
			err = conn.Close()
		}
		return err
	})
	// A watch from now on does not begin in the past, which may be compacted.
	watch, err := pb.NewWatchClient(behind.Conn()).Watch(within(t))
	if err == nil {
		err = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}})
	}
	if err != nil {
		t.Fatal(err)
	}
	if created, err := watch.Recv(); err != nil || created.Header.Revision < newest {
		t.Errorf("a watch from now on, %d or later: %v, %v", newest, created, err)
	}
	behind.AwaitReady()
	if !behind.Logs("received and saved database snapshot") {
		t.Errorf("%s caught up without a snapshot", behind.Name)
	}
	holdsAll(t, behind, writes)
	equal(t, c)
	reply, err := Client(t, behind).TimeToLive(within(t), lease.ID, clientv3.WithAttachedKeys())
	if err != nil || reply.GrantedTTL != 1000 || len(reply.Keys) != 1 {
		t.Errorf("the lease on the member that caught up: %+v, %v", reply, err)
	}
	// And it keeps what it got.
	behind.Kill()
	behind.CloseConn()
	c.Start(behind)
	behind.AwaitReady()
	holdsAll(t, behind, writes)
	equal(t, c)
}

func TestASnapshotThatWasSentKeepsNoDeletedFileOpen(t *testing.T) {
	a := newAutomatic(t, 1)
	a.found()
	sender, client := a.Members[0], Client(t, a.Members[0])
	_, err := client.Put(within(t), "quota/secret", "secret")
	Must(t, err)
	a.addReplicas([]string{"receiver"})
	sender.AwaitLog("sent database snapshot")

	compactAll(t, client)
	_, err = client.Defragment(within(t), sender.ClientURL)
	Must(t, err)
	Eventually(t, ReadyLimit, "closed files", func() error {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", sender.PID()))
		for _, link := range links {
			if target, _ := os.Readlink(link); strings.HasSuffix(target, ".seg (deleted)") {
				return Wanted("%s is open", target)
			}
		}
		return nil
	})
}
