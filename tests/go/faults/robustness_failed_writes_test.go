package faults

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// settled returns a copy of the reports in which each failed write has an outcome: a witnessed revision that no reply explains, or no
// effect. etcd's validators leave most writes with a deletion open, and each of those multiplies the time of the search.
//
// The choice can be wrong. But if the copy is linearizable, then so is the original.
func (h *recording) settled(reports []report.ClientReport) []report.ClientReport {
	reports = slices.Clone(reports)
	var open []porcupine.Operation
	isAcknowledged := map[int64]bool{}
	for i, client := range reports {
		reports[i].KeyValue = nil
		for _, op := range client.KeyValue {
			call := callOf(op)
			if call.reply.Error != "" && !call.request.IsRead() {
				open = append(open, op)
				continue
			}
			if len(call.effects()) > 0 {
				isAcknowledged[call.reply.Revision] = true
			}
			reports[i].KeyValue = append(reports[i].KeyValue, op)
		}
	}

	// The earliest call is the best choice, because a failed call may take effect at any later time.
	slices.SortFunc(open, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	replay := model.NewReplay(h.log())
	for revision := int64(2); revision < int64(len(h.revisions))+2; revision++ {
		if isAcknowledged[revision] || h.hasRevocation(replay, revision) {
			continue
		}

		explains := func(op porcupine.Operation) bool { return h.canHaveMade(replay, callOf(op).request, revision) }
		if at := slices.IndexFunc(open, explains); at >= 0 {
			op := open[at]
			op.Output, op.Return = model.MaybeEtcdResponse{Persisted: true, PersistedRevision: revision}, math.MaxInt64
			reports = append(reports, report.ClientReport{KeyValue: []porcupine.Operation{op}})
			open = slices.Delete(open, at, at+1)
		}
	}
	return reports
}

// canHaveMade tells whether the changes of a revision can be those of a request.
func (h *recording) canHaveMade(replay *model.EtcdReplay, request model.EtcdRequest, revision int64) bool {
	// Each put has its own value.
	if request.Type == model.Txn && slices.ContainsFunc(request.Txn.AllOperations(), isPut) {
		return slices.ContainsFunc(h.revisions[revision-2], func(event *clientv3.Event) bool {
			return isPut(operationOf(event)) && slices.Contains(request.Txn.AllOperations(), operationOf(event))
		})
	}

	before, _ := replay.StateForRevision(revision - 1)
	wanted, err := replay.StateForRevision(revision)
	if err != nil {
		return false
	}
	after, _ := before.Step(request)
	isSame := func(a, b *model.ValueRevision) bool { return a == b || a != nil && b != nil && *a == *b }
	return after.Revision == revision && slices.EqualFunc(after.KeyValues, wanted.KeyValues, isSame)
}

// hasRevocation tells whether an acknowledged revocation of a lease can have made this revision. Its reply does not say so.
func (h *recording) hasRevocation(replay *model.EtcdReplay, revision int64) bool {
	firstSeen := time.Duration(math.MaxInt64)
	for call := range h.calls() {
		if call.reply.Revision >= revision {
			firstSeen = min(firstSeen, call.ended)
		}
	}

	for call := range h.calls() {
		isInTime := call.reply.Revision == revision && call.began < firstSeen
		if call.reply.LeaseRevoke != nil && isInTime && h.canHaveMade(replay, call.request, revision) {
			return true
		}
	}
	return false
}
