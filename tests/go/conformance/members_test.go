package conformance

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// A voter is let in where the quorum outlives it, though it is down itself.
func TestAdditionsWhileMembersAreDown(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		for _, c := range []struct {
			size, down int
			wanted     string
		}{
			{3, 1, "Unavailable: etcdserver: unhealthy cluster"}, {4, 1, ""}, {5, 1, ""}, {5, 2, "Unavailable: etcdserver: unhealthy cluster"},
		} {
			t.Run(fmt.Sprint(filepath.Base(binary), " ", c.down, " of ", c.size), func(t *testing.T) {
				t.Parallel()
				cluster := StartCluster(t, binary, c.size)
				s, followers := NewSide(cluster.Leader()), cluster.Followers()
				add := func(url string, isLearner bool) (uint64, error) {
					ctx, cancel := s.Context()
					defer cancel()
					reply, err := s.Cluster.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{url}, IsLearner: isLearner})
					return reply.GetMember().GetID(), err
				}
				// Nobody is let in before the members have been connected for five seconds.
				var learner uint64
				Eventually(t, ReadyLimit, "members that know each other", func() (err error) {
					learner, err = add("http://127.0.0.1:9", true)
					return err
				})
				ctx, cancel := s.Context()
				defer cancel()
				Must(t, only(s.Cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: learner})))
				for _, member := range followers[:c.down] {
					member.Kill()
				}
				Eventually(t, ReadyLimit, "the loss of those that are down", func() error {
					lost := 0
					for name, count := range samples(t, s) {
						if strings.HasPrefix(name, "etcd_network_disconnected_peers_total{") && count != "0" {
							lost++
						}
					}
					// etcd counts the learner's end as well, or not.
					if lost < c.down {
						return Wanted("%d lost", lost)
					}
					return nil
				})
				_, err := add("http://127.0.0.1:10", false)
				if c.wanted != "" && RenderError(err) != c.wanted {
					t.Errorf("wanted %q, got %q", c.wanted, RenderError(err))
				}
				if c.wanted == "" && err != nil {
					// Some of those that are left may have come later than the others.
					Eventually(t, ReadyLimit, "the addition", func() error {
						_, err := add("http://127.0.0.1:10", false)
						return err
					})
				}
			})
		}
	}
}

func TestMembers(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Each(t, []Script{
		{"list", func(_ *testing.T, s *Side) {
			DoScrubbed(s, own, s.Cluster.MemberList, &pb.MemberListRequest{})
			DoScrubbed(s, own, s.Cluster.MemberList, &pb.MemberListRequest{Linearizable: true})
		}},
		{"the list's facts", func(t *testing.T, s *Side) {
			reply, err := s.Cluster.MemberList(t.Context(), &pb.MemberListRequest{})
			Must(t, err)
			m := reply.Members[0]
			s.Note("the answering member is listed", fmt.Sprint(m.ID == reply.Header.MemberId))
			s.Note("its URLs", fmt.Sprint(m.PeerURLs[0] == s.Server.PeerURL, m.ClientURLs[0] == s.Server.ClientURL))
			s.Note("revision and term of a new cluster", fmt.Sprint(reply.Header.Revision, reply.Header.RaftTerm))
		}},
		{"refused changes", func(t *testing.T, s *Side) {
			reply, err := s.Cluster.MemberList(t.Context(), &pb.MemberListRequest{})
			Must(t, err)
			self := reply.Members[0].ID
			Do(s, s.Cluster.MemberRemove, &pb.MemberRemoveRequest{ID: 4711})
			Do(s, s.Cluster.MemberRemove, &pb.MemberRemoveRequest{})
			Do(s, s.Cluster.MemberUpdate, &pb.MemberUpdateRequest{ID: 4711, PeerURLs: []string{"http://127.0.0.1:1"}})
			Do(s, s.Cluster.MemberPromote, &pb.MemberPromoteRequest{ID: 4711})
			for _, urls := range [][]string{nil, {""}, {"nonsense"}, {"127.0.0.1:1"}, {"http://"}, {"http://127.0.0.1"}, {"http://127.0.0.1:1/path"}, {"ftp://127.0.0.1:1"}} {
				Do(s, s.Cluster.MemberAdd, &pb.MemberAddRequest{PeerURLs: urls})
				Do(s, s.Cluster.MemberUpdate, &pb.MemberUpdateRequest{ID: 4711, PeerURLs: urls})
			}
			_, err = s.Cluster.MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{s.Server.PeerURL}})
			s.Note("add the own URL", RenderError(err))
			_, err = s.Cluster.MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{s.Server.PeerURL}, IsLearner: true})
			s.Note("add the own URL as a learner", RenderError(err))
			_, err = s.Cluster.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: self})
			s.Note("promote a voter", RenderError(err))
			_, err = s.Cluster.MemberRemove(t.Context(), &pb.MemberRemoveRequest{ID: self})
			s.Note("remove the last voter", RenderError(err))
		}},
		{"learner", func(t *testing.T, s *Side) {
			reply, _ := DoScrubbed(s, inAnyOrder, s.Cluster.MemberAdd, &pb.MemberAddRequest{PeerURLs: []string{"http://127.0.0.1:9"}, IsLearner: true})
			DoScrubbed(s, inAnyOrder, s.Cluster.MemberList, &pb.MemberListRequest{})
			Do(s, s.Cluster.MemberAdd, &pb.MemberAddRequest{PeerURLs: []string{"http://127.0.0.1:10"}, IsLearner: true})
			Do(s, s.Cluster.MemberAdd, &pb.MemberAddRequest{PeerURLs: []string{"http://127.0.0.1:9"}})
			id := reply.GetMember().GetID()
			_, err := s.Cluster.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: id})
			s.Note("promote a learner that never started", RenderError(err))
			updated, err := s.Cluster.MemberUpdate(t.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{"http://127.0.0.1:11"}})
			s.Note("update", Render(updated, inAnyOrder)+RenderError(err))
			_, err = s.Cluster.MemberUpdate(t.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: []string{s.Server.PeerURL}})
			s.Note("update to another's URL", RenderError(err))
			_, err = s.Maintenance.MoveLeader(t.Context(), &pb.MoveLeaderRequest{TargetID: id})
			s.Note("move the lead to a learner", RenderError(err))
			removed, err := s.Cluster.MemberRemove(t.Context(), &pb.MemberRemoveRequest{ID: id})
			s.Note("remove", Render(removed, inAnyOrder)+RenderError(err))
			_, err = s.Cluster.MemberRemove(t.Context(), &pb.MemberRemoveRequest{ID: id})
			s.Note("remove again", RenderError(err))
			Do(s, s.KV.Put, put("still", "writes"))
		}},
	})
}

// --max-learners is how many learners there may be, and not one more.
func TestTheBoundOnLearnersIsWhatIsAsked(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--max-learners=2")
	pair.Both(t, func(t *testing.T, s *Side) {
		var last uint64
		add := func(number int) {
			ctx, cancel := s.Context()
			defer cancel()
			request := &pb.MemberAddRequest{PeerURLs: []string{fmt.Sprint("http://127.0.0.1:", number)}, IsLearner: true}
			reply, err := s.Cluster.MemberAdd(ctx, request)
			s.Note(fmt.Sprint("learner ", number), RenderError(err))
			if err == nil {
				last = reply.Member.ID
			}
		}
		add(1)
		add(2)
		add(3)
		ctx, cancel := s.Context()
		defer cancel()
		_, err := s.Cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: last})
		s.Note("one goes", RenderError(err))
		add(4)
		add(5)
	})
}
