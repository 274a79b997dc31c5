package runbooks

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// change sends a membership request at least once, and until the member list shows its effect. So it may be refused if it is repeated.
func (s *site) change(what string, request func(context.Context, pb.ClusterClient) error, size int) {
	s.insist(s.members[0], what, func(ctx context.Context) error {
		cluster := pb.NewClusterClient(s.members[0].Conn())
		refusal := request(ctx, cluster)
		list, err := cluster.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		if err == nil && len(list.Members) != size {
			return Wanted("%d members after the answer %v", len(list.Members), refusal)
		}
		return err
	})
}

func (s *site) remove(id uint64) {
	s.change("member remove", func(ctx context.Context, cluster pb.ClusterClient) error {
		_, err := cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: id})
		return err
	}, len(s.members)-1)
}

func (s *site) add(m *Server) {
	s.change("member add", func(ctx context.Context, cluster pb.ClusterClient) error {
		_, err := cluster.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{m.PeerURL}})
		return err
	}, len(s.members))
}

// join starts a member that was added, and wants all data from every member.
func (s *site) join(m *Server) {
	// The new member compares its flags with the member list of any peer, and a linearizable read brings each list up to date.
	s.holds(s.written, s.members[:2]...)
	m.Start(s.initialCluster(), "existing")
	s.serves(s.written)
}

func TestReplaceAMember(t *testing.T) {
	t.Parallel()
	usualTimings.compare(t, "on the same machine", func(s *site, around timing) {
		s.bootstrap(3)
		m := s.members[2]
		id := s.idOf(m)
		around(s, func() { s.shell(emptyDirectory, m) }, m)
		s.lacks(m, "data/*")

		s.remove(id)
		s.add(m)
		s.join(m)
	})

	compare(t, "on a new machine, while the old process runs", achieved, func(s *site) {
		s.ca = NewAuthority(s.t, "both ports")
		s.bootstrap(3)
		s.remove(s.idOf(s.members[2]))
		s.members[2] = s.machine("m3")
		s.add(s.members[2])
		s.join(s.members[2])
	})

	compare(t, "with each step repeated", achieved, func(s *site) {
		s.bootstrap(3)
		m := s.members[2]
		id := s.idOf(m)
		s.remove(id)
		s.remove(id)
		stopFirst(s, func() { s.shell("rm -rf data; rm -rf data", m) }, m)
		s.add(m)
		s.add(m)
		s.join(m)
	})

	compare(t, "with a start on the old data first", achieved, func(s *site) {
		s.bootstrap(3)
		m := s.members[2]
		id := s.idOf(m)
		stopFirst(s, func() { s.remove(id) }, m)
		s.add(m)

		m.Start(s.initialCluster(), "existing")
		m.AwaitExit(ReadyLimit)
		s.shell(emptyDirectory, m)
		s.join(m)
	})
}
