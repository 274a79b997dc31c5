package cluster

import (
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// startUnreachable starts three members. The others cannot connect to the last one: nobody listens at its peer URL.
func startUnreachable(t *testing.T, binary string) *Cluster {
	return StartClusterOf(t, binary, 3, func(s *Server) {
		s.AddFlags("--snapshot-catchup-entries=5")
		if s.Name == "m2" {
			s.AddFlags("--listen-peer-urls", "http://"+Address(t))
		}
	})
}

// A member that reaches the others takes part in everything, even if they cannot connect to it: a closed port, address
// translation, a wrong URL.
func TestAMemberThatNobodyCanConnectTo(t *testing.T) {
	t.Parallel()
	for of, binary := range map[string]string{"etcd": Programs(t).Peer, "Quorate": Programs(t).Server} {
		t.Run(of, func(t *testing.T) {
			t.Parallel()
			c := startUnreachable(t, binary)
			first, hidden := c.Members[0], c.Members[2]
			for _, s := range c.Members {
				if _, err := Client(t, s).Put(within(t), "through", s.Name); err != nil {
					t.Errorf("through %s: %v", s.Name, err)
				}
			}
			// It can lead.
			status, err := hidden.Status()
			if err != nil {
				t.Fatal(err)
			}
			if leader := c.Leader(); leader != hidden {
				if _, err := pb.NewMaintenanceClient(leader.Conn()).MoveLeader(within(t), &pb.MoveLeaderRequest{TargetID: status.Header.MemberId}); err != nil {
					t.Fatal(err)
				}
			}
			Eventually(t, ReadyLimit, "the hidden member leads", func() error {
				if leader := c.Leader(); leader != hidden {
					return Wanted("%s leads", leader.Name)
				}
				return nil
			})
			if _, err := Client(t, first).Put(within(t), "under", "the hidden leader"); err != nil {
				t.Error(err)
			}
			// Its vote counts.
			c.Members[1].CloseConn()
			c.Members[1].Kill()
			if _, err := Client(t, first).Put(within(t), "with", "its vote"); err != nil {
				t.Errorf("no quorum of %s and %s: %v", first.Name, hidden.Name, err)
			}
			c.Start(c.Members[1])
			c.AwaitReady()
			c.Equal()
		})
	}
}

// Such a member gets a snapshot when it missed more than the others keep in their logs.
func TestAMemberThatNobodyCanConnectToCatchesUp(t *testing.T) {
	t.Parallel()
	c := startUnreachable(t, Programs(t).Server)
	hidden := c.Members[2]
	hidden.CloseConn()
	hidden.Kill()
	client := Client(t, c.Members[:2]...)
	for n := range 24 {
		if _, err := client.Put(within(t), fmt.Sprint("much/", n), strings.Repeat("v", 1<<20)); err != nil {
			t.Fatal(err)
		}
	}
	c.Start(hidden)
	hidden.AwaitReady()
	if !hidden.Logs("received and saved database snapshot") {
		t.Error("it caught up without a snapshot")
	}
	c.Equal()
}

// Such a member can join a running cluster.
func TestAMemberThatNobodyCanConnectToJoins(t *testing.T) {
	t.Parallel()
	for of, binary := range map[string]string{"etcd": Programs(t).Peer, "Quorate": Programs(t).Server} {
		t.Run(of, func(t *testing.T) {
			t.Parallel()
			c := StartCluster(t, binary, 1)
			hidden := NewServer(t, binary, "hidden", "--listen-peer-urls", "http://"+Address(t))
			client := Client(t, c.Members[0])
			if _, err := client.Put(within(t), "k", "v"); err != nil {
				t.Fatal(err)
			}
			if _, err := client.MemberAdd(within(t), []string{hidden.PeerURL}); err != nil {
				t.Fatal(err)
			}
			hidden.Start(initial(c.Members[0], hidden), "existing")
			hidden.AwaitReady()
			if got, err := Client(t, hidden).Get(within(t), "k"); err != nil || len(got.Kvs) != 1 {
				t.Errorf("%v, %v", got, err)
			}
			c.Members = append(c.Members, hidden)
			c.Equal()
		})
	}
}
