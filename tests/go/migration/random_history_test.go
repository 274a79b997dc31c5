package migration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	. "quorate/tests/harness"
)

// tenants are the names of users, of their roles, and of the prefixes of their keys.
var tenants = []string{"a", "b", "c"}

// randomHistory sends random requests to one etcd. Many are meant to fail, so it ignores their errors.
type randomHistory struct {
	*rand.Rand
	t *testing.T
	s *Server
	// isOdd adds the requests about which releases of etcd disagree.
	isOdd bool
	// logins has each user's latest token, which may be outdated.
	logins   map[string]context.Context
	revision int64
}

func (h *randomHistory) oneIn(n int) bool { return h.IntN(n) == 0 }
func (h *randomHistory) tenant() string   { return tenants[h.IntN(len(tenants))] }

// login returns a context with a new token, or with none if the login fails.
func (h *randomHistory) login(user string) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 4*ReadyLimit)
	h.t.Cleanup(cancel)
	if reply, err := pb.NewAuthClient(h.s.Conn()).Authenticate(ctx, &pb.AuthenticateRequest{Name: user, Password: "secret"}); err == nil {
		ctx = metadata.AppendToOutgoingContext(ctx, "token", reply.Token)
	}
	h.logins[user] = ctx
	return ctx
}

func (h *randomHistory) as(user string) context.Context {
	if ctx := h.logins[user]; ctx != nil && h.oneIn(2) {
		return ctx
	}
	return h.login(user)
}

func (h *randomHistory) key(tenant string) []byte {
	if h.isOdd && h.oneIn(4) {
		tenant = h.tenant()
	}
	return fmt.Append(nil, tenant, h.IntN(4))
}

// lease returns one of the tenant's two lease ids.
func (h *randomHistory) lease(tenant string) int64 { return 2*int64(tenant[0]) + h.Int64N(2) }

func (h *randomHistory) put(tenant string) *pb.PutRequest {
	put := &pb.PutRequest{Key: h.key(tenant), PrevKv: h.oneIn(4), IgnoreValue: h.oneIn(10)}
	if !put.IgnoreValue {
		put.Value = fmt.Append(nil, h.Uint32())
	}
	if h.oneIn(3) {
		put.Lease = h.lease(tenant)
	}
	return put
}

// txn compares a revision, so that one wrong decision changes later ones.
func (h *randomHistory) txn(tenant string) *pb.TxnRequest {
	read := &pb.RangeRequest{Key: h.key(tenant)}
	txn := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: h.key(tenant), Target: pb.Compare_MOD, Result: pb.Compare_LESS,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: h.revision - h.Int64N(5)}}},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: h.put(tenant)}}},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: read}}},
	}
	if h.isOdd && h.oneIn(4) {
		read.Revision = h.Int64N(2*h.revision + 1)
		txn.Success = append(txn.Success, txn.Failure...)
	}
	if h.isOdd && h.oneIn(4) {
		return &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}}}
	}
	return txn
}

func (h *randomHistory) write(ctx context.Context, tenant string) {
	kv, leases := pb.NewKVClient(h.s.Conn()), pb.NewLeaseClient(h.s.Conn())
	switch h.IntN(11) {
	case 0:
		kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: h.key(tenant), RangeEnd: h.key(tenant), PrevKv: h.oneIn(2)})
	case 1:
		leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: h.lease(tenant)})
	case 2, 3:
		leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: h.lease(tenant), TTL: 3600 + h.Int64N(100)})
	case 4, 5, 6:
		kv.Txn(ctx, h.txn(tenant))
	default:
		reply, _ := kv.Put(ctx, h.put(tenant))
		h.revision = max(h.revision, reply.GetHeader().GetRevision())
	}
}

// admit adds whatever a tenant lacks.
func (h *randomHistory) admit(ctx context.Context, tenant string) {
	permission := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(tenant), RangeEnd: []byte(tenant + "~")}
	if h.isOdd {
		permission.PermType = authpb.Permission_Type(h.IntN(3))
	}
	auth := pb.NewAuthClient(h.s.Conn())
	auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: tenant, Password: "secret"})
	auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: tenant})
	auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: tenant, Perm: permission})
	auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: tenant, Role: tenant})
}

func (h *randomHistory) changeAuth(ctx context.Context, tenant string) {
	auth := pb.NewAuthClient(h.s.Conn())
	switch h.IntN(14) {
	case 0:
		auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: tenant})
	case 1:
		auth.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: tenant})
	case 2:
		auth.UserRevokeRole(ctx, &pb.AuthUserRevokeRoleRequest{Name: tenant, Role: tenant})
	case 3:
		auth.RoleRevokePermission(ctx, &pb.AuthRoleRevokePermissionRequest{Role: tenant, Key: []byte(tenant), RangeEnd: []byte(tenant + "~")})
	case 4:
		auth.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: tenant, Password: "secret"})
	case 5:
		auth.AuthDisable(ctx, &pb.AuthDisableRequest{})
		h.write(h.login("nobody"), tenant)
		auth.AuthEnable(h.login("root"), &pb.AuthEnableRequest{})
	case 6, 7:
		auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: tenant, Role: h.tenant()})
	default:
		h.admit(ctx, tenant)
	}
}

func (h *randomHistory) writeDuringAlarm() {
	root, maintenance := h.login("root"), pb.NewMaintenanceClient(h.s.Conn())
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: pb.AlarmType(1 + h.IntN(2))}
	_, err := maintenance.Alarm(root, alarm)
	Must(h.t, err)

	for range 3 {
		h.write(root, h.tenant())
	}
	if h.isOdd {
		h.write(h.as(h.tenant()), h.tenant())
	}

	alarm.Action = pb.AlarmRequest_DEACTIVATE
	_, err = maintenance.Alarm(root, alarm)
	Must(h.t, err)
}

// changeMembers uses learners that never start, so that the member keeps its quorum.
func (h *randomHistory) changeMembers() {
	root, cluster := h.login("root"), pb.NewClusterClient(h.s.Conn())
	list, err := cluster.MemberList(root, &pb.MemberListRequest{})
	Must(h.t, err)

	at := slices.IndexFunc(list.Members, (*pb.Member).GetIsLearner)
	switch {
	case h.oneIn(5):
		cluster.MemberAdd(root, &pb.MemberAddRequest{PeerURLs: []string{h.s.PeerURL}})
	case at < 0 || h.isOdd && h.oneIn(3):
		cluster.MemberAdd(root, &pb.MemberAddRequest{PeerURLs: []string{"http://" + Address(h.t)}, IsLearner: true})
	default:
		cluster.MemberRemove(root, &pb.MemberRemoveRequest{ID: list.Members[at].ID})
	}
}

func (h *randomHistory) step() {
	tenant := h.tenant()
	switch h.IntN(25) {
	case 0:
		h.writeDuringAlarm()
	case 1:
		h.changeMembers()
	case 2:
		user := []string{"root", tenant, "nobody"}[h.IntN(3)]
		pb.NewKVClient(h.s.Conn()).Compact(h.as(user), &pb.CompactionRequest{Revision: max(1, h.revision-h.Int64N(9))})
	case 3, 4, 5:
		h.changeAuth(h.as("root"), tenant)
	case 6:
		h.changeAuth(h.as(tenant), tenant)
	case 7:
		h.write(h.as("nobody"), tenant)
	case 8, 9:
		h.write(h.as(h.tenant()), tenant)
	case 10, 11, 12:
		if !h.isOdd {
			h.login("root")
		}
		h.write(h.as("root"), tenant)
	default:
		h.write(h.as(tenant), tenant)
	}
}
