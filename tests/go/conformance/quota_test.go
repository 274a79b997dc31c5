package conformance

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	. "quorate/tests/harness"
)

// An empty store is far below a quota of 52 KiB, which a few values of 4 KiB fill; compaction makes room for more. With a
// quota that is below anything, users and roles can still be made.
func TestSmallQuotas(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--quota-backend-bytes=53248", "--bcrypt-cost=4")
	pair.Both(t, func(t *testing.T, s *Side) {
		put4 := func() error {
			ctx, cancel := s.Context()
			defer cancel()
			_, err := s.KV.Put(ctx, &pb.PutRequest{Key: bytesOf("k"), Value: make([]byte, 4096)})
			return err
		}
		Must(t, put4())
		// etcd learns of its file's size with each commit, every 100 ms.
		var refused error
		for began := time.Now(); refused == nil && time.Since(began) < ReadyLimit; {
			refused = put4()
		}
		s.Note("filled", RenderError(refused))
		ctx, cancel := s.Context()
		defer cancel()
		status, err := s.Maintenance.Status(ctx, &pb.StatusRequest{})
		Must(t, err)
		_, err = s.KV.Compact(ctx, &pb.CompactionRequest{Revision: status.Header.Revision, Physical: true})
		Must(t, err)
		_, err = s.Maintenance.Defragment(ctx, &pb.DefragmentRequest{})
		Must(t, err)
		// As `alarm disarm`: each by its member. etcd raises it behind the refusal, and so perhaps behind this.
		Eventually(t, ReadyLimit, "a small put", func() error {
			ctx, cancel := s.Context()
			defer cancel()
			raised, err := s.Maintenance.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_GET})
			if err != nil {
				return err
			}
			for _, alarm := range raised.Alarms {
				request := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: alarm.MemberID, Alarm: alarm.Alarm}
				if _, err := s.Maintenance.Alarm(ctx, request); err != nil {
					return err
				}
			}
			_, err = s.KV.Put(ctx, put("small", "value"))
			return err
		})
	})
	tiny := NewPair(t, "--quota-backend-bytes=5120", "--bcrypt-cost=4")
	tiny.Both(t, func(t *testing.T, s *Side) {
		ctx, cancel := s.Context()
		defer cancel()
		_, err := s.Auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "p"})
		s.Note("user", RenderError(err))
		_, err = s.Auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "root"})
		s.Note("role", RenderError(err))
		_, err = s.Auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
		s.Note("grant", RenderError(err))
		_, err = s.Auth.AuthEnable(ctx, &pb.AuthEnableRequest{})
		s.Note("enable", RenderError(err))
	})
}

// A full store refuses what would grow it, goes on with the rest, and is well again after compaction and disarm.
func TestQuota(t *testing.T) {
	t.Parallel()
	pair := NewPairOf(t, func(s *Server) {
		s.AddFlags("--quota-backend-bytes", "2000000")
		// Ours would take the alarm back by itself once there is room. Etcd takes no notice of a variable that it does not know.
		s.Environment = []string{"ETCD_QUORATE_STICKY_NOSPACE=true"}
	})
	full := Identity.With(Scrub{"ResponseHeader.revision": Presence, "AlarmMember.memberID": Presence})
	pair.Both(t, func(t *testing.T, s *Side) {
		Do(s, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 5, TTL: 1000})
		value := make([]byte, 50_000)
		var refused error
		for range 200 {
			if _, refused = s.KV.Put(t.Context(), &pb.PutRequest{Key: bytesOf("same"), Value: value}); refused != nil {
				break
			}
		}
		s.Note("filled", RenderError(refused))
		ask := func(r *pb.AlarmRequest) { DoScrubbed(s, full, s.Maintenance.Alarm, r) }
		ask(&pb.AlarmRequest{})
		DoScrubbed(s, full, s.KV.Put, put("k", "v"))
		DoScrubbed(s, full, s.KV.Txn, succeed(opPut("k", "v")))
		DoScrubbed(s, full, s.KV.Txn, &pb.TxnRequest{Compare: []*pb.Compare{version("k", pb.Compare_EQUAL, 9)}, Success: []*pb.RequestOp{opPut("k", "v")}})
		DoScrubbed(s, full, s.Lease.LeaseGrant, &pb.LeaseGrantRequest{ID: 6, TTL: 1000})
		DoScrubbed(s, full, s.Lease.LeaseRevoke, &pb.LeaseRevokeRequest{ID: 5})
		DoScrubbed(s, full, s.KV.Range, get("nosuch"))
		DoScrubbed(s, full, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("nosuch")})
		DoScrubbed(s, full, s.KV.DeleteRange, &pb.DeleteRangeRequest{Key: bytesOf("same")})
		status, err := s.Maintenance.Status(t.Context(), &pb.StatusRequest{})
		Must(t, err)
		s.Note("quota", fmt.Sprint(status.DbSizeQuota, len(status.Errors)))
		_, err = s.KV.Compact(t.Context(), &pb.CompactionRequest{Revision: status.Header.Revision, Physical: true})
		Must(t, err)
		_, err = s.Maintenance.Defragment(t.Context(), &pb.DefragmentRequest{})
		Must(t, err)
		DoScrubbed(s, full, s.KV.Put, put("k", "v"))
		ask(&pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE})
		ask(&pb.AlarmRequest{})
		DoScrubbed(s, full, s.KV.Put, put("k", "v"))
	})
}

func TestOneLargeValueRaisesTheAlarm(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		s := Single(t, binary, "--quota-backend-bytes=1048576")
		client := Client(t, s)
		// The store has room for smaller values, so our alarm ends by itself and may be gone when it is listed.
		Eventually(t, ReadyLimit, "an alarm after a refusal", func() error {
			refusal := only(client.Put(t.Context(), "large", strings.Repeat("v", 1_200_000)))
			listed, err := client.AlarmList(t.Context())
			Must(t, err)
			if refusal == nil || len(listed.Alarms) != 1 || listed.Alarms[0].Alarm != pb.AlarmType_NOSPACE {
				return Wanted("%v, with the alarms %v", refusal, listed.Alarms)
			}
			return nil
		})
	})
}

// Alerts that were written for etcd 3.5 look for these lines.
func TestAlarmsAreLogged(t *testing.T) {
	t.Parallel()
	s := OursAlone(t)
	request := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 7, Alarm: pb.AlarmType_NOSPACE}
	Must(t, only(s.Maintenance.Alarm(t.Context(), request)))
	s.Server.AwaitLog("alarm raised")
	request.Action = pb.AlarmRequest_DEACTIVATE
	Must(t, only(s.Maintenance.Alarm(t.Context(), request)))
	s.Server.AwaitLog("alarm disarmed")
}
