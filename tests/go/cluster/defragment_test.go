package cluster

// Compacted values leave the files, and a full store can still be compacted.

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

func TestDefragErasesCompactedValues(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server)
	putAll(t, s)
	client := Client(t, s)
	forget := func(number int) {
		reply, err := client.Delete(within(t), fmt.Sprintf("rot/%05d", number))
		Must(t, err)
		_, err = client.Compact(within(t), reply.Header.Revision)
		Must(t, err)
	}

	forget(7)
	old, _, _ := find(t, s, 7)
	_, err := client.Defragment(within(t), s.ClientURL)
	Must(t, err)
	if _, err := os.Stat(old); err == nil {
		t.Error("the file with the value is still there")
	}

	_, err = client.Put(within(t), "rot/00008", "value 99999 ")
	Must(t, err)
	forget(8)
	stopCleanly(t, s)
	find(t, s, 99999)
	if said, err := exec.Command(Programs(t).Utility, "defrag", "--data-dir", s.DataDir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	paths, err := filepath.Glob(filepath.Join(s.DataDir, "member", "store", "*", "*.seg"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no segment is found (%v)", err)
	}
	for _, path := range paths {
		content, err := os.ReadFile(path)
		if err != nil || bytes.Contains(content, []byte("value 99999 ")) || bytes.Contains(content, []byte("value 00007 ")) {
			t.Errorf("%s keeps a compacted value (%v)", path, err)
		}
	}
	s.Start("", "new")
	s.AwaitReady()
	Must(t, read(t, s, 9))
}

func TestDefragOfAFollowerThatLagsErasesToo(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	c := StartCluster(t, Programs(t).Server, 3)
	leader, follower := c.Leader(), c.Followers()[0]
	putAll(t, leader)
	c.Equal()
	old, _, _ := find(t, follower, 7)

	follower.Pause()
	client := Client(t, leader)
	for range 6 {
		reply, err := client.Put(within(t), "rot/00007", strings.Repeat("x", 1<<20))
		Must(t, err)
		_, err = client.Compact(within(t), reply.Header.Revision)
		Must(t, err)
	}
	follower.Signal(syscall.SIGCONT)

	_, err := client.Defragment(within(t), follower.ClientURL)
	Must(t, err)
	if _, err := os.Stat(old); err == nil {
		t.Error("the file with the value is still there")
	}
}

func TestKubernetesCanCompactWhenTheReserveIsFull(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := StartCluster(t, Programs(t).Server, 1, "--quota-backend-bytes=65536").Members[0]
	client := Client(t, s)
	for _, size := range []int{4000, 200, 0} {
		var err error
		for err == nil {
			_, err = client.Put(within(t), "node", strings.Repeat("n", size))
		}
		if !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Fatal(err)
		}
	}

	const key = "compact_rev_key"
	reply, err := client.Txn(within(t)).If(clientv3.Compare(clientv3.Version(key), "=", 0)).
		Then(clientv3.OpPut(key, "0")).Else(clientv3.OpGet(key)).Commit()
	Must(t, err)
	_, err = client.Compact(within(t), reply.Header.Revision)
	Must(t, err)
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, s) })
}

func TestAFullReplicaStopsNoWritesAtTheVoters(t *testing.T) {
	a := newAutomatic(t, 1)
	a.found()
	replica := a.addReplicas([]string{"small"}, "--quota-backend-bytes=1048576")[0]
	fill(t, Client(t, replica))

	Must(t, noAlarms(t, a.Members[0]))
	_, err := Client(t, a.Members[0]).Put(within(t), "large", strings.Repeat("v", 100<<10))
	Must(t, err)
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
