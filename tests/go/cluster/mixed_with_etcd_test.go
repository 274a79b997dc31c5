package cluster

import (
	"context"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

// Members of etcd and of Quorate share no log: neither becomes a member of the other's cluster, and neither is harmed.
func TestMembersOfEtcdNeverJoin(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	if !OursIsQuorate(t) {
		return
	}
	peer := Single(t, programs.Peer)
	ours := NewServer(t, programs.Server, "ours")
	if _, err := Client(t, peer).MemberAddAsLearner(within(t), []string{ours.PeerURL}); err != nil {
		t.Fatal(err)
	}
	ours.Start(initial(peer, ours), "existing")
	if code := ours.AwaitExit(ReadyLimit); code != 1 || !strings.Contains(ours.LogText(), "it answers as etcd") {
		t.Errorf("a member of Quorate at etcd's cluster ended with %d:\n%s", code, ours.LogText())
	}

	// No load makes the members elect; the guest has the usual timeout.
	c := start(t, "--election-timeout=10000")
	client := Client(t, c.Members...)
	guest := NewServer(t, programs.Peer, "guest")
	var added *clientv3.MemberAddResponse
	Eventually(t, ReadyLimit, "the addition", func() (err error) {
		added, err = client.MemberAddAsLearner(within(t), []string{guest.PeerURL})
		return err
	})
	before, err := c.Members[0].Status()
	if err != nil {
		t.Fatal(err)
	}
	writing := startLoad(t, client, 2)
	guest.Start(initial(append(c.Members, guest)...), "existing")
	Eventually(t, ReadyLimit, "etcd's try", func() error {
		if !guest.Ended() && !strings.Contains(guest.LogText(), "starting a raft node") && !strings.Contains(guest.LogText(), "starting remote peer") {
			return Wanted("%s", guest.LogText())
		}
		return nil
	})
	writing.goesOn(t, "etcd's try", 200)
	writing.end()
	if reply, err := clientv3.New(clientv3.Config{Endpoints: []string{guest.ClientURL}, DialTimeout: time.Second}); err == nil {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if got, err := reply.Get(ctx, writing.writes[0].key, clientv3.WithSerializable()); err == nil && len(got.Kvs) > 0 {
			t.Errorf("etcd has the data: %v", got)
		}
		cancel()
		reply.Close()
	}
	if _, err := client.MemberPromote(within(t), added.Member.ID); err == nil {
		t.Error("etcd's member was promoted")
	}
	if _, err := client.MemberRemove(within(t), added.Member.ID); err != nil {
		t.Error(err)
	}
	if after, err := c.Members[0].Status(); err != nil || after.RaftTerm != before.RaftTerm {
		t.Errorf("%v, %v after %v", err, after, before)
	}
	equal(t, c)
}
