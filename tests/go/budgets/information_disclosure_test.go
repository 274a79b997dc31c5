package budgets

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	. "quorate/tests/harness"
)

// No answer may depend on data that the caller may not read. The tests here send the same requests to two stores that differ only
// outside the prefix app/, and compare code, text and body.
//
// The stores are alike in what etcd's API shows to every user: the revision, the v2 index, the revision of users and roles, the IDs of
// leases, and whether a lease has keys that the user may not write. Of a stream, only the first message is compared, because the
// grouping of later events depends on timing.

// leftOut lists the fields that may differ, by method.
var leftOut = map[string][]string{
	// The two stores are two clusters with addresses of their own.
	"":                   {"cluster_id", "member_id"},
	"Cluster.MemberList": {"members"},
	// Any user may monitor the member, as in etcd. That includes the size of the store and the length of the log.
	"Maintenance.Status": {"leader", "dbSize", "dbSizeInUse", "raftIndex", "raftAppliedIndex"},
	// The remaining time depends on the moment of the call.
	"Lease.LeaseTimeToLive": {"TTL"},
}

const (
	badToken = "forged.12345"
	// ownLease has keys in app/ only, and foreignLease has keys outside it.
	ownLease, foreignLease = 7, 8
)

var (
	callerNames = []string{"no user", "a bad token", "alice"}
	doorNames   = []string{"gRPC", "JSON", "proxy"}
	// deniedText matches the answers to a caller that lacks the right.
	deniedText = regexp.MustCompile("user name is empty|invalid auth token|permission denied|Insufficient credentials")
)

// twin is one of the two stores.
type twin struct {
	t        *testing.T
	s, proxy *Server
	root     context.Context
	tokens   map[string]string
	// alsoLeftOut are fields that this test does not compare in any method.
	alsoLeftOut []string
}

// newTwin starts a store with a user, a v2 folder and keys below the name secret. Each of the writes puts so many keys of one size.
func newTwin(t *testing.T, secret string, writes, keys, size int, flags ...string) *twin {
	s := member(t, append(flags, "--bcrypt-cost=4")...)
	ctx, kv, ok := t.Context(), pb.NewKVClient(s.Conn()), succeeds(t)
	ok(pb.NewLeaseClient(s.Conn()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: foreignLease, TTL: 10_000}))
	for write := range writes {
		txn := &pb.TxnRequest{}
		for number := range keys {
			put := putOp(key(secret, number*writes+write), 1)
			put.GetRequestPut().Lease = foreignLease
			if number == 0 {
				put.GetRequestPut().Value = make([]byte, size)
			}
			txn.Success = append(txn.Success, put)
		}
		ok(kv.Txn(ctx, txn))
	}

	for _, step := range [][2]string{
		{"keys/app/k", "value=v"},
		{"keys/" + secret + "/k", "value=" + secret},
		{"auth/users/root", `{"user":"root","password":"password"}`},
		{"auth/roles/app", `{"role":"app","permissions":{"kv":{"read":["/app/*"],"write":["/app/*"]}}}`},
		{"auth/users/alice", `{"user":"alice","password":"password","roles":["app"]}`},
		{"auth/users/" + secret, `{"user":"` + secret + `","password":"password"}`},
		{"auth/enable", ""},
		{"auth/roles/guest", `{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}`},
	} {
		reply := page(t, ctx, "PUT", s.ClientURL+"/v2/"+step[0], basic("root", "password"), step[1])
		if reply.Body.Close(); reply.StatusCode >= 300 {
			t.Fatalf("%s: %s", step[0], reply.Status)
		}
	}

	addUser(t, s, secret, secret)
	w := &twin{t: t, s: s, root: withUsers(t, s), proxy: s.StartProxy()}
	w.tokens = map[string]string{"a bad token": badToken, "alice": logIn(t, s, "alice")}
	w.restore()
	return w
}

func basic(name, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))
}

// restore writes alice's lease, key and election again, since her own requests delete them.
func (w *twin) restore() {
	conn, ok := w.s.Conn(), succeeds(w.t)
	if _, err := pb.NewLeaseClient(conn).LeaseGrant(w.root, &pb.LeaseGrantRequest{ID: ownLease, TTL: 10_000}); status.Code(err) != codes.FailedPrecondition {
		must(w.t, err)
	}
	ok(pb.NewKVClient(conn).Put(w.root, &pb.PutRequest{Key: []byte("app/k"), Value: []byte("v")}))
	ok(v3electionpb.NewElectionClient(conn).Campaign(w.root, &v3electionpb.CampaignRequest{Name: []byte("app/k"), Lease: ownLease}))
}

// answer makes a call, and returns its first answer without the fields that are left out.
func (w *twin) answer(door, caller string, method protoreflect.MethodDescriptor, request proto.Message) string {
	t := w.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), ReadyLimit)
	defer cancel()

	var code string
	var body any
	if door == "JSON" {
		text, err := protojson.Marshal(request)
		must(t, err)
		reply := page(t, ctx, "POST", w.s.ClientURL+jsonPathOf(method), w.tokens[caller], string(text))
		defer reply.Body.Close()
		code = reply.Status
		must(t, json.NewDecoder(reply.Body).Decode(&body))
	} else {
		conn := w.s.Conn()
		if door == "proxy" {
			conn = w.proxy.Conn()
		}
		stream := begin(t, as(ctx, w.tokens[caller]), conn, pathOf(method), encode(t, request))
		if !method.IsStreamingClient() {
			stream.CloseSend()
		}
		reply := dynamicpb.NewMessage(method.Output())
		err := stream.RecvMsg(reply)
		if ctx.Err() != nil {
			t.Fatalf("%s, %s, %s: no answer to %.200v", door, caller, method.Name(), request)
		}
		code = RenderError(err)
		text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(reply)
		must(t, err)
		must(t, json.Unmarshal(text, &body))
	}

	drop(body, slices.Concat(leftOut[""], leftOut[fmt.Sprintf("%s.%s", method.Parent().Name(), method.Name())], w.alsoLeftOut))
	text, err := json.Marshal(body)
	must(t, err)
	return code + " " + string(text)
}

func drop(value any, names []string) {
	switch value := value.(type) {
	case map[string]any:
		for name, inner := range value {
			if drop(inner, names); slices.Contains(names, name) {
				delete(value, name)
			}
		}
	case []any:
		for _, inner := range value {
			drop(inner, names)
		}
	}
}

// aim is what the fields of a request name.
type aim struct {
	key, rangeEnd, name, user string
	lease                     int64
}

// aims lie inside the prefix, outside it and across its edge. The name "secret" exists in only one of the stores.
var aims = []aim{
	{key: "app/k", name: "app/k", user: "alice", lease: ownLease},
	{key: "app/", rangeEnd: "app0", name: "app/k", user: "root", lease: foreignLease},
	{key: "secret/000000", name: "secret", user: "secret", lease: ownLease},
	{key: "app/", rangeEnd: "\x00", name: "secret", user: "secret", lease: foreignLease},
}

// variants returns a request for the aim, and further ones that each set one more option or part, down to a depth.
func variants(of protoreflect.MessageDescriptor, at aim, value []byte, depth int) []*dynamicpb.Message {
	base := dynamicpb.NewMessage(of)
	var options []protoreflect.FieldDescriptor
	for i := range of.Fields().Len() {
		field := of.Fields().Get(i)
		switch name := field.Name(); {
		case field.Kind() == protoreflect.BytesKind:
			known := map[protoreflect.Name][]byte{"key": []byte(at.key), "range_end": []byte(at.rangeEnd), "name": []byte(at.name), "value": value}
			base.Set(field, protoreflect.ValueOfBytes(known[name]))
		case field.Kind() == protoreflect.StringKind && !field.IsList():
			base.Set(field, protoreflect.ValueOfString(at.user))
		case field.Kind() == protoreflect.Int64Kind && (name == "ID" || name == "lease") && field.ContainingOneof() == nil:
			base.Set(field, protoreflect.ValueOfInt64(at.lease))
		case depth > 0:
			options = append(options, field)
		}
	}

	all := []*dynamicpb.Message{base}
	with := func(field protoreflect.FieldDescriptor, option protoreflect.Value) {
		request := proto.Clone(base).(*dynamicpb.Message)
		if field.IsList() {
			request.Mutable(field).List().Append(option)
		} else {
			request.Set(field, option)
		}
		// A put that keeps its value or lease is malformed if it also has one.
		if kept, found := strings.CutPrefix(string(field.Name()), "ignore_"); found {
			request.Clear(of.Fields().ByName(protoreflect.Name(kept)))
		}
		all = append(all, request)
	}
	for _, field := range options {
		switch field.Kind() {
		case protoreflect.BoolKind:
			with(field, protoreflect.ValueOfBool(true))
		case protoreflect.Int64Kind:
			with(field, protoreflect.ValueOfInt64(1))
		case protoreflect.EnumKind:
			for i := 1; i < field.Enum().Values().Len(); i++ {
				with(field, protoreflect.ValueOfEnum(field.Enum().Values().Get(i).Number()))
			}
		case protoreflect.MessageKind:
			below := depth - 1
			// The other branch has tried the options of each operation.
			if field.Name() == "failure" {
				below = min(below, 1)
			}
			for _, inner := range variants(field.Message(), at, value, below) {
				with(field, protoreflect.ValueOfMessage(inner))
			}
		}
	}
	return all
}

// requestsFor returns the variants of a method's request for all aims, without repeats.
func requestsFor(t *testing.T, method protoreflect.MethodDescriptor, value []byte, depth int) (requests []proto.Message) {
	seen := map[string]bool{}
	for _, at := range aims {
		for _, request := range variants(method.Input(), at, value, depth) {
			// A watch stream need not answer its other requests.
			if create := method.Input().Fields().ByName("create_request"); create != nil && !request.Has(create) {
				continue
			}
			encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(request)
			must(t, err)
			if !seen[string(encoded)] {
				seen[string(encoded)] = true
				requests = append(requests, request)
			}
		}
	}
	return requests
}

// probe is one request of one caller at one door, which can be sent to either store.
type probe struct {
	what string
	send func(*twin) string
}

func probesOf(method protoreflect.MethodDescriptor, callers []string, requests ...proto.Message) (probes []probe) {
	// In CI the doors share the variants of a request that has very many.
	isShared := ByTier(len(requests) > 60, false)
	for number, request := range requests {
		shown := fmt.Sprintf("%s %.150s", method.Name(), Render(request, nil))
		for turn, door := range doorNames {
			if door == "JSON" && jsonPathOf(method) == "" || isShared && number%len(doorNames) != turn {
				continue
			}
			for _, caller := range callers {
				send := func(w *twin) string { return w.answer(door, caller, method, request) }
				probes = append(probes, probe{fmt.Sprintf("%s, %s: %s", door, caller, shown), send})
			}
		}
	}
	return probes
}

func v2Probes(value []byte) (probes []probe) {
	requests := []string{"GET auth/users", "GET auth/users/secret", "DELETE auth/users/secret", "GET keys/?recursive=true", "GET keys/secret?wait=true"}
	for _, path := range []string{"keys/app/k", "keys/secret", "keys/secret/k", "keys/secret/k/below"} {
		requests = append(requests, "GET "+path, "GET "+path+"?recursive=true&sorted=true&quorum=true", "PUT "+path+"?prevExist=false",
			"PUT "+path+"?prevValue=other", "PUT "+path, "POST "+path, "DELETE "+path+"?prevIndex=1", "DELETE "+path+"?dir=true")
	}
	for _, request := range requests {
		method, path, _ := strings.Cut(request, " ")
		for i, authorization := range []string{"", basic("secret", "wrong"), basic("alice", "password")} {
			probes = append(probes, probe{fmt.Sprintf("v2, %s: %s", callerNames[i], request), func(w *twin) string {
				ctx, cancel := context.WithTimeout(w.t.Context(), ReadyLimit)
				defer cancel()
				reply := page(w.t, ctx, method, w.s.ClientURL+"/v2/"+path, authorization, "value="+string(value))
				defer reply.Body.Close()
				body, err := io.ReadAll(reply.Body)
				must(w.t, err)
				return reply.Status + " " + string(body)
			}})
		}
	}
	return probes
}

// same reports the first probe that the stores answer differently. One fault would otherwise fill the report.
func same(t *testing.T, one, other *twin, probes []probe, check func(what, answer string)) {
	t.Helper()
	isReported := false
	for _, p := range probes {
		first, second := p.send(one), p.send(other)
		if first != second && !isReported {
			isReported = true
			t.Errorf("%s\none store:       %.400s\nthe other store: %.400s", p.what, first, second)
		}
		check(p.what, first)
	}
}

func methodNamed(t *testing.T, wanted string) (found protoreflect.MethodDescriptor) {
	eachMethod(t, func(method protoreflect.MethodDescriptor, name string) {
		if name == wanted {
			found = method
		}
	})
	return found
}

// TestAnswersDiscloseNothing compares a store whose hidden data exceeds every limit with a store that has little.
func TestAnswersDiscloseNothing(t *testing.T) {
	t.Parallel()
	large, small := newTwin(t, "secret", beyondSorting, 20, requestBytes), newTwin(t, "other", beyondSorting, 1, 10)

	served, denied := 0, 0
	count := func(_, answer string) {
		if deniedText.MatchString(answer) {
			denied++
		} else if strings.Contains(answer, `"header"`) {
			served++
		}
	}
	eachMethod(t, func(method protoreflect.MethodDescriptor, _ string) {
		large.restore()
		small.restore()
		// A bad token is refused whatever the request holds, so it gets fewer variants.
		same(t, large, small, slices.Concat(
			probesOf(method, []string{"no user", "alice"}, requestsFor(t, method, []byte("v"), 3)...),
			probesOf(method, []string{"a bad token"}, requestsFor(t, method, []byte("v"), 1)...),
		), count)
	})
	same(t, large, small, v2Probes([]byte("v")), count)
	t.Logf("%d requests were served and %d denied", served, denied)
	if served < ByTier(200, 300) || denied < 300 {
		t.Error("too few requests were served or denied, so the comparison says little")
	}

	// These limits depend on the request alone, so a member may check them before the rights.
	put, ranges, txn := methodNamed(t, "KV.Put"), methodNamed(t, "KV.Range"), methodNamed(t, "KV.Txn")
	hidden := key("secret", 0)
	same(t, large, small, slices.Concat(
		probesOf(put, callerNames, putOp(hidden, 1_600_000).GetRequestPut()),
		probesOf(txn, callerNames, &pb.TxnRequest{Success: valueComparisons(hidden, nil, 129)}),
	), count)

	// These limits depend on the data, so the rights come first.
	manyKeys := &pb.Compare{Key: []byte("secret/"), RangeEnd: end("secret"), Target: pb.Compare_VERSION, Result: pb.Compare_GREATER}
	visits := slices.Repeat([]*pb.RequestOp{nested(&pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{manyKeys}, 40)})}, 30)
	sorted := sortedByValue("secret")
	txns := []proto.Message{
		tree(append(visits, putOp([]byte("app/written"), 1))), comparingWrite("secret", 3), keepingPuts("secret", beyondSorting),
		tree([]*pb.RequestOp{rangeOp(sorted), putOp([]byte("app/written"), 1)}),
	}
	reading := tree([]*pb.RequestOp{rangeOp(sorted)})
	same(t, large, small, append(probesOf(txn, callerNames, append(txns, reading)...), probesOf(ranges, callerNames, sorted)...), func(what, answer string) {
		if !deniedText.MatchString(answer) {
			t.Errorf("%s\nis not denied: %.400s", what, answer)
		}
	})

	// Root's refusals show that the writes do exceed the limits. A read may sort any amount.
	must(t, ask(t, large.root, large.s.Conn(), rangePath, encode(t, sorted)).RecvMsg(nil))
	for _, request := range txns {
		if err := ask(t, large.root, large.s.Conn(), txnPath, encode(t, request)).RecvMsg(nil); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("root: %.150s\n%v instead of ResourceExhausted", Render(request, nil), err)
		}
	}
}

// TestDeniedRequestsDiscloseNothingAtTheQuota compares a full store with one that has room, before and after the alarm.
//
// A user who may write does learn that the store is full. So the full store gets only the requests that the other store denies, and
// the revisions, which drift apart for that reason, are left out.
func TestDeniedRequestsDiscloseNothingAtTheQuota(t *testing.T) {
	t.Parallel()
	const quota, room = 1 << 20, 2_000
	flag := fmt.Sprint("--quota-backend-bytes=", quota)
	full, roomy := newTwin(t, "secret", 2, 5, 100_000, flag), newTwin(t, "other", 2, 1, 10, flag)
	full.alsoLeftOut, roomy.alsoLeftOut = []string{"revision"}, []string{"revision"}
	value := bytes.Repeat([]byte("v"), 2*room)

	kv, maintenance := pb.NewKVClient(full.s.Conn()), pb.NewMaintenanceClient(full.s.Conn())
	state, err := maintenance.Status(full.root, &pb.StatusRequest{})
	must(t, err)
	succeeds(t)(kv.Put(full.root, putOp([]byte("filler"), quota-room-int(state.DbSizeInUse)).GetRequestPut()))
	alarms := func() int {
		reply, err := maintenance.Alarm(full.root, &pb.AlarmRequest{})
		must(t, err)
		return len(reply.Alarms)
	}

	var denied []probe
	keepDenied := func(probes []probe) {
		for _, p := range probes {
			// The index in a v2 error drifts like the revision.
			unindexed := func(w *twin) string { text, _, _ := strings.Cut(p.send(w), `"index"`); return text }
			if wanted := unindexed(roomy); deniedText.MatchString(wanted) {
				denied = append(denied, probe{p.what, func(w *twin) string {
					if w == roomy {
						return wanted
					}
					return unindexed(w)
				}})
			}
		}
	}
	eachMethod(t, func(method protoreflect.MethodDescriptor, name string) {
		roomy.restore()
		depth := 1
		if name == "KV.Txn" {
			depth = 2
		} else if strings.HasPrefix(name, "KV.Range") {
			depth = 0
		}
		keepDenied(probesOf(method, callerNames, requestsFor(t, method, value, depth)...))
	})
	keepDenied(v2Probes(value))
	if len(denied) < 300 {
		t.Errorf("only %d requests were denied, so the comparison says little", len(denied))
	}

	same(t, full, roomy, denied, func(string, string) {})
	if alarms() > 0 {
		t.Error("a denied request raised the alarm")
	}

	if _, err := kv.Put(full.root, &pb.PutRequest{Key: []byte("more"), Value: value}); status.Code(err) != codes.ResourceExhausted {
		t.Fatalf("the store is not full: %v", err)
	}
	Eventually(t, ReadyLimit, "the alarm", func() error {
		if alarms() == 0 {
			return Wanted("NOSPACE")
		}
		return nil
	})
	same(t, full, roomy, denied, func(string, string) {})
}

// TestTheDashboardsHistoryNeedsAUser checks the pages of the dashboard that carry the state of members.
func TestTheDashboardsHistoryNeedsAUser(t *testing.T) {
	t.Parallel()
	s := member(t, "--bcrypt-cost=4")
	check := func(who, token string, wanted int) {
		t.Helper()
		for _, path := range []string{"/dashboard/history", "/dashboard/health"} {
			reply := page(t, t.Context(), "GET", s.ClientURL+path, token, "")
			reply.Body.Close()
			if reply.StatusCode != wanted {
				t.Errorf("%s at %s: status %d instead of %d", who, path, reply.StatusCode, wanted)
			}
		}
	}
	check("without authentication", "", http.StatusOK)
	withUsers(t, s)
	check("no user", "", http.StatusUnauthorized)
	check("a bad token", badToken, http.StatusUnauthorized)
	check("alice", logIn(t, s, "alice"), http.StatusOK)
	check("root", logIn(t, s, "root"), http.StatusOK)
}

func TestThePagesOfSettingsAndOfTheBackupNeedRoot(t *testing.T) {
	t.Parallel()
	s := member(t, "--bcrypt-cost=4")
	withUsers(t, s)
	for who, token := range map[string]string{"no user": "", "a bad token": badToken, "alice": logIn(t, s, "alice"), "root": logIn(t, s, "root")} {
		for _, path := range []string{"/quorate/settings", "/quorate/settings/given", "/dashboard/backup"} {
			reply := page(t, t.Context(), "GET", s.ClientURL+path, token, "")
			reply.Body.Close()
			isRefused := reply.StatusCode == http.StatusUnauthorized || reply.StatusCode == http.StatusForbidden
			if who == "root" && reply.StatusCode != http.StatusOK || who != "root" && !isRefused {
				t.Errorf("%s at %s: status %d", who, path, reply.StatusCode)
			}
		}
	}
}

// page makes an HTTP request. The body is JSON if it starts with a brace, and a form otherwise.
func page(t *testing.T, ctx context.Context, method, url, authorization, body string) *http.Response {
	t.Helper()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	must(t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.HasPrefix(body, "{") {
		request.Header.Set("Content-Type", "application/json")
	}
	if authorization != "" {
		request.Header.Set("Authorization", authorization)
	}
	reply, err := http.DefaultClient.Do(request)
	must(t, err)
	return reply
}
