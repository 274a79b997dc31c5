package faults

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// settled returns a copy of the reports in which each failed deletion has an outcome: a witnessed revision that no reply explains, or no
// effect. etcd's validators do this only for puts, whose values are unique, and each other failed call multiplies the time of the search.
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
			if call.reply.Error != "" && hasNoUniqueEffect(call.request) {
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

		explains := func(op porcupine.Operation) bool { return leadsTo(replay, callOf(op).request, revision) }
		if at := slices.IndexFunc(open, explains); at >= 0 {
			op := open[at]
			op.Output, op.Return = model.MaybeEtcdResponse{Persisted: true, PersistedRevision: revision}, math.MaxInt64
			reports = append(reports, report.ClientReport{KeyValue: []porcupine.Operation{op}})
			open = slices.Delete(open, at, at+1)
		}
	}
	return reports
}

// hasNoUniqueEffect tells whether a request concerns a lease, or is a transaction without a put.
func hasNoUniqueEffect(request model.EtcdRequest) bool {
	if request.Type == model.Txn {
		return !slices.ContainsFunc(request.Txn.AllOperations(), isPut)
	}
	return request.Type == model.LeaseGrant || request.Type == model.LeaseRevoke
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
		if call.reply.LeaseRevoke != nil && isInTime && leadsTo(replay, call.request, revision) {
			return true
		}
	}
	return false
}

// leadsTo tells whether a request turns the keys of the revision before into those of this one.
func leadsTo(replay *model.EtcdReplay, request model.EtcdRequest, revision int64) bool {
	before, _ := replay.StateForRevision(revision - 1)
	wanted, err := replay.StateForRevision(revision)
	if err != nil {
		return false
	}

	after, _ := before.Step(request)
	isSame := func(a, b *model.ValueRevision) bool { return a == b || a != nil && b != nil && *a == *b }
	return after.Revision == revision && slices.EqualFunc(after.KeyValues, wanted.KeyValues, isSame)
}
