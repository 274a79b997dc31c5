package faults

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	etcdtraffic "go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"

	. "quorate/tests/harness"
)

// A plant changes a watch that has one response for each revision. The revision at has several events, and changes an existing key.
type plant struct {
	name, finding string
	change        func(watch *model.WatchOperation, at int)
}

var plants = []plant{
	{"a lost revision", "broke Reliable", func(w *model.WatchOperation, at int) { w.Responses = slices.Delete(w.Responses, at, at+1) }},
	{"a lost beginning", "broke Resumable", func(w *model.WatchOperation, _ int) { w.Responses = w.Responses[1:] }},
	{"a repeated event", "broke Unique", func(w *model.WatchOperation, at int) {
		w.Responses[at].Events = append(w.Responses[at].Events, w.Responses[at].Events[0])
	}},
	{"swapped revisions", "broke Ordered", func(w *model.WatchOperation, at int) {
		w.Responses[at], w.Responses[at-1] = w.Responses[at-1], w.Responses[at]
	}},
	{"a split revision", "broke Atomic", func(w *model.WatchOperation, at int) {
		events := w.Responses[at].Events
		w.Responses = slices.Replace(w.Responses, at, at+1, model.WatchResponse{Events: events[:1]}, model.WatchResponse{Events: events[1:]})
	}},
	{"an early progress notification", "broke Bookmarkable", func(w *model.WatchOperation, at int) {
		w.Responses = slices.Insert(w.Responses, at, model.WatchResponse{IsProgressNotify: true, Revision: reachOf(w.Responses[at])})
	}},
	{"events before a future revision", "broke Resumable", func(w *model.WatchOperation, at int) { w.Request.Revision = reachOf(w.Responses[at]) }},
	{"a key outside the range", "not matching watch filter", func(w *model.WatchOperation, _ int) { w.Request.Key = "key1" }},
	{"a wrong previous value", "incorrect event prevValue", func(w *model.WatchOperation, at int) {
		w.Responses[at].Events[0].PrevValue = &model.ValueRevision{ModRevision: 1}
	}},
	{"a missing previous value", "lacks its previous value", func(w *model.WatchOperation, at int) { w.Responses[at].Events[0].PrevValue = nil }},
	{"an update as a creation", "incorrect event IsCreate", func(w *model.WatchOperation, at int) { w.Responses[at].Events[0].IsCreate = true }},
}

// TestEveryPlantedErrorIsFound records real traffic, and then falsifies it in each way that a check must find.
func TestEveryPlantedErrorIsFound(t *testing.T) {
	t.Parallel()
	r := newField(t, Programs(t).Server, 1, nemesis{}).record(etcdtraffic.EtcdPutDeleteLease)
	r.traffic.goesOn("the start", 15*enough)
	seen := r.stop()
	Must(t, seen.judge(zap.NewNop(), searchLimit))
	finds := func(name, finding string, falsified recording) {
		if err := falsified.judge(zap.NewNop(), searchLimit); err == nil || !strings.Contains(err.Error(), finding) {
			t.Errorf("%s gives %v instead of %q", name, err, finding)
		}
	}

	for _, p := range plants {
		watch := byRevision(seen.followers[0].watches[0])
		at := slices.IndexFunc(watch.Responses[1:], func(r model.WatchResponse) bool { return len(r.Events) > 1 && !r.Events[0].IsCreate })
		if at < 0 {
			t.Fatal("the traffic has no transaction with several events")
		}
		p.change(&watch, at+1)
		finds(p.name, p.finding, seen.withFollower(&follower{watches: []model.WatchOperation{watch}}))
	}
	finds("an ignored filter", "whose filter omits", seen.withFollower(&follower{omitted: model.PutOperation, watches: seen.followers[0].watches}))

	// The witness must not be believed either.
	forgetful := *seen
	forgetful.revisions = seen.revisions[:len(seen.revisions)/2]
	finds("a lost write", "are not the acknowledged", forgetful)

	finds("a stale read", "linearization: Failure", seen.withEmptyRead(t, false))
	finds("a wrong read of the past", "serializable: Failure", seen.withEmptyRead(t, true))

	late := seen.withLateDeletions(t)
	if err := late.judge(zap.NewNop(), searchLimit); err != nil {
		t.Errorf("deletions that took effect long after they had failed give %v", err)
	}
	if err := seen.judge(zap.NewNop(), time.Nanosecond); !errors.Is(err, errUndecided) {
		t.Errorf("a search without time gives %v", err)
	}
}

// byRevision returns a copy of a watch with one response for each revision.
func byRevision(watch model.WatchOperation) model.WatchOperation {
	var responses []model.WatchResponse
	for _, response := range watch.Responses {
		for _, event := range response.Events {
			if len(responses) == 0 || reachOf(responses[len(responses)-1]) != event.Revision {
				responses = append(responses, model.WatchResponse{})
			}
			last := &responses[len(responses)-1]
			last.Events = append(last.Events, event)
		}
	}
	return model.WatchOperation{Request: watch.Request, Responses: responses}
}

func (h recording) withFollower(f *follower) recording {
	h.followers = []*follower{f}
	return h
}

// withEmptyRead returns a copy in which one read of the present or of the past has lost its keys.
func (h recording) withEmptyRead(t *testing.T, isOfThePast bool) recording {
	h.reports = slices.Clone(h.reports)
	for i, client := range h.reports {
		for at, op := range client.KeyValue {
			request, reply := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
			if request.Type != model.Range || reply.Range == nil || reply.Range.Count == 0 {
				continue
			}

			// A read that names the present revision would be found by the other check.
			if revision := request.Range.Revision; (revision != 0) == isOfThePast && revision != reply.Revision {
				reply.Range = &model.RangeResponse{KVs: []model.KeyValue{}}
				h.reports[i].KeyValue = slices.Clone(client.KeyValue)
				h.reports[i].KeyValue[at].Output = reply
				return h
			}
		}
	}
	t.Fatal("the traffic has no such read")
	return h
}

// withLateDeletions returns a copy in which every deletion of one key began at the start and failed, beside a transaction with the same
// deletion that never took effect. A search for their places among all other calls would not end.
func (h recording) withLateDeletions(t *testing.T) recording {
	h.reports = slices.Clone(h.reports)
	var late report.ClientReport
	for i, client := range h.reports {
		h.reports[i].KeyValue = nil
		for _, op := range client.KeyValue {
			txn := callOf(op).request.Txn
			if txn == nil || len(txn.AllOperations()) != 1 || txn.AllOperations()[0].Type != model.DeleteOperation {
				h.reports[i].KeyValue = append(h.reports[i].KeyValue, op)
				continue
			}
			op.ClientId, op.Call, op.Output = 1_000+len(late.KeyValue), 1, model.MaybeEtcdResponse{Error: "the reply is lost"}
			late.KeyValue = append(late.KeyValue, op)

			put := model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: "lost", Value: model.ToValueOrHash(fmt.Sprint(op.ClientId))}}
			op.ClientId++
			op.Input = model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: append(txn.AllOperations(), put)}}
			late.KeyValue = append(late.KeyValue, op)
		}
	}

	if len(late.KeyValue) == 0 {
		t.Fatal("the traffic has no deletion")
	}
	h.reports = append(h.reports, late)
	return h
}
