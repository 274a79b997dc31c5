package runbooks

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// force restarts the first member with --force-new-cluster, which stays in its settings, and gives up the others.
func (s *site) force(lost ...*Server) {
	survivor := s.members[0]
	s.holds(s.written, s.members...)

	// The others must commit nothing that the survivor lacks, or it rightly refuses the flag.
	survivor.AwaitTimeMark()
	s.stop(syscall.SIGKILL, lost...)
	// etcd drops the entries that it does not know to be committed, and a stop makes it store that.
	s.stop(syscall.SIGTERM, survivor)

	survivor.AddFlags("--force-new-cluster")
	s.start(survivor)
	s.members = s.members[:1]
	s.serves(s.written)
}

// grow adds a member on a new machine.
func (s *site) grow(name string) {
	m := s.machine(name)
	s.members = append(s.members, m)
	s.insist(s.members[0], "member add", func(ctx context.Context) error {
		_, err := pb.NewClusterClient(s.members[0].Conn()).MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{m.PeerURL}})
		return err
	})
	m.Start(s.initialCluster(), "existing")
	s.serves(s.written)
	s.write()
}

func TestForceANewCluster(t *testing.T) {
	t.Parallel()
	compare(t, "and grow again", achieved, func(s *site) {
		s.bootstrap(3)
		s.force(s.members[1:]...)
		s.grow("m3")
	})
	compare(t, "while another survivor runs", achieved, func(s *site) {
		s.bootstrap(5)
		s.force(s.members[2:]...)
	})
	compare(t, "twice in a cluster of two", achieved, func(s *site) {
		s.bootstrap(2)
		s.force(s.members[1])
		s.grow("m2")
		s.force(s.members[1])
	})

	compare(t, "and leave the flag", achieved, func(s *site) {
		s.bootstrap(1)
		s.force()
		s.grow("m1")
		s.grow("m2")
		forced := s.members[0]
		s.stop(syscall.SIGTERM, forced)
		slices.Reverse(s.members)
		s.write()
		s.start(forced)
		s.holds(s.written, forced)
	})
}

func TestBootstrapWithTwoOfThree(t *testing.T) {
	t.Parallel()
	compare(t, "and start the third later", achieved, func(s *site) {
		for number := range 3 {
			s.members = append(s.members, s.machine(fmt.Sprint("m", number)))
		}
		s.start(s.members[:2]...)
		s.write()
		s.start(s.members[2])
		s.serves(s.written)
	})
}
