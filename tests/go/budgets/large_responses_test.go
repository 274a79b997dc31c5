package budgets

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	. "quorate/tests/harness"
)

// TestALargeRevisionComesInFragments sends 150 MB of previous values to each of some watchers that read at once. No process may hold them.
func TestALargeRevisionComesInFragments(t *testing.T) {
	t.Parallel()
	const values, size = 150, 1_000_000
	watchers := ByTier(2, 6)
	s := member(t)
	n := besideAt(t, t.Context(), s, s)
	n.store("large", values, size)
	stream := begin(t, n.ctx, n.s.Conn(), watchPath)
	for number := range watchers {
		create := &pb.WatchCreateRequest{Key: []byte("large/"), RangeEnd: key("large0", number), PrevKv: true, Fragment: true}
		must(t, stream.SendMsg(encode(t, watchOf(create))))
		must(t, stream.RecvMsg(nil))
	}

	before := n.memoryPeak()
	n.within("a large deletion for watchers that take fragments", func() {
		succeeds(t)(pb.NewKVClient(n.s.Conn()).DeleteRange(n.ctx, &pb.DeleteRangeRequest{Key: []byte("large/"), RangeEnd: end("large")}))
		seen := map[int64]int{}
		for complete := 0; complete < watchers; {
			reply := &pb.WatchResponse{}
			must(t, stream.RecvMsg(reply))
			for _, event := range reply.Events {
				if wanted := key("large", seen[reply.WatchId]); string(event.Kv.Key) != string(wanted) || len(event.PrevKv.GetValue()) != size {
					t.Fatalf("watcher %d got %s after %d bytes instead of %s", reply.WatchId, event.Kv.Key, len(event.PrevKv.GetValue()), wanted)
				}
				seen[reply.WatchId]++
			}
			if reply.Fragment != (seen[reply.WatchId] < values) {
				t.Fatalf("watcher %d: fragment is %v after %d events", reply.WatchId, reply.Fragment, seen[reply.WatchId])
			}
			if !reply.Fragment {
				complete++
			}
		}
	})
	if grown := n.memoryPeak() - before; grown > values*size/2 {
		t.Errorf("the member grew by %d MiB", grown>>20)
	}
}

// TestUnreadObserversEndNoOtherCall fills the member with answers for one client of a proxy. The neighbour is another.
func TestUnreadObserversEndNoOtherCall(t *testing.T) {
	t.Parallel()
	s := member(t)
	n := besideAt(t, t.Context(), s, s.StartProxy())
	campaign := &v3electionpb.CampaignRequest{Name: []byte("chair"), Value: make([]byte, 1_400_000)}
	succeeds(t)(v3electionpb.NewElectionClient(s.Conn()).Campaign(n.ctx, campaign))

	n.within("700 unread observers", func() {
		conn, request := n.connect(), encode(t, &v3electionpb.LeaderRequest{Name: campaign.Name})
		for range 700 {
			begin(t, n.ctx, conn, "/v3electionpb.Election/Observe", request).CloseSend()
		}
		n.settle()
	})
}

// TestTheProxyPassesASerializableRangeThatItCannotHold asks for more than the 256 MiB of an answer that the cache could take.
func TestTheProxyPassesASerializableRangeThatItCannotHold(t *testing.T) {
	t.Parallel()
	s := member(t)
	storeValues(t, t.Context(), s, "data", beyondSorting, requestBytes)
	request := &pb.RangeRequest{Key: []byte("data/"), RangeEnd: end("data"), Serializable: true}
	reply, err := pb.NewKVClient(s.StartProxy().Conn()).Range(t.Context(), request, grpc.MaxCallRecvMsgSize(1<<30))
	if err != nil || len(reply.Kvs) != beyondSorting {
		t.Errorf("%d keys, %v", len(reply.GetKvs()), err)
	}
}

// TestLargeV2AnswersTakeTurns uses values of which each byte becomes six.
func TestLargeV2AnswersTakeTurns(t *testing.T) {
	t.Parallel()
	s := member(t)
	n := besideAt(t, t.Context(), s, s)
	form := url.Values{"value": {strings.Repeat("<", 400_000)}}.Encode()
	ask := func(method, path, form string) *http.Response {
		request, err := http.NewRequest(method, s.ClientURL+"/v2/keys/large"+path, strings.NewReader(form))
		must(t, err)
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		reply, err := http.DefaultClient.Do(request)
		must(t, err)
		return reply
	}
	read := func(reply *http.Response, values int64) {
		defer reply.Body.Close()
		if bytes, err := io.Copy(io.Discard, reply.Body); err != nil || bytes < values*6*400_000 {
			t.Errorf("%d bytes of %d values: %v", bytes, values, err)
		}
	}

	n.within("100 v2 watchers of a large value", func() {
		var watchers []*http.Response
		for range 100 {
			watchers = append(watchers, ask("GET", "/0?wait=true", ""))
		}
		read(ask("PUT", "/0", form), 1)
		for _, watcher := range watchers {
			read(watcher, 1)
		}
	})
	for number := range 60 {
		read(ask("PUT", fmt.Sprint("/", number), form), 1)
	}
	n.within("a v2 directory of large values", func() { read(ask("GET", "", ""), 60) })
}

// TestAClientOfAProxyMayPause leaves a small event of each of many watchers unread, and many gets. That is little memory, and no reason to close it.
func TestAClientOfAProxyMayPause(t *testing.T) {
	t.Parallel()
	const watchers = 3_000
	s := member(t)
	n := besideAt(t, t.Context(), s, s.StartProxy())
	stream := begin(t, n.ctx, n.connect(), watchPath)
	for number := range watchers {
		must(t, stream.SendMsg(encode(t, watchOf(&pb.WatchCreateRequest{Key: key("data", number)}))))
		must(t, stream.RecvMsg(nil))
	}

	n.store("data", watchers, 500)
	n.store("large", 1, 100_000)
	conn, request := n.connect(), encode(t, &pb.RangeRequest{Key: key("large", 0)})
	var gets []grpc.ClientStream
	for range 800 {
		gets = append(gets, ask(t, n.ctx, conn, rangePath, request))
	}

	n.await(300)
	expect(t, "gets that were not read at once", gets, codes.OK)
	for events := 0; events < watchers; {
		reply := &pb.WatchResponse{}
		must(t, stream.RecvMsg(reply))
		events += len(reply.Events)
	}
}
