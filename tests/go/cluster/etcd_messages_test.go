package cluster

import (
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// Start scripts wait for what etcd logs of its peers, and alerts are made of it: the words are part of what people use.
func TestTheLogTellsOfPeersInEtcdsWords(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		c := StartCluster(t, binary, 3, "--feature-gates=InitialCorruptCheck=true", "--snapshot-count=10", "--snapshot-catchup-entries=5")
		for _, s := range c.Members {
			s.AwaitLog("starting local member", "added remote peer", "peer became active", "established TCP streaming connection with remote peer",
				"now serving peer/client/metrics", "successfully notified init daemon", "enabled capabilities for version")

			// A member can lose only a peer to which it was connected.
			Eventually(t, ReadyLimit, "both peers of "+s.Name, func() error {
				if found := strings.Count(s.LogText(), "peer became active"); found < 2 {
					return Wanted("%d", found)
				}
				return nil
			})
		}
		leader, lost := c.Leader(), c.Followers()[0]
		status, err := lost.Status()
		Must(t, err)
		lost.Kill()
		client := Client(t, leader)
		// More than either server keeps of its log for a follower.
		for range 130 {
			_, err := client.Put(within(t), "key", strings.Repeat("v", 300_000))
			Must(t, err)
		}
		for _, s := range c.Members {
			if s != lost {
				s.AwaitLog("peer became inactive (message send to peer failed)", "lost TCP streaming connection with remote peer",
					"prober detected unhealthy status")
			}
		}
		members := pb.NewClusterClient(leader.Conn())
		if _, err := members.MemberAdd(within(t), &pb.MemberAddRequest{PeerURLs: []string{"http://" + Address(t)}}); err == nil {
			t.Fatal("a fourth member was added beside two that run")
		}
		leader.AwaitLog("rejecting member add request; local member has not been connected to majority peers, reconfigure breaks active quorum")
		c.Start(lost)
		lost.AwaitLog("restarting local member", "starting initial corruption check", "initial corruption checking passed; no corruption",
			"receiving database snapshot", "received and saved database snapshot")
		c.Leader().AwaitLog("sending database snapshot", "sent database snapshot")
		Eventually(t, ReadyLimit, "the removal", func() error {
			_, err := members.MemberRemove(within(t), &pb.MemberRemoveRequest{ID: status.Header.MemberId})
			return err
		})
		leader.AwaitLog("removed member", "removed remote peer")
	})
}

func TestTimeoutsHaveEtcdsWords(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		c := StartCluster(t, binary, 3)
		leader, followers := c.Leader(), c.Followers()
		status, err := followers[0].Status()
		Must(t, err)
		followers[0].Kill()
		if IsQuorate(t, binary) {
			// etcd has this answer, too, but sends it only when the caller has stopped listening.
			_, err = pb.NewMaintenanceClient(leader.Conn()).MoveLeader(within(t), &pb.MoveLeaderRequest{TargetID: status.Header.MemberId})
			if got := RenderError(err); !strings.Contains(got, "Unknown: etcdserver: request timed out, leader transfer took too long") {
				t.Errorf("a transfer to a dead member: %s", got)
			}
		}
		followers[1].Kill()
		began := time.Now()
		_, text := Page(t, leader.ClientURL+"/readyz")
		// In etcd two timers race.
		isTimeout := strings.Contains(text, "failed: context deadline exceeded") || strings.Contains(text, "failed: etcdserver: request timed out")
		if waited := time.Since(began); !isTimeout || waited < 6900*time.Millisecond {
			t.Errorf("after %s: %s", waited, text)
		}
	})
}
