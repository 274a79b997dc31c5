package cluster

// A defragmentation erases compacted values from the files.

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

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

func TestDefragErasesAValueOfV2ThatHasLeftItsHistory(t *testing.T) {
	needsQuorate(t)
	t.Parallel()
	s := Single(t, Programs(t).Server, "--enable-v2", "--unsafe-no-fsync")
	set := func(value string) {
		request, err := http.NewRequest("PUT", s.ClientURL+"/v2/keys/password?value="+value, nil)
		Must(t, err)
		response, err := s.HTTP().Do(request)
		Must(t, err)
		Must(t, response.Body.Close())
	}
	isStored := func() bool {
		return exec.Command("grep", "-rq", "the-secret", filepath.Join(s.DataDir, "member", "store")).Run() == nil
	}

	set("the-secret")
	stopCleanly(t, s)
	s.Start("", "new")
	s.AwaitReady()
	for range 1_001 {
		set("other")
	}
	if !isStored() {
		t.Fatal("no checkpoint has the value")
	}
	_, err := Client(t, s).Defragment(within(t), s.ClientURL)
	Must(t, err)
	if isStored() {
		t.Error("the value is still stored")
	}
}
