package random

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	. "quorate/tests/harness"
)

var (
	hostile   = NewHostile(rand.New(rand.NewPCG(1, 0)))
	userNames = []string{"root", "ann", "bob", "cleo", hostile.Name()}
	roleNames = []string{"root", "all", "reader", hostile.Name(), "writer"}
	// bcrypt looks at 72 bytes, and reads a password in a circle with a zero byte behind it: the third is the first again.
	passwords = []string{"p", "q", "p\x00p", strings.Repeat("x", 72), strings.Repeat("x", 73), ""}
)

// people is a run in which auth is on most of the time. What it knows of users and roles comes from changes that both servers
// took; it serves to draw requests that often succeed.
type people struct {
	*run
	enabled  bool
	users    map[string]string // the password of each
	granted  map[string][]*authpb.Permission
	sessions []session
	caller   session
}

// session is somebody's token at each of the two servers; without a user: nobody's.
type session struct{ user, peer, ours string }

func TestRandomUsers(t *testing.T) {
	t.Parallel()
	seed := Setting(t, "RANDOM_SEED", seedDefault)
	count := Setting(t, "RANDOM_COUNT", ByTier[int64](1_500, 2_500))
	fmt.Printf("RANDOM_SEED=%d RANDOM_COUNT=%d\n", seed, count)
	p := &people{
		run:     newRun(t, seed, "--bcrypt-cost", "4"),
		users:   map[string]string{},
		granted: map[string][]*authpb.Permission{},
	}
	p.g.few = true
	compare := func(step int64, asked, peer, ours string) {
		if !isTaken(peer) {
			p.kind[peer]++
		}
		if peer != ours && !p.isIntended(asked, ours) {
			t.Fatalf("RANDOM_SEED=%d step %d: %q: %s\n  etcd: %s\n  ours: %s", seed, step, p.caller.user, asked, peer, ours)
		}
	}
	for step := range count {
		if step > 0 && step%(count/(restarts+1)+1) == 0 {
			p.restart()
		}
		asked, peer, ours := p.step()
		compare(step, asked, peer, ours)
	}
	p.restart()
	if p.enabled {
		asked, peer, ours := p.logIn("root", p.users["root"])
		compare(count, asked, peer, ours)
		p.call(p.sessions[0])
	}
	for _, name := range userNames {
		asked, peer, ours := ask(p, authOf, pb.AuthClient.UserGet, &pb.AuthUserGetRequest{Name: name})
		compare(count, asked, peer, ours)
	}
	for _, name := range roleNames {
		asked, peer, ours := ask(p, authOf, pb.AuthClient.RoleGet, &pb.AuthRoleGetRequest{Role: name})
		compare(count, asked, peer, ours)
	}
	asked, peer, ours := unary(p.run, rangeCall, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	compare(count, asked, peer, ours)
	t.Logf("seed %d, head revision %d, requests and refusals %v", seed, p.g.head, p.kind)
}

// isIntended tells the differences that cannot be stepped around when a request is drawn: while auth is on, etcd lets nobody
// in particular pass with a transaction that names no key at all, and with a question for the user without a name.
func (p *people) isIntended(asked, ours string) bool {
	namesNothing := strings.HasPrefix(asked, "TxnRequest") && !strings.Contains(asked, "key:") ||
		strings.HasPrefix(asked, "AuthUserGetRequest") && !strings.Contains(asked, "name:")
	return p.enabled && p.caller.user == "" && namesNothing && ours == "InvalidArgument: etcdserver: user name is empty"
}

// restart also forgets the sessions: etcd's simple tokens end with the process, ours do not.
func (p *people) restart() {
	p.run.restart()
	p.sessions = nil
	p.caller = session{}
}

// drawCaller draws nobody, a wrong token, or a session, which is root's in so many of a hundred cases at least.
func (p *people) drawCaller(root int) session {
	if p.g.chance(5) {
		return session{}
	}
	if p.g.chance(3) {
		token := []string{"", "nonsense", "nonsense.5", "a.b.c", "Bearer "}[p.g.IntN(5)]
		return session{"a wrong token", token, token}
	}
	some := p.sessions
	if p.g.chance(root) {
		some = slices.DeleteFunc(slices.Clone(some), func(s session) bool { return s.user != "root" })
	}
	if len(some) == 0 {
		return session{}
	}
	return some[p.g.IntN(len(some))]
}

// call makes the next requests those of a session.
func (p *people) call(caller session) {
	p.caller = caller
	// Whether a user may ask for a range that ends before its key depends in etcd on how a tree is balanced.
	p.g.ordered = p.enabled && caller.user != "root"
	field, before := "token", ""
	if p.g.chance(10) {
		field, before = "authorization", "Bearer "
	}
	for side, token := range map[*Side]string{p.pair.Peer: caller.peer, p.pair.Ours: caller.ours} {
		ctx := context.Background()
		if caller.user != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, field, before+token)
		}
		side.SetContext(ctx)
	}
}

func authOf(s *Side) pb.AuthClient               { return s.Auth }
func clusterOf(s *Side) pb.ClusterClient         { return s.Cluster }
func maintenanceOf(s *Side) pb.MaintenanceClient { return s.Maintenance }

// ask is unary for a method that is named by its service.
func ask[Service any, Request, Reply proto.Message](
	p *people, of func(*Side) Service,
	call func(Service, context.Context, Request, ...grpc.CallOption) (Reply, error), request Request,
) (asked, peer, ours string) {
	return unary(p.run, func(s *Side) func(context.Context, Request, ...grpc.CallOption) (Reply, error) {
		return func(ctx context.Context, request Request, options ...grpc.CallOption) (Reply, error) {
			return call(of(s), ctx, request, options...)
		}
	}, request)
}

// permits compares whether a call is let through, and not what it answers.
func (p *people) permits(name string, call func(ctx context.Context, s *Side) error) (asked, peer, ours string) {
	p.kind[name]++
	peer, ours = p.both(func(s *Side) string {
		ctx, cancel := s.Context()
		defer cancel()
		if err := call(ctx, s); err != nil {
			return RenderError(err)
		}
		return "{}"
	})
	return name, peer, ours
}

func (p *people) step() (asked, peer, ours string) {
	n := p.g.IntN(1000)
	if n < 380 {
		p.call(p.drawCaller(50))
	} else {
		p.call(p.drawCaller(10))
	}
	switch {
	case !p.enabled && n < 200:
		return p.enable()
	case n < 60, p.enabled && n < 300 && !p.isIn("root"):
		name := "root"
		if p.isIn("root") {
			name = p.user()
		}
		password := p.users[name]
		if p.g.chance(20) {
			password = p.password()
		}
		return p.logIn(name, password)
	case n < 170:
		return p.changeUser()
	case n < 300:
		return p.changeRole()
	case n < 380:
		return p.look()
	}
	return p.run.step()
}

// isTaken tells a reply from an error.
func isTaken(answer string) bool { return strings.HasPrefix(answer, "{") }

func (p *people) isIn(user string) bool {
	return slices.ContainsFunc(p.sessions, func(s session) bool { return s.user == user })
}

// end forgets most sessions of a user, or of all, that are void now.
func (p *people) end(user string) {
	p.sessions = slices.DeleteFunc(p.sessions, func(s session) bool { return (user == "" || user == s.user) && p.g.chance(90) })
}

func (p *people) user() string {
	if p.g.chance(2) {
		return ""
	}
	return userNames[p.g.IntN(len(userNames))]
}

func (p *people) role() string {
	if p.g.chance(2) {
		return ""
	}
	return roleNames[p.g.IntN(len(roleNames))]
}

func (p *people) password() string {
	if p.g.chance(80) {
		return passwords[p.g.IntN(2)]
	}
	return passwords[p.g.IntN(len(passwords))]
}

// enable does one of what it takes to turn auth on.
func (p *people) enable() (asked, peer, ours string) {
	switch p.g.IntN(3) {
	case 0:
		return p.addUser(&pb.AuthUserAddRequest{Name: "root", Password: "p"})
	case 1:
		return ask(p, authOf, pb.AuthClient.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	}
	asked, peer, ours = ask(p, authOf, pb.AuthClient.AuthEnable, &pb.AuthEnableRequest{})
	p.enabled = p.enabled || isTaken(peer)
	return asked, peer, ours
}

func (p *people) logIn(name, password string) (asked, peer, ours string) {
	p.kind["Authenticate"]++
	request := &pb.AuthenticateRequest{Name: name, Password: password}
	made := session{user: name}
	peer, ours = p.both(func(s *Side) string {
		ctx, cancel := s.Context()
		defer cancel()
		reply, err := s.Auth.Authenticate(ctx, request)
		if err != nil {
			return RenderError(err)
		}
		if s == p.pair.Peer {
			made.peer = reply.Token
		} else {
			made.ours = reply.Token
		}
		return Render(reply, chances.With(Scrub{"AuthenticateResponse.token": Word("TOKEN")}))
	})
	if made.peer != "" && made.ours != "" {
		// The older ones stay for a while: some of them are void by now.
		p.sessions = append([]session{made}, p.sessions[:min(len(p.sessions), 9)]...)
	}
	return "AuthenticateRequest" + Render(request, nil), peer, ours
}

func (p *people) addUser(request *pb.AuthUserAddRequest) (asked, peer, ours string) {
	asked, peer, ours = ask(p, authOf, pb.AuthClient.UserAdd, request)
	if isTaken(peer) {
		p.users[request.Name] = request.Password
	}
	return asked, peer, ours
}

func (p *people) changeUser() (asked, peer, ours string) {
	name := p.user()
	switch n := p.g.IntN(100); {
	case n < 25:
		request := &pb.AuthUserAddRequest{Name: name, Password: p.password()}
		// Root must be able to log in, or nothing would happen any more.
		if name != "root" && p.g.chance(15) {
			request.Options = &authpb.UserAddOptions{NoPassword: p.g.chance(80)}
		}
		return p.addUser(request)
	case n < 35:
		asked, peer, ours = ask(p, authOf, pb.AuthClient.UserDelete, &pb.AuthUserDeleteRequest{Name: name})
		if isTaken(peer) {
			p.end(name)
		}
		return asked, peer, ours
	case n < 45:
		request := &pb.AuthUserChangePasswordRequest{Name: name, Password: p.password()}
		if name == "root" && request.Password == "" {
			request.Password = "p"
		}
		asked, peer, ours = ask(p, authOf, pb.AuthClient.UserChangePassword, request)
		if isTaken(peer) {
			p.users[name] = request.Password
			p.end(name)
		}
		return asked, peer, ours
	case n < 80:
		return ask(p, authOf, pb.AuthClient.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: name, Role: p.role()})
	case n < 98:
		return ask(p, authOf, pb.AuthClient.UserRevokeRole, &pb.AuthUserRevokeRoleRequest{Name: name, Role: p.role()})
	}
	asked, peer, ours = ask(p, authOf, pb.AuthClient.AuthDisable, &pb.AuthDisableRequest{})
	if isTaken(peer) {
		p.enabled = false
		p.end("")
	}
	return asked, peer, ours
}

func (p *people) changeRole() (asked, peer, ours string) {
	role := p.role()
	switch n := p.g.IntN(100); {
	case n < 20:
		return ask(p, authOf, pb.AuthClient.RoleAdd, &pb.AuthRoleAddRequest{Name: role})
	case n < 25:
		asked, peer, ours = ask(p, authOf, pb.AuthClient.RoleDelete, &pb.AuthRoleDeleteRequest{Role: role})
		if isTaken(peer) {
			delete(p.granted, role)
		}
		return asked, peer, ours
	case n < 80:
		permission := &authpb.Permission{PermType: authpb.Permission_Type(p.g.IntN(3))}
		permission.Key, permission.RangeEnd = p.g.bounds()
		if len(permission.RangeEnd) == 0 && p.g.chance(60) {
			permission.Key, permission.RangeEnd = p.g.bounds()
		}
		switch {
		case p.g.chance(1):
			permission = nil
		case p.g.chance(1):
			permission.PermType = 7
		}
		if permission != nil && p.isOrderless(role, permission) {
			return p.revoke(role, permission)
		}
		request := &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}
		asked, peer, ours = ask(p, authOf, pb.AuthClient.RoleGrantPermission, request)
		if isTaken(peer) && !slices.ContainsFunc(p.granted[role], same(permission)) {
			p.granted[role] = append(p.granted[role], permission)
		}
		return asked, peer, ours
	}
	permission := &authpb.Permission{}
	permission.Key, permission.RangeEnd = p.g.bounds()
	if held := p.granted[role]; len(held) > 0 && p.g.chance(80) {
		permission = held[p.g.IntN(len(held))]
	}
	return p.revoke(role, permission)
}

func (p *people) revoke(role string, permission *authpb.Permission) (asked, peer, ours string) {
	asked, peer, ours = ask(p, authOf, pb.AuthClient.RoleRevokePermission, &pb.AuthRoleRevokePermissionRequest{
		Role: role, Key: permission.Key, RangeEnd: permission.RangeEnd,
	})
	if isTaken(peer) {
		p.granted[role] = slices.DeleteFunc(p.granted[role], same(permission))
	}
	return asked, peer, ours
}

// same looks for a permission on the same range.
func same(as *authpb.Permission) func(*authpb.Permission) bool {
	return func(held *authpb.Permission) bool {
		return string(held.Key) == string(as.Key) && string(held.RangeEnd) == string(as.RangeEnd)
	}
}

// isOrderless tells what is not to be granted. etcd finds a permission that a role holds already only if it is the first one
// with its key, and otherwise adds it once more; and it sorts more than twelve in no fixed order.
func (p *people) isOrderless(role string, permission *authpb.Permission) bool {
	held := p.granted[role]
	first := slices.IndexFunc(held, func(held *authpb.Permission) bool { return string(held.Key) == string(permission.Key) })
	again := slices.IndexFunc(held, same(permission))
	return first != again && again >= 0 || again < 0 && len(held) >= 12
}

func (p *people) look() (asked, peer, ours string) {
	switch p.g.IntN(14) {
	case 0:
		return ask(p, authOf, pb.AuthClient.AuthStatus, &pb.AuthStatusRequest{})
	case 1:
		return ask(p, authOf, pb.AuthClient.UserList, &pb.AuthUserListRequest{})
	case 2:
		return ask(p, authOf, pb.AuthClient.RoleList, &pb.AuthRoleListRequest{})
	case 3, 4:
		return ask(p, authOf, pb.AuthClient.UserGet, &pb.AuthUserGetRequest{Name: p.user()})
	case 5, 6:
		return ask(p, authOf, pb.AuthClient.RoleGet, &pb.AuthRoleGetRequest{Role: p.role()})
	case 7:
		return ask(p, maintenanceOf, pb.MaintenanceClient.Alarm, &pb.AlarmRequest{})
	case 8:
		request := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: 9, Alarm: pb.AlarmType_NOSPACE}
		return ask(p, maintenanceOf, pb.MaintenanceClient.Alarm, request)
	case 9:
		return ask(p, maintenanceOf, pb.MaintenanceClient.MoveLeader, &pb.MoveLeaderRequest{TargetID: 4711})
	case 10:
		return ask(p, clusterOf, pb.ClusterClient.MemberRemove, &pb.MemberRemoveRequest{ID: 4711})
	case 11:
		request := &pb.MemberListRequest{Linearizable: p.g.chance(50)}
		return p.permits("MemberList", func(ctx context.Context, s *Side) error {
			_, err := s.Cluster.MemberList(ctx, request)
			return err
		})
	case 12:
		return p.permits("Status", func(ctx context.Context, s *Side) error {
			_, err := s.Maintenance.Status(ctx, &pb.StatusRequest{})
			return err
		})
	}
	return p.permits("Snapshot", func(ctx context.Context, s *Side) error {
		stream, err := s.Maintenance.Snapshot(ctx, &pb.SnapshotRequest{})
		if err == nil {
			_, err = stream.Recv()
		}
		return err
	})
}
