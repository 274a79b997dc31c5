package conformance

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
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

// Every member has the same hash at every revision that is left, and it is etcd's: with keys that were deleted and written
// again, before and after compactions (one at a deletion) and defragmentation.
func TestHashesOfAllMembers(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	found := map[string][]string{}
	for _, binary := range []string{programs.Peer, programs.Server} {
		cluster := StartCluster(t, binary, 3)
		s := NewSide(cluster.Leader())
		ctx, cancel := context.WithTimeout(t.Context(), 2*ReadyLimit)
		defer cancel()
		hashes := func(what string, from, to int64) {
			for revision := from; revision <= to; revision++ {
				var shown []string
				// etcd compacts in its own time, and hashes otherwise until that is done.
				Eventually(t, ReadyLimit, fmt.Sprint(what, ", one hash of revision ", revision), func() error {
					shown = nil
					for _, member := range cluster.Members {
						reply, err := pb.NewMaintenanceClient(member.Conn()).HashKV(ctx, &pb.HashKVRequest{Revision: revision})
						if err != nil {
							return err
						}
						shown = append(shown, fmt.Sprint(reply.Hash, reply.CompactRevision, reply.HashRevision))
					}
					slices.Sort(shown)
					if shown = slices.Compact(shown); len(shown) != 1 {
						return Wanted("%v", shown)
					}
					return nil
				})
				found[binary] = append(found[binary], fmt.Sprint(what, " ", revision, ": ", shown))
			}
		}
		for number := range 20 {
			key := fmt.Sprint("k", number%4)
			if number%5 == 4 {
				Must(t, only(s.KV.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: bytesOf(key)})))
			} else {
				Must(t, only(s.KV.Put(ctx, put(key, fmt.Sprint(number)))))
			}
		}
		hashes("all", 1, 20)
		// Revision 11 deletes k1.
		for _, revision := range []int64{7, 11} {
			Must(t, only(s.KV.Compact(ctx, &pb.CompactionRequest{Revision: revision, Physical: true})))
			hashes(fmt.Sprint("compacted at ", revision), revision, 20)
		}
		for _, member := range cluster.Members {
			Must(t, only(pb.NewMaintenanceClient(member.Conn()).Defragment(ctx, &pb.DefragmentRequest{})))
		}
		hashes("defragmented", 11, 20)
	}
	for number, expected := range found[programs.Peer] {
		if got := found[programs.Server][number]; got != expected {
			t.Errorf("etcd: %s\nours: %s", expected, got)
		}
	}
}

// etcd_server_is_learner tells dashboards what a member is: when it joined by a snapshot, was started again, was promoted,
// and was started again after that.
func TestTheLearnersMetric(t *testing.T) {
	t.Parallel()
	programs := Programs(t)
	for _, binary := range []string{programs.Peer, programs.Server} {
		t.Run(filepath.Base(binary), func(t *testing.T) {
			t.Parallel()
			first := Single(t, binary, "--snapshot-count=5", "--snapshot-catchup-entries=1")
			s := NewSide(first)
			for number := range 20 {
				Must(t, only(s.KV.Put(t.Context(), put("k", fmt.Sprint(number)))))
			}
			second := NewServer(t, binary, "second")
			added, err := s.Cluster.MemberAdd(t.Context(), &pb.MemberAddRequest{PeerURLs: []string{second.PeerURL}, IsLearner: true})
			Must(t, err)
			shows := func(when string, learns string) {
				Eventually(t, ReadyLimit, when, func() error {
					text := read(second, "/metrics")
					if !strings.Contains(text, "\netcd_server_is_learner "+learns+"\n") || !strings.Contains(text, "\netcd_debugging_mvcc_current_revision 21\n") {
						return Wanted("is_learner %s at revision 21", learns)
					}
					return nil
				})
			}
			again := func() {
				second.CloseConn()
				second.Kill()
				second.Start("m0="+first.PeerURL+",second="+second.PeerURL, "existing")
			}
			again()
			shows("a learner that joined", "1")
			again()
			shows("a learner that was started again", "1")
			Eventually(t, ReadyLimit, "the promotion", func() error {
				return only(s.Cluster.MemberPromote(t.Context(), &pb.MemberPromoteRequest{ID: added.Member.ID}))
			})
			shows("a voter", "0")
			again()
			shows("a voter that was started again", "0")
		})
	}
}

// The pages for whoever looks into a server: figures as JSON, and with --log-level=debug the latest calls, of which none
// shows a password.
func TestDebugPages(t *testing.T) {
	t.Parallel()
	const secret = "open-sesame"
	pair := NewPair(t, "--log-level=debug", "--bcrypt-cost=4")
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.Auth.UserAdd, &pb.AuthUserAddRequest{Name: "u", Password: secret})
		Do(s, s.Auth.UserChangePassword, &pb.AuthUserChangePasswordRequest{Name: "u", Password: secret})
		page(t, s, "POST", "/v3/auth/user/changepw", `{"name":"u","password":"`+secret+`"}`)
		for _, path := range []string{"/debug/vars", "/debug/requests", "/debug/requests?fam=grpc.Recv.Auth&b=0&exp=1", "/debug/events"} {
			code, headers, text := ask(t, s, "GET", path, "")
			s.Note(path, fmt.Sprint(code, headers.Get("Content-Type"), strings.Contains(text, secret), strings.HasPrefix(text, "{\n")))
		}
		s.Note("the log", fmt.Sprint(strings.Contains(s.Server.LogText(), secret)))
	})
}
