package faults

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// The disk hangs, so that the replacement of the store lasts as long as that of a large one.
func TestCommandsLeaveAMemberWhoseStoreIsReplaced(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("etcd does not repair itself")
	}
	t.Parallel()
	s := &site{field: newField(t, Programs(t).Server, 1, nemesis{disks: true}), folder: t.TempDir()}
	victim := s.others(s.Leader())[0]
	sound := s.others(victim)
	client := connect(t, s.observer, sound...)
	for batch := range 120 {
		var puts []clientv3.Op
		for number := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("data/", batch, "/", number), "value"))
		}
		_, err := client.Txn(limited(t)).Then(puts...).Commit()
		Must(t, err)
	}
	s.restart(victim)

	ctl := func(line string) []string {
		endpoints := victim.ClientURL + "," + sound[0].ClientURL + "," + sound[1].ClientURL
		return append([]string{"ctl", "--endpoints", endpoints}, strings.Fields(line)...)
	}
	watch := s.launch(s.observer, ctl("watch news --rev=1")...)
	defer watch.kill()
	announce := func(value string) {
		s.must(ctl("put news " + value)...)
		s.await("the event "+value, func() error {
			if !strings.Contains(watch.said.Text(), value) {
				return Wanted("%s", watch.said.Text())
			}
			return nil
		})
	}
	announce("before")

	s.hosts[victim].do(func() {
		paths, _ := filepath.Glob(filepath.Join(victim.DataDir, "member", "store", "*", "*.seg"))
		for _, path := range paths {
			content, err := os.ReadFile(path)
			Must(t, err)
			file, err := os.OpenFile(path, os.O_WRONLY, 0)
			Must(t, err)
			_, err = file.Write(bytes.ReplaceAll(content, []byte("value"), []byte("other")))
			Must(t, err)
			Must(t, file.Close())
		}
	})
	defer s.disks[victim].hang()()
	s.await("the alarm", func() error {
		s.operate("ctl", "--endpoints", victim.ClientURL, "get", "--prefix", "data/", "--consistency=s", "--command-timeout=1s")
		reply, err := client.AlarmList(limited(t))
		if err == nil && len(reply.Alarms) == 0 {
			err = Wanted("none")
		}
		return err
	})

	announce("during")
	for _, line := range []string{"get news", "member list", "lock job --wait=0 -- true"} {
		s.must(ctl(line)...)
	}
	if said, _ := s.operate(ctl("health --command-timeout=3s")...); !strings.Contains(said, "cluster is degraded") {
		t.Error(said)
	}
}
