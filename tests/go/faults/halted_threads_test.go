package faults

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

const (
	// missedWrites values of missedBytes are written while a thread of a follower stands still.
	missedWrites = 400
	missedBytes  = 500 << 10
	// backlogMax is how much the follower's memory may grow meanwhile.
	backlogMax = 160 << 20
)

// A leader whose apply thread stands still learns of no new lease, so it can't end one. Another member must take over and end
// the leases that were granted before and after the halt.
func TestLeasesEndWhenTheLeadersApplyThreadHalts(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("the threads are ours")
	}
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{})
	leader := f.Leader()
	client := connect(t, f.observer, f.others(leader)...)
	PutExpiring(t, client, lifeSeconds, "", "leased/before")
	release := f.halt(leader, "apply")
	PutExpiring(t, client, lifeSeconds, "", "leased/after")
	Eventually(t, expiryLimit(expiryGrace), "the end of two leases", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), callLimit)
		defer cancel()
		reply, err := client.Get(ctx, "leased/", clientv3.WithPrefix())
		if err == nil && reply.Count > 0 {
			err = Wanted("%s is still there", reply.Kvs[0].Key)
		}
		return err
	})
	release()
	f.AwaitReady()
	f.Equal()
}

// A follower that can't write or apply the entries that it receives must not collect them in memory. It catches up when its
// thread runs again.
func TestAFollowerWithAHaltedThreadStaysSmall(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("the threads are ours")
	}
	t.Parallel()
	f := newField(t, Programs(t).Server, 1, nemesis{flags: []string{"--heartbeat-interval=20"}})
	for at, halted := range []struct {
		thread string
		pace   time.Duration
	}{
		// With each heartbeat the leader sends one more message to a follower that acknowledges nothing. If writes were faster,
		// the follower would fall so far behind that the leader waits to send it a snapshot instead.
		{"disk", 20 * time.Millisecond},
		{"apply", time.Millisecond},
	} {
		follower := f.Followers()[at]
		client := connect(t, f.observer, f.others(follower)...)
		before, most := follower.Memory(), 0
		release := f.halt(follower, halted.thread)
		tick := time.NewTicker(halted.pace)
		for n := range missedWrites {
			<-tick.C
			_, err := client.Put(limited(t), fmt.Sprintf("large/%d", n%5), strings.Repeat("v", missedBytes))
			Must(t, err)
			most = max(most, follower.Memory())
		}
		tick.Stop()
		grown := most - before
		t.Logf("%s: the follower grew by %d MiB", halted.thread, grown>>20)
		if grown > backlogMax {
			t.Errorf("a follower whose thread %s halted grew by %d MiB, more than %d", halted.thread, grown>>20, backlogMax>>20)
		}
		release()
		follower.AwaitReady()
		f.Equal()
	}
}

// The apply thread of one of two members stands still while the other one writes, answers, and is removed. The member that stays
// alone must not answer a read before it has applied that write.
func TestTheLastMemberReadsNothingOld(t *testing.T) {
	if !OursIsQuorate(t) {
		t.Skip("the threads are ours")
	}
	t.Parallel()
	// No change of leader during the halt, and no wait for a settled cluster before a removal.
	f := emptyField(t, 1, nemesis{flags: []string{"--election-timeout=10000", "--strict-reconfig-check=false"}})
	f.Cluster = StartClusterOf(t, Programs(t).Server, 2, f.house)
	stays := f.Leader()
	goes := f.others(stays)[0]
	through := connect(t, f.observer, goes)
	status, err := goes.Status()
	Must(t, err)
	_, err = through.Put(limited(t), "x", "old")
	Must(t, err)
	release := f.halt(stays, "apply")
	_, err = through.Put(limited(t), "x", "new")
	Must(t, err)
	_, err = through.MemberRemove(limited(t), status.Header.MemberId)
	Must(t, err)
	read := make(chan string)
	client, ctx := connect(t, f.observer, stays), limited(t)
	go func() {
		reply, err := client.Get(ctx, "x")
		if err != nil {
			read <- err.Error()
			return
		}
		read <- string(reply.Kvs[0].Value)
	}()
	// The read arrives while the thread stands still: a member that answers at once has done so within a second.
	select {
	case value := <-read:
		t.Errorf("a read was answered with %q while the newest write was not applied", value)
		release()
	case <-time.After(time.Second):
		release()
		if value := <-read; value != "new" {
			t.Errorf("the read gave %q", value)
		}
	}
}
