package conformance

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/reflect/protoreflect"

	. "quorate/tests/harness"
)

// sizes shows what depends on the storage.
var sizes = Identity.With(Scrub{
	"dbSize": Presence, "dbSizeInUse": Presence, "leader": Presence, "StatusResponse.raftTerm": Presence,
	"raftIndex": Presence, "raftAppliedIndex": Presence, "StatusResponse.errors": spaced,
})

// spaced shows texts with single blanks: Go's protobuf library puts one or two between fields, by chance of the build.
func spaced(v protoreflect.Value) string {
	var texts []string
	for i := range v.List().Len() {
		texts = append(texts, strings.Join(strings.Fields(v.List().Get(i).String()), " "))
	}
	return fmt.Sprintf("%q", texts)
}

func TestMaintenance(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.AwaitVersions(t)
	pair.Each(t, []Script{
		{"status", func(t *testing.T, s *Side) {
			seed(s)
			s.Server.AwaitTimeMark()
			DoScrubbed(s, sizes, s.Maintenance.Status, &pb.StatusRequest{})
			status, err := s.Maintenance.Status(t.Context(), &pb.StatusRequest{})
			Must(t, err)
			s.Note("leads itself", fmt.Sprint(status.Leader == status.Header.MemberId, status.RaftTerm == status.Header.RaftTerm))
			s.Note("applied up to the index", fmt.Sprint(status.RaftIndex-status.RaftAppliedIndex))
			s.Note("in use is no more than all", fmt.Sprint(status.DbSizeInUse <= status.DbSize))
		}},
		{"hashkv", func(_ *testing.T, s *Side) {
			for _, revision := range []int64{0, 1, 2, 7, 14, 15, 16, 17, -1, 1 << 62} {
				Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{Revision: revision})
			}
		}},
		{"hash", func(_ *testing.T, s *Side) {
			DoScrubbed(s, Identity.With(Scrub{"hash": Presence}), s.Maintenance.Hash, &pb.HashRequest{})
		}},
		{"defragment", func(_ *testing.T, s *Side) {
			Do(s, s.Maintenance.Defragment, &pb.DefragmentRequest{})
			Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{})
			Do(s, s.KV.Range, all())
		}},
		{"alarm", func(t *testing.T, s *Side) {
			alarms := Identity.With(Scrub{"AlarmMember.memberID": Presence})
			ask := func(r *pb.AlarmRequest) { DoScrubbed(s, alarms, s.Maintenance.Alarm, r) }
			ask(&pb.AlarmRequest{})
			ask(&pb.AlarmRequest{Alarm: pb.AlarmType_NOSPACE})
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE})
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 5, Alarm: pb.AlarmType_NOSPACE})
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 5, Alarm: pb.AlarmType_NOSPACE})
			ask(&pb.AlarmRequest{})
			ask(&pb.AlarmRequest{MemberID: 5})
			ask(&pb.AlarmRequest{MemberID: 6})
			ask(&pb.AlarmRequest{Alarm: pb.AlarmType_CORRUPT})
			DoScrubbed(s, sizes, s.Maintenance.Status, &pb.StatusRequest{})
			Do(s, s.KV.Put, put("no", "space"))
			Do(s, s.KV.Txn, succeed(opPut("no", "space")))
			Do(s, s.KV.Txn, succeed(opRange(get("a"))))
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 1, TTL: 100})
			Do(s, s.KV.Range, get("a"))
			Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("a")})
			Do(s, s.KV.Txn, succeed(opDelete("b", "")))
			Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 5})
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 6, Alarm: pb.AlarmType_NOSPACE})
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 5, Alarm: pb.AlarmType_NOSPACE})
			ask(&pb.AlarmRequest{})
			Do(s, s.KV.Put, put("there is", "space"))
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 5, Alarm: pb.AlarmType_CORRUPT})
			Do(s, s.KV.Put, put("a", "corrupt"))
			Do(s, s.KV.Range, get("c"))
			Do(s, s.KV.Txn, succeed(opRange(get("c"))))
			Do(s, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("c")})
			Do(s, s.KV.Compact, &pb.CompactionRequest{Revision: 6})
			Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 2, TTL: 100})
			Do(s, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 2})
			ask(&pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 5, Alarm: pb.AlarmType_CORRUPT})
			Do(s, s.KV.Put, put("a", "well again"))
			Do(s, s.Maintenance.HashKV, &pb.HashKVRequest{})
		}},
		{"move leader", func(t *testing.T, s *Side) {
			Do(s, s.Maintenance.MoveLeader, &pb.MoveLeaderRequest{TargetID: 4711})
			Do(s, s.Maintenance.MoveLeader, &pb.MoveLeaderRequest{})
		}},
		{"downgrade", func(_ *testing.T, s *Side) {
			downgrade(t, s)
		}},
		{"snapshot", func(t *testing.T, s *Side) {
			ctx, cancel := s.Context()
			defer cancel()
			stream, err := s.Maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
			Must(t, err)
			var body []byte
			version, left := "", uint64(0)
			for {
				part, err := stream.Recv()
				if err == io.EOF {
					break
				}
				Must(t, err)
				if version == "" {
					version = part.Version
				}
				body, left = append(body, part.Blob...), part.RemainingBytes
			}
			if len(body) < sha256.Size {
				t.Errorf("a snapshot of %d bytes", len(body))
				return
			}
			content, sum := body[:len(body)-sha256.Size], body[len(body)-sha256.Size:]
			s.Note("version, remaining, sum, pages", fmt.Sprint(version, left, sha256.Sum256(content) == [32]byte(sum), len(content)%512))
		}},
	})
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

// Scripts defragment when much of the file is free, and look at the size afterwards.
func TestDefragmentingShrinksTheDatabase(t *testing.T) {
	t.Parallel()
	pair := NewPair(t)
	pair.Both(t, func(t *testing.T, s *Side) {
		const values = 480
		var revision int64
		// Every third value is replaced, so no file of ours is half dead, which would make it shrink by itself.
		for i := range values {
			reply, err := s.KV.Put(t.Context(), &pb.PutRequest{Key: fmt.Appendf(nil, "%d", i*2/3), Value: make([]byte, 64<<10)})
			Must(t, err)
			revision = reply.Header.Revision
		}
		_, err := s.KV.Compact(t.Context(), &pb.CompactionRequest{Revision: revision, Physical: true})
		Must(t, err)
		status := func() *pb.StatusResponse {
			reply, err := s.Maintenance.Status(t.Context(), &pb.StatusRequest{})
			Must(t, err)
			return reply
		}
		// etcd counts pages as free only after a later write.
		var before *pb.StatusResponse
		Eventually(t, ReadyLimit, "free space", func() error {
			Must(t, only(s.KV.Put(t.Context(), &pb.PutRequest{Key: bytesOf("later")})))
			if before = status(); before.DbSizeInUse*10 >= before.DbSize*8 {
				return Wanted("a fifth of %v", before)
			}
			return nil
		})
		_, err = s.Maintenance.Defragment(t.Context(), &pb.DefragmentRequest{})
		Must(t, err)
		after := status()
		s.Note("little is free", fmt.Sprint(after.DbSizeInUse*10 > after.DbSize*9))
		s.Note("it shrank", fmt.Sprint(after.DbSize*10 < before.DbSize*8))
	})
}
