package cluster

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "quorate/tests/harness"
)

const (
	smallQuota     = "--quota-backend-bytes=4000000"
	compactedEarly = "compacted early"
)

// rewrite replaces a value of 100 kB until that fails, or has written more than twice the small quota.
func rewrite(t *testing.T, client *clientv3.Client, key string) error {
	for range 90 {
		if _, err := client.Put(within(t), key, strings.Repeat("r", 100_000)); err != nil {
			return err
		}
	}
	return nil
}

// keepsEverything wants the member's history to fill its quota, and to stay.
func keepsEverything(t *testing.T, s *Server) {
	t.Helper()
	client := Client(t, s)
	if err := rewrite(t, client, "busy"); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatalf("the rewrites end with %v", err)
	}
	_, err := client.Get(within(t), "busy", clientv3.WithRev(1))
	Must(t, err)
}

func restart(s *Server, flags ...string) {
	s.Kill()
	s.AddFlags(flags...)
	s.Start("", "new")
	s.AwaitReady()
}

func TestABurstOfHistoryStopsNoWriteAtAnyMember(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t, smallQuota, "--auto-compaction-retention=1h")
	var writers sync.WaitGroup
	for number := range 6 {
		client := Client(t, c.Members[number%3])
		writers.Go(func() {
			if err := rewrite(t, client, fmt.Sprint("busy/", number)); err != nil {
				t.Error(err)
			}
		})
	}
	writers.Wait()
	c.Equal()

	said := false
	for _, s := range c.Members {
		_, page := Page(t, s.ClientURL+"/metrics")
		said = said || s.Logs(compactedEarly) && Samples(page)["quorate_early_compactions_total"] != "0"
	}
	if !said {
		t.Error("no member reports an early compaction")
	}

	// Current data still fills the store.
	fill(t, Client(t, c.Members...))
}

func TestARetentionEndsTheAlarmThatHistoryHasRaised(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server, smallQuota)
	keepsEverything(t, s)
	full, err := s.Status()
	Must(t, err)

	restart(s, "--auto-compaction-mode=revision", "--auto-compaction-retention=1000000")
	client := Client(t, s)
	_, err = client.Get(within(t), "busy", clientv3.WithRev(full.Header.Revision-3))
	Must(t, err)
	Must(t, rewrite(t, client, "busy"))
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, s) })
}

// startUnequal starts three members, of which the first leads.
func startUnequal(t *testing.T, leader, followers []string) *Cluster {
	c := StartClusterOf(t, Programs(t).Server, 3, func(s *Server) {
		if s.Name == "m0" {
			s.AddFlags(append(leader, "--quorate-leader-priority=100")...)
		} else {
			s.AddFlags(followers...)
		}
	})
	Eventually(t, ReadyLimit, "the preferred leader", func() error {
		if leader := c.Leader(); leader != c.Members[0] {
			return Wanted("%s leads", leader.Name)
		}
		return nil
	})
	return c
}

func TestALeaderEndsTheAlarmOfAMemberWithoutARetention(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := startUnequal(t, []string{smallQuota, "--auto-compaction-retention=1h"}, []string{smallQuota})
	client := Client(t, c.Members[1])
	if err := rewrite(t, client, "busy"); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatalf("the rewrites end with %v", err)
	}
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, c.Members[1]) })
	_, err := Client(t, c.Members[1]).Put(within(t), "new", strings.Repeat("n", 500))
	Must(t, err)
}

func TestAMemberWithASmallerQuotaCompactsForItsWrites(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const retention = "--auto-compaction-retention=1h"
	c := startUnequal(t, []string{retention}, []string{smallQuota, retention})
	Must(t, rewrite(t, Client(t, c.Members[1]), "busy"))
}

func TestAMemberFarAboveItsQuotaCompactsForAWrite(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const retention = "--auto-compaction-retention=1h"
	c := startUnequal(t, []string{retention}, []string{smallQuota, retention})
	for range 2 {
		Must(t, rewrite(t, Client(t, c.Members[0]), "busy"))
	}
	_, err := Client(t, c.Members[1]).Put(within(t), "new", strings.Repeat("n", 500))
	Must(t, err)
}

func TestTheHistoryStaysIfTheCurrentDataFillsAMembersQuota(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const retention = "--auto-compaction-retention=1h"
	c := startUnequal(t, []string{retention}, []string{"--quota-backend-bytes=50000", retention})
	leader := Client(t, c.Members[0])
	Must(t, rewrite(t, leader, "busy"))
	c.Equal()

	if _, err := Client(t, c.Members[1]).Put(within(t), "new", strings.Repeat("n", 500)); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("the put ends with %v", err)
	}
	_, err := leader.Get(within(t), "busy", clientv3.WithRev(1))
	Must(t, err)
}

func TestAReplicaCompactsOnlyForTheQuotaOfTheLeader(t *testing.T) {
	const quota, retention = "--quota-backend-bytes=12000000", "--auto-compaction-retention=1h"
	a := newAutomatic(t, 1, quota, retention)
	a.found()
	keepsEverything(t, a.addReplicas([]string{"small"}, smallQuota, retention)[0])

	client := Client(t, a.addReplicas([]string{"equal"}, quota, retention)[0])
	for range 2 {
		Must(t, rewrite(t, client, "busy"))
	}
	if _, err := client.Get(within(t), "busy", clientv3.WithRev(1)); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("the oldest revision gives %v", err)
	}
}

// The container image passes this flag, to new volumes and to those of earlier releases alike.
func TestOnlyNewDataGetsTheRetentionForNewData(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const flag = "--quorate-new-data-retention=24h"
	old := Single(t, Programs(t).Server, smallQuota)
	restart(old, flag)
	keepsEverything(t, old)
	keepsEverything(t, Single(t, Programs(t).Server, smallQuota, flag, "--auto-compaction-retention=0"))

	fresh := Single(t, Programs(t).Server, smallQuota, flag)
	restart(fresh)
	Must(t, rewrite(t, Client(t, fresh), "busy"))
}

func TestAMemberThatJoinsFollowsItsClustersRetentionForNewData(t *testing.T) {
	const flag = "--quorate-new-data-retention=24h"
	for retention, flags := range map[string][]string{"24h": {flag}, "none": nil} {
		t.Run(retention, func(t *testing.T) {
			a := newAutomatic(t, 3, flags...)
			a.found()
			a.wipe(a.Members[2])
			a.Members[2].AddFlags(flag)
			a.start(a.Members[2])
			a.AwaitReady()
			for _, s := range a.Members {
				if _, page := Page(t, s.ClientURL+"/quorate/settings"); !strings.Contains(page, `"auto-compaction-retention":"`+retention) {
					t.Errorf("%s lacks the retention %s: %s", s.Name, retention, page)
				}
			}
		})
	}
}

func TestALateInitialMemberFollowsItsClustersRetentionForNewData(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	const flag = "--quorate-new-data-retention=24h"
	for retention, flags := range map[string][]string{"24h": {flag}, "none": nil} {
		t.Run(retention, func(t *testing.T) {
			var members []*Server
			var initial []string
			for _, name := range []string{"m0", "m1", "m2"} {
				s := NewServer(t, Programs(t).Server, name)
				members, initial = append(members, s), append(initial, name+"="+s.PeerURL)
			}
			for _, s := range members[:2] {
				s.AddFlags(flags...)
				s.Start(strings.Join(initial, ","), "new")
			}
			ClusterOf(t, members[:2]...).AwaitReady()

			late := members[2]
			late.AddFlags(flag)
			late.Start(strings.Join(initial, ","), "new")
			late.AwaitReady()
			if _, page := Page(t, late.ClientURL+"/quorate/settings"); !strings.Contains(page, `"auto-compaction-retention":"`+retention) {
				t.Errorf("the late member lacks the retention %s: %s", retention, page)
			}
		})
	}
}

func TestADeletionInAFullStoreCanBeUndoneUntilAWriteNeedsItsSpace(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	c := start(t, smallQuota, "--auto-compaction-retention=1h")
	s, value := c.Followers()[0], strings.Repeat("v", 100_000)
	client := Client(t, s)
	put := func(key string) (int64, error) {
		reply, err := client.Put(within(t), key, value)
		if err != nil {
			return 0, err
		}
		return reply.Header.Revision, nil
	}
	readable := func(revision int64) bool {
		_, err := client.Get(within(t), "app/", clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithRev(revision))
		return err == nil
	}

	// The current data fills the store, so no compaction would help.
	var last int64
	for number := 0; ; number++ {
		revision, err := put(fmt.Sprintf("app/%02d", number))
		if errors.Is(err, rpctypes.ErrNoSpace) {
			break
		}
		Must(t, err)
		last = revision
	}
	for _, prefix := range []string{"app/00", "app/01", "app/"} {
		_, err := client.Delete(within(t), prefix, clientv3.WithPrefix())
		Must(t, err)
	}
	Eventually(t, ReadyLimit, "the end of the alarm", func() error { return noAlarms(t, s) })

	// A write that fails stores nothing. The member has looked at its store several times when a lease has ended.
	if _, err := client.Put(within(t), "new", value+value, clientv3.WithLease(7)); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Fatal(err)
	}
	lease, err := client.Grant(within(t), 1)
	Must(t, err)
	Eventually(t, ReadyLimit, "the end of the lease", func() error {
		if left, err := client.TimeToLive(within(t), lease.ID); err != nil || left.TTL >= 0 {
			return Wanted("%v, %v", left, err)
		}
		return nil
	})
	if !readable(1) {
		t.Fatal("history is gone, although no write has needed its space")
	}

	// Each write takes the space of one deletion.
	for taken := range int64(3) {
		_, err := put(fmt.Sprint("new/", taken))
		Must(t, err)
		Eventually(t, ReadyLimit, "the compaction", func() error {
			if readable(last + taken) {
				return Wanted("write %d has compacted nothing", taken)
			}
			return nil
		})
		if !readable(last + taken + 1) {
			t.Errorf("write %d has compacted more than one deletion", taken)
		}
	}
}

// The member cannot tell a user who may not read a key how large it is, and so assumes the largest value.
func TestAnEstimateRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	needsQuorate(t)
	s := Single(t, Programs(t).Server, append(cheap, smallQuota)...)
	users(t, s)
	root := as(t, "root", password, s)
	_, err := root.RoleGrantPermission(within(t), "a", "blind/", "blind0", clientv3.PermissionType(clientv3.PermWrite))
	Must(t, err)
	var puts []clientv3.Op
	for number := range 5 {
		puts = append(puts, clientv3.OpPut(fmt.Sprint("blind/", number), "", clientv3.WithIgnoreValue()))
	}
	if _, err := as(t, "a", password, s).Txn(within(t)).Then(puts...).Commit(); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatal(err)
	}
	if alarms, err := root.AlarmList(within(t)); err != nil || len(alarms.Alarms) > 0 {
		t.Errorf("%v, %v", alarms, err)
	}
}

// A member of the last release leaves every early compaction to the leader.
func TestAMemberOfTheLastReleaseWritesBesideAFloodOfHistory(t *testing.T) {
	t.Parallel()
	old := LastRelease(t)
	c := StartClusterOf(t, Programs(t).Server, 2, func(s *Server) {
		s.AddFlags(smallQuota, "--auto-compaction-retention=1h")
		if s.Name == "m0" {
			s.AddFlags("--quorate-leader-priority=100")
		} else {
			s.Install(old)
		}
	})
	Eventually(t, ReadyLimit, "the preferred leader", func() error {
		if leader := c.Leader(); leader != c.Members[0] {
			return Wanted("%s leads", leader.Name)
		}
		return nil
	})

	for _, member := range []int{0, 1, 0, 1} {
		Must(t, rewrite(t, Client(t, c.Members[member]), "busy"))
		Must(t, noAlarms(t, c.Members[member]))
		Eventually(t, ReadyLimit, "room for the last release", func() error {
			if status, err := c.Members[1].Status(); err != nil || status.DbSizeInUse >= 2_500_000 {
				return Wanted("%v, %v", status, err)
			}
			return nil
		})
	}
}
