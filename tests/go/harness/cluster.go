package harness

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	// statusLimit is shorter than CallLimit, because some tests wait for it to see that a member does not answer.
	statusLimit = 10 * time.Second
	// attemptLimit is for a request that is repeated, and may go to a paused member.
	attemptLimit = 2 * time.Second
)

// Single starts one member and waits until it serves.
func Single(t testing.TB, binary string, flags ...string) *Server {
	t.Helper()
	s := NewServer(t, binary, "m0", flags...)
	s.Start("", "new")
	s.AwaitReady()
	return s
}

// Cluster is several members started together.
type Cluster struct {
	Members []*Server
	t       testing.TB
	initial string
}

// ClusterOf is a cluster of members that the test starts itself.
func ClusterOf(t testing.TB, members ...*Server) *Cluster { return &Cluster{Members: members, t: t} }

// StartCluster starts size members of one binary and waits until all serve.
func StartCluster(t testing.TB, binary string, size int, flags ...string) *Cluster {
	t.Helper()
	return StartClusterOf(t, binary, size, func(s *Server) { s.flags = append(s.flags, flags...) })
}

// StartClusterOf is StartCluster with members that are prepared one by one.
func StartClusterOf(t testing.TB, binary string, size int, prepare func(*Server)) *Cluster {
	t.Helper()
	c := &Cluster{t: t}
	var parts []string
	for i := range size {
		s := NewServer(t, binary, "m"+string(rune('0'+i)))
		prepare(s)
		c.Members = append(c.Members, s)
		parts = append(parts, s.Name+"="+s.PeerURL)
	}
	c.initial = strings.Join(parts, ",")
	c.StartAll()
	c.AwaitReady()
	return c
}

// StartAll starts every member that does not run.
func (c *Cluster) StartAll() {
	for _, s := range c.Members {
		if s.Ended() {
			c.Start(s)
		}
	}
}

// Start starts one member again on its folder.
func (c *Cluster) Start(s *Server) { s.Start(c.initial, "new") }

// Change stops a member with a signal, if it runs, and starts another program with its command line.
func (c *Cluster) Change(s *Server, signal os.Signal, binary string) {
	s.Signal(signal)
	s.AwaitExit(ReadyLimit)
	s.CloseConn()
	s.Install(binary)
	c.Start(s)
}

// AwaitReady waits for every member.
func (c *Cluster) AwaitReady() {
	c.t.Helper()
	for _, s := range c.Members {
		s.AwaitReady()
	}
}

// Ended tells whether no process runs for the member.
func (s *Server) Ended() bool {
	if s.command == nil {
		return true
	}
	select {
	case <-s.exited:
		return true
	default:
		return false
	}
}

// Status asks one member.
func (s *Server) Status() (*pb.StatusResponse, error) { return s.statusWithin(statusLimit) }

func (s *Server) statusWithin(limit time.Duration) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return pb.NewMaintenanceClient(s.Conn()).Status(ctx, &pb.StatusRequest{})
}

// Leader waits until some running member says that it leads, and gives it.
func (c *Cluster) Leader() *Server {
	c.t.Helper()
	var leader *Server
	Eventually(c.t, ReadyLimit, "a leader", func() error {
		for _, s := range c.Members {
			if s.Ended() {
				continue
			}
			if status, err := s.statusWithin(attemptLimit); err == nil && status.Leader != 0 && status.Leader == status.Header.MemberId {
				leader = s
				return nil
			}
		}
		return Wanted("no member leads")
	})
	return leader
}

// Followers are the running members other than the leader.
func (c *Cluster) Followers() []*Server {
	leader := c.Leader()
	var others []*Server
	for _, s := range c.Members {
		if s != leader && !s.Ended() {
			others = append(others, s)
		}
	}
	return others
}

// Equal waits until all members have the leader's revision, and wants one hash of everything up to there.
func (c *Cluster) Equal() {
	c.t.Helper()
	status, err := c.Leader().Status()
	if err != nil {
		c.t.Fatal(err)
	}
	revision := status.Header.Revision

	// A hash depends on the last compaction, and a client may compact between two calls.
	var hashes map[uint32][]string
	Eventually(c.t, ReadyLimit, "hashes after the same compaction", func() error {
		hashes = map[uint32][]string{}
		compactions := map[int64]bool{}
		for _, s := range c.Members {
			ctx, cancel := context.WithTimeout(context.Background(), CallLimit)
			reply, err := pb.NewMaintenanceClient(s.Conn()).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
			cancel()
			if rpctypes.Error(err) == rpctypes.ErrCompacted {
				if status, err := s.Status(); err == nil {
					revision = status.Header.Revision
				}
			}
			if err != nil {
				return Wanted("%s: %v", s.Name, err)
			}
			hashes[reply.Hash], compactions[reply.CompactRevision] = append(hashes[reply.Hash], s.Name), true
		}
		if len(compactions) > 1 {
			return Wanted("the members are compacted at %v", compactions)
		}
		return nil
	})
	if len(hashes) != 1 {
		c.t.Errorf("the members differ at revision %d: %v", revision, hashes)
	}
}
