package conformance

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	. "quorate/tests/harness"
)

// withEmptyEnd appends the raw bytes of a range_end of length 0 to a message. Go's encoder omits an empty field, but copies unknown
// fields as they are.
func withEmptyEnd[M proto.Message](message M) M {
	number := message.ProtoReflect().Descriptor().Fields().ByName("range_end").Number()
	message.ProtoReflect().SetUnknown(append(protowire.AppendTag(nil, number, protowire.BytesType), 0))
	return message
}

// wantOnlyA fails unless a reply holds the key "a" and no other.
func wantOnlyA(t *testing.T, what string, kvs []*mvccpb.KeyValue) {
	t.Helper()
	if len(kvs) != 1 || string(kvs[0].Key) != "a" {
		t.Errorf("%s: got %v, want only the key a", what, kvs)
	}
}

// emptyEndsOverGRPC sends each kind of request for the key "a" as the user. The owner writes "a" and "b".
func emptyEndsOverGRPC(t *testing.T, owner, user *Side) {
	ctx, cancel := user.Context()
	defer cancel()
	read := withEmptyEnd(get("a"))
	remove := withEmptyEnd(&pb.DeleteRangeRequest{Key: bytesOf("a"), PrevKv: true})
	if wire, _ := proto.Marshal(read); !bytes.Equal(wire, []byte("\x0a\x01a\x12\x00")) {
		t.Fatalf("the request lacks the empty field: %x", wire)
	}
	first := write(t, owner, "b", "other")
	write(t, owner, "a", "one")

	ranged, err := user.KV.Range(ctx, read)
	Must(t, err)
	wantOnlyA(t, "Range", ranged.Kvs)

	deleted, err := user.KV.DeleteRange(ctx, remove)
	Must(t, err)
	wantOnlyA(t, "DeleteRange", deleted.PrevKvs)

	// The comparison fails if it includes "b". Transactions with and without writes take different paths.
	write(t, owner, "a", "one")
	compare := []*pb.Compare{withEmptyEnd(&pb.Compare{Key: bytesOf("a"), Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: bytesOf("one")}})}
	opRemove := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: remove}}
	for _, operations := range [][]*pb.RequestOp{{opRange(read)}, {opRange(read), opTxn(succeed(opRange(read))), opRemove}} {
		txn, err := user.KV.Txn(ctx, &pb.TxnRequest{Compare: compare, Success: operations})
		Must(t, err)
		if !txn.Succeeded {
			t.Fatal("the comparison includes another key")
		}
		wantOnlyA(t, "range in Txn", txn.Responses[0].GetResponseRange().Kvs)
		if len(operations) > 1 {
			wantOnlyA(t, "range in nested Txn", txn.Responses[1].GetResponseTxn().Responses[0].GetResponseRange().Kvs)
			wantOnlyA(t, "deletion in Txn", txn.Responses[2].GetResponseDeleteRange().PrevKvs)
		}
	}

	// The history begins with "b", so a watcher of more than one key gets that event first.
	watch, err := user.Watch.Watch(ctx)
	Must(t, err)
	create := withEmptyEnd(watchSpan("a", "", first))
	Must(t, watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	for {
		response, err := watch.Recv()
		Must(t, err)
		if response.Canceled {
			t.Fatalf("the watcher is refused: %s", response.CancelReason)
		}
		if len(response.Events) > 0 {
			wantOnlyA(t, "Watch", []*mvccpb.KeyValue{response.Events[0].Kv})
			return
		}
	}
}

// emptyEndsOverJSON sends each kind of request for the key "a" to the JSON gateway.
func emptyEndsOverJSON(t *testing.T, s *Side) {
	const keys = `"key":"YQ==","range_end":""`
	post := func(path, body string, reply proto.Message) {
		_, _, text := ask(t, s, "POST", path, body)
		Must(t, protojson.Unmarshal([]byte(text), reply))
	}
	first := write(t, s, "b", "other")
	write(t, s, "a", "one")

	var ranged pb.RangeResponse
	post("/v3/kv/range", `{`+keys+`}`, &ranged)
	wantOnlyA(t, "range", ranged.Kvs)

	var deleted pb.DeleteRangeResponse
	post("/v3/kv/deleterange", `{`+keys+`,"prev_kv":true}`, &deleted)
	wantOnlyA(t, "deleterange", deleted.PrevKvs)

	write(t, s, "a", "one")
	var txn pb.TxnResponse
	post("/v3/kv/txn", fmt.Sprintf(`{"compare":[{%[1]s,"target":"VALUE","value":"b25l"}],
		"success":[{"request_range":{%[1]s}},{"request_delete_range":{%[1]s,"prev_kv":true}}]}`, keys), &txn)
	if !txn.Succeeded {
		t.Fatal("the comparison includes another key")
	}
	wantOnlyA(t, "range in txn", txn.Responses[0].GetResponseRange().Kvs)
	wantOnlyA(t, "deletion in txn", txn.Responses[1].GetResponseDeleteRange().PrevKvs)

	ctx, cancel := s.Context()
	defer cancel()
	create := fmt.Sprintf(`{"create_request":{%s,"start_revision":%d}}`, keys, first)
	request, err := http.NewRequestWithContext(ctx, "POST", s.Server.ClientURL+"/v3/watch", strings.NewReader(create))
	Must(t, err)
	reply, err := http.DefaultClient.Do(request)
	Must(t, err)
	defer reply.Body.Close()
	var response pb.WatchResponse
	for responses := json.NewDecoder(reply.Body); len(response.Events) == 0; {
		var line struct{ Result json.RawMessage }
		Must(t, responses.Decode(&line))
		Must(t, protojson.Unmarshal(line.Result, &response))
	}
	wantOnlyA(t, "watch", []*mvccpb.KeyValue{response.Events[0].Kv})
}

// A range_end that is present on the wire and empty means one key. etcd 3.7.4 takes it for all keys from that key on, so a user with
// the permission for one key can read and delete the others.
func TestAnEmptyRangeEndMeansOneKey(t *testing.T) {
	t.Parallel()
	OnBoth(t, func(t *testing.T, binary string) {
		server := Single(t, binary, "--bcrypt-cost", "4")
		s := NewSide(server)
		t.Run("gRPC", func(t *testing.T) { emptyEndsOverGRPC(t, s, s) })
		t.Run("JSON", func(t *testing.T) { emptyEndsOverJSON(t, s) })
		t.Run("proxy with a namespace", func(t *testing.T) {
			proxy := NewSide(server.StartProxy("--namespace", "space/"))
			emptyEndsOverGRPC(t, proxy, proxy)
		})
		t.Run("user of one key", func(t *testing.T) {
			enableAuth(t, s)
			user := NewSide(server)
			logIn(t, s, "root", "p")
			logIn(t, user, "a", "p")
			emptyEndsOverGRPC(t, s, user)
		})
	})
}
