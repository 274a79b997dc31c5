package conformance

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	electionpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lockpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	. "quorate/tests/harness"
)

// paths that answer at once and alike on both servers, with what they take.
var randomPaths = []struct {
	path    string
	request proto.Message
	weight  int
}{
	{"/v3/kv/range", &pb.RangeRequest{}, 8}, {"/v3/kv/put", &pb.PutRequest{}, 8}, {"/v3/kv/deleterange", &pb.DeleteRangeRequest{}, 3},
	{"/v3/kv/txn", &pb.TxnRequest{}, 10}, {"/v3/kv/compaction", &pb.CompactionRequest{}, 1},
	{"/v3/lease/revoke", &pb.LeaseRevokeRequest{}, 1}, {"/v3/lease/timetolive", &pb.LeaseTimeToLiveRequest{}, 2}, {"/v3/lease/leases", &pb.LeaseLeasesRequest{}, 1},
	{"/v3/lease/keepalive", &pb.LeaseKeepAliveRequest{}, 2},
	{"/v3/cluster/member/remove", &pb.MemberRemoveRequest{}, 1}, {"/v3/cluster/member/promote", &pb.MemberPromoteRequest{}, 1},
	{"/v3/maintenance/hashkv", &pb.HashKVRequest{}, 1}, {"/v3/maintenance/transfer-leadership", &pb.MoveLeaderRequest{}, 1}, {"/v3/maintenance/defragment", &pb.DefragmentRequest{}, 1},
	{"/v3/auth/status", &pb.AuthStatusRequest{}, 1}, {"/v3/auth/disable", &pb.AuthDisableRequest{}, 1},
	{"/v3/auth/user/add", &pb.AuthUserAddRequest{}, 1}, {"/v3/auth/user/get", &pb.AuthUserGetRequest{}, 1}, {"/v3/auth/user/list", &pb.AuthUserListRequest{}, 1},
	{"/v3/auth/user/delete", &pb.AuthUserDeleteRequest{}, 1}, {"/v3/auth/user/changepw", &pb.AuthUserChangePasswordRequest{}, 1},
	{"/v3/auth/user/grant", &pb.AuthUserGrantRoleRequest{}, 2}, {"/v3/auth/user/revoke", &pb.AuthUserRevokeRoleRequest{}, 1},
	{"/v3/auth/role/add", &pb.AuthRoleAddRequest{}, 2}, {"/v3/auth/role/get", &pb.AuthRoleGetRequest{}, 1}, {"/v3/auth/role/list", &pb.AuthRoleListRequest{}, 1},
	{"/v3/auth/role/delete", &pb.AuthRoleDeleteRequest{}, 1}, {"/v3/auth/role/grant", &pb.AuthRoleGrantPermissionRequest{}, 3},
	{"/v3/auth/role/revoke", &pb.AuthRoleRevokePermissionRequest{}, 1}, {"/v3/auth/authenticate", &pb.AuthenticateRequest{}, 1},
	{"/v3/lock/unlock", &lockpb.UnlockRequest{}, 1}, {"/v3/election/leader", &electionpb.LeaderRequest{}, 1},
}

// speaker writes JSON as people, programs and broken programs do.
type speaker struct{ *rand.Rand }

func (r speaker) chance(percent int) bool { return r.IntN(100) < percent }

func pick[T any](r speaker, from ...T) T { return from[r.IntN(len(from))] }

// message is a random one of its kind: mostly of fields that it has, mostly with values of their kinds.
func (r speaker) message(kind protoreflect.MessageDescriptor, depth int) string {
	fields := kind.Fields()
	var members []string
	oneofs := map[string]bool{}
	for i := range fields.Len() {
		field := fields.Get(i)
		if !r.chance(45) {
			continue
		}
		if oneof := field.ContainingOneof(); oneof != nil && oneofs[string(oneof.Name())] {
			// We take two fields of one oneof, as etcd 3.5 does.
			continue
		} else if oneof != nil {
			oneofs[string(oneof.Name())] = true
		}
		name := pick(r, field.TextName(), field.TextName(), field.JSONName())
		value := ""
		switch {
		case field.IsList():
			count := r.IntN(4)
			if depth > 2 {
				count = 0
			}
			items := make([]string, count)
			for i := range items {
				items[i] = r.value(field, depth+1)
			}
			value = "[" + strings.Join(items, ",") + "]"
		default:
			value = r.value(field, depth+1)
		}
		members = append(members, fmt.Sprintf("%q%s%s", name, pick(r, ":", ":", " : ", ":\n"), value))
	}
	if r.chance(3) {
		members = append(members, pick(r, `"nosuch":1`, `"x":{"y":[1,null,"z"]}`, `"":""`, `"KEY":"eA=="`))
	}
	r.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	return "{" + strings.Join(members, pick(r, ",", ", ")) + "}"
}

func (r speaker) value(field protoreflect.FieldDescriptor, depth int) string {
	if r.chance(2) {
		// As in etcd 3.5, bytes may be a list, so that is no wrong value for them.
		list := map[bool]string{false: "[]", true: "{}"}[field.Kind() == protoreflect.BytesKind]
		return pick(r, "null", "1", `"1"`, "true", `"x"`, list, "{}", "1.5", "-1", "1e2", `"YQ=="`, "99999999999999999999")
	}
	switch field.Kind() {
	case protoreflect.MessageKind:
		if depth > 6 {
			return "{}"
		}
		return r.message(field.Message(), depth)
	case protoreflect.BytesKind:
		text := pick(r, "a", "b", "c", "c", "d", "\x00", "", "\xff\xfe?>", "lock/63")
		encoding := pick(r, base64.StdEncoding, base64.StdEncoding, base64.StdEncoding, base64.RawStdEncoding, base64.URLEncoding)
		return fmt.Sprintf("%q", encoding.EncodeToString([]byte(text)))
	case protoreflect.StringKind:
		return pick(r, `"u"`, `"v"`, `"r"`, `"s"`, `""`, `"p"`, `"\u00e4<&>\n"`, `"ä"`)
	case protoreflect.EnumKind:
		values := field.Enum().Values()
		value := values.Get(r.IntN(values.Len()))
		return pick(r, fmt.Sprintf("%q", value.Name()), strconv.Itoa(int(value.Number())))
	case protoreflect.BoolKind:
		return pick(r, "true", "false")
	case protoreflect.DoubleKind, protoreflect.FloatKind:
		return "1.5"
	}
	number := pick[int64](r, 0, 1, 2, 3, 5, 7, 7, 8, 99, 1000000, -1)
	return pick(r, fmt.Sprint(number), fmt.Sprintf("%q", fmt.Sprint(number)))
}

// broken is the text with a few bytes changed, left out or doubled, or cut short.
func (r speaker) broken(text string) string {
	for range 1 + r.IntN(3) {
		if text == "" {
			return text
		}
		at := r.IntN(len(text))
		switch r.IntN(5) {
		case 0:
			text = text[:at]
		case 1:
			text = text[:at] + text[at+1:]
		case 2:
			text = text[:at] + string(text[at]) + text[at:]
		default:
			text = text[:at] + pick(r, "{", "}", "[", "]", `"`, ",", ":", "0", "-", ".", "e", "x", "\\", " ", "\x01", "\xff", "null", "\u00e9") + text[at+r.IntN(2):]
		}
	}
	return text
}

// drawn are the random numbers of a test, of a seed that is printed, and how many rounds it goes: in CI, half of them.
func drawn(t *testing.T, rounds int) (func() speaker, int) {
	// Fixed, so that two runs of the same commit differ in nothing; RANDOM_SEED=n looks further.
	seed := uint64(Setting(t, "RANDOM_SEED", 1))
	t.Logf("RANDOM_SEED=%d", seed)
	rounds = int(Setting(t, "RANDOM_ROUNDS", int64(ByTier(rounds/2, rounds))))
	return func() speaker { return speaker{rand.New(rand.NewPCG(seed, 1))} }, rounds
}

// request draws a path and a body: three of four are valid.
func (r speaker) request() (path, body string) {
	total := 0
	for _, path := range randomPaths {
		total += path.weight
	}
	at := r.IntN(total)
	chosen := randomPaths[0]
	for _, path := range randomPaths {
		if chosen = path; at < path.weight {
			break
		}
		at -= path.weight
	}
	body = r.message(chosen.request.ProtoReflect().Descriptor(), 0)
	if r.chance(25) {
		body = r.broken(body)
	}
	return chosen.path, body
}

// say makes one request and notes the answer.
func say(t *testing.T, s *Side, who, path, body string, header ...string) {
	code, headers, text := ask(t, s, "POST", path, body, header...)
	s.Note(fmt.Sprintf("%s%s %q", who, path, body), fmt.Sprint(code, " ", headers.Get("Content-Type"), " ", scrubbed(text)))
}

// Anything that can be said through the gateway is answered alike: valid requests, almost valid ones, and broken ones.
func TestGatewayAtRandom(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--bcrypt-cost=4")
	draw, rounds := drawn(t, 1000)
	pair.Both(t, func(t *testing.T, s *Side) {
		r := draw()
		for _, id := range []int{7, 8} {
			page(t, s, "POST", "/v3/lease/grant", fmt.Sprintf(`{"ID":%d,"TTL":100000}`, id))
		}
		for range rounds {
			path, body := r.request()
			say(t, s, "", path, body)
		}
	})
}

// The same by users of whom each may do a part: whatever they try, they see and change as much as at etcd.
func TestGatewayAtRandomByUsers(t *testing.T) {
	t.Parallel()
	pair := NewPair(t, "--bcrypt-cost=4")
	draw, rounds := drawn(t, 1000)
	pair.Both(t, func(t *testing.T, s *Side) {
		r := draw()
		for _, asked := range [][2]string{
			{"/v3/lease/grant", `{"ID":7,"TTL":100000}`}, {"/v3/lease/grant", `{"ID":8,"TTL":100000}`}, {"/v3/lease/grant", `{"ID":99,"TTL":100000}`},
			{"/v3/auth/user/add", `{"name":"root","password":"p"}`}, {"/v3/auth/user/grant", `{"user":"root","role":"root"}`},
			{"/v3/auth/user/add", `{"name":"part","password":"p"}`}, {"/v3/auth/role/add", `{"name":"part"}`}, {"/v3/auth/user/grant", `{"user":"part","role":"part"}`},
			{"/v3/auth/role/grant", `{"name":"part","perm":{"permType":"READ","key":"YQ==","range_end":"Yw=="}}`},
			{"/v3/auth/role/grant", `{"name":"part","perm":{"permType":"WRITE","key":"Yg==","range_end":"ZA=="}}`},
			{"/v3/auth/user/add", `{"name":"single","password":"p"}`}, {"/v3/auth/role/add", `{"name":"single"}`}, {"/v3/auth/user/grant", `{"user":"single","role":"single"}`},
			{"/v3/auth/role/grant", `{"name":"single","perm":{"permType":"READWRITE","key":"Yg=="}}`},
			{"/v3/auth/enable", `{}`},
		} {
			page(t, s, "POST", asked[0], asked[1])
		}
		tokens := map[string]string{"nobody": "", "a stranger": "nonsense.5"}
		for _, user := range []string{"root", "part", "single"} {
			var reply struct{ Token string }
			_, _, text := ask(t, s, "POST", "/v3/auth/authenticate", `{"name":"`+user+`","password":"p"}`)
			Must(t, json.Unmarshal([]byte(text), &reply))
			tokens[user] = reply.Token
		}
		for range rounds {
			who := pick(r, "part", "part", "part", "single", "single", "root", "nobody", "a stranger")
			path, body := r.request()
			if who == "root" && strings.HasPrefix(path, "/v3/auth/") {
				continue
			}
			if who == "nobody" && (path == "/v3/kv/txn" || path == "/v3/auth/user/get") {
				// etcd lets nobody make a transaction of nothing.
				continue
			}
			say(t, s, who+" ", path, body, "Authorization="+tokens[who])
		}
	})
}

// lifetimes are long ones, of which some has passed.
var lifetimes = regexp.MustCompile(`"TTL":"(99\d{3}|100000)"`)

// scrubbed is a JSON answer without what two servers differ in.
func scrubbed(text string) string {
	text = lifetimes.ReplaceAllString(identities.ReplaceAllString(compact(text), `"$1":"*"`), `"TTL":"*"`)
	var reply map[string]any
	if json.Unmarshal([]byte(text), &reply) == nil && reply["token"] != nil {
		return "a token"
	}
	return text
}
