package faults

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

// A recording holds what the clients of a recorder saw.
type recording struct {
	reports   []report.ClientReport
	followers []*follower
	// These are the witness's.
	revisions [][]*clientv3.Event
}

type recordedCall struct {
	request model.EtcdRequest
	reply   model.MaybeEtcdResponse
	began   time.Duration
	ended   time.Duration
}

func callOf(op porcupine.Operation) recordedCall {
	return recordedCall{op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse), time.Duration(op.Call), time.Duration(op.Return)}
}

func (h *recording) calls() iter.Seq[recordedCall] {
	return func(yield func(recordedCall) bool) {
		for _, client := range h.reports {
			for _, op := range client.KeyValue {
				if !yield(callOf(op)) {
					return
				}
			}
		}
	}
}

// effects returns the operations of an acknowledged transaction that changed a key.
func (call recordedCall) effects() (effects []model.EtcdOperation) {
	if call.reply.Txn == nil {
		return nil
	}
	operations := call.request.Txn.OperationsOnSuccess
	if call.reply.Txn.Failure {
		operations = call.request.Txn.OperationsOnFailure
	}
	for i, operation := range operations {
		if operation.Type == model.PutOperation || call.reply.Txn.Results[i].Deleted > 0 {
			effects = append(effects, operation)
		}
	}
	return effects
}

var errUndecided = errors.New("undecided: the search for a linearization ran out of time")

// etcd's model keeps its deadline in a global variable.
var oneSearch sync.Mutex

// judge returns the first broken guarantee, or errUndecided.
func (h *recording) judge(logger *zap.Logger, searchLimit time.Duration) error {
	if err := h.checkAcknowledged(); err != nil {
		return err
	}

	// etcd's validators know no filter by the type of event.
	reports := slices.Clone(h.reports)
	for _, f := range h.followers {
		if f.omitted == "" {
			reports = append(reports, report.ClientReport{Watch: f.watches})
		}
	}
	oneSearch.Lock()
	defer oneSearch.Unlock()
	result := validate.ValidateAndReturnVisualize(logger, validate.Config{}, h.settled(reports), h.log(), searchLimit)
	if result.Linearization.Status == validate.Failure {
		logger.Error("the history is not linearizable with the chosen outcomes of failed calls, so all outcomes are tried")
		result = validate.ValidateAndReturnVisualize(logger, validate.Config{}, reports, h.log(), searchLimit)
	}

	switch {
	case result.Linearization.Status == validate.Timeout || result.Linearization.Status == validate.DeadlineExceeded:
		return errUndecided
	case result.Error() != nil:
		return result.Error()
	case result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success:
		return errors.New("the validators of watches and of past reads have not run")
	}
	return errors.Join(h.checkFilters(), h.checkPreviousValues(reports))
}

// checkAcknowledged wants the witness to have exactly the changes of each acknowledged transaction, at the revision of its reply.
func (h *recording) checkAcknowledged() error {
	for call := range h.calls() {
		effects := call.effects()
		if len(effects) == 0 {
			continue
		}

		at := int(call.reply.Revision - 2)
		isSame := func(effect model.EtcdOperation, event *clientv3.Event) bool { return effect == operationOf(event) }
		if at < 0 || at >= len(h.revisions) || !slices.EqualFunc(effects, h.revisions[at], isSame) {
			return fmt.Errorf("the events of revision %d are not the acknowledged %+v", call.reply.Revision, effects)
		}
	}
	return nil
}

// checkFilters wants each response of a filtered watch to hold all other events up to its revision, and no more.
func (h *recording) checkFilters() error {
	for _, f := range h.followers {
		for _, watch := range f.watches {
			next := watch.Request.Revision
			for _, response := range watch.Responses {
				var wanted, got []model.PersistedEvent
				for ; next <= reachOf(response) && next-2 < int64(len(h.revisions)); next++ {
					for _, event := range h.revisions[next-2] {
						if operationOf(event).Type != f.omitted {
							wanted = append(wanted, persistedOf(event))
						}
					}
				}
				for _, event := range response.Events {
					got = append(got, event.PersistedEvent)
				}

				if !slices.Equal(wanted, got) {
					return fmt.Errorf("a watch at %s whose filter omits %q got %+v instead of %+v", f.endpoint, f.omitted, got, wanted)
				}
			}
		}
	}
	return nil
}

func persistedOf(event *clientv3.Event) model.PersistedEvent {
	value := model.ToValueOrHash(string(event.Kv.Value))
	what := model.Event{Type: operationOf(event).Type, Key: string(event.Kv.Key), Value: value}
	return model.PersistedEvent{Event: what, Revision: event.Kv.ModRevision, IsCreate: event.IsCreate()}
}

// checkPreviousValues wants a previous value wherever no compaction can have removed it. etcd's validator accepts any that is missing,
// but Kubernetes ends its watch then.
func (h *recording) checkPreviousValues(reports []report.ClientReport) error {
	compactions := slices.DeleteFunc(slices.Collect(h.calls()), func(call recordedCall) bool { return call.request.Type != model.Compact })
	for _, client := range reports {
		for _, watch := range client.Watch {
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					removes := func(call recordedCall) bool {
						return call.began < response.Time && call.request.Compact.Revision >= event.Revision
					}
					if watch.Request.WithPrevKV && !event.IsCreate && event.PrevValue == nil && !slices.ContainsFunc(compactions, removes) {
						return fmt.Errorf("the event %+v lacks its previous value", event.PersistedEvent)
					}
				}
			}
		}
	}
	return nil
}

// summary counts what was judged.
func (h *recording) summary() string {
	var calls, failed, watches, events, notifications int
	for call := range h.calls() {
		calls++
		if call.reply.Error != "" {
			failed++
		}
	}

	var all []model.WatchOperation
	for _, client := range h.reports {
		all = append(all, client.Watch...)
	}
	for _, f := range h.followers {
		all = append(all, f.watches...)
	}
	for _, watch := range all {
		watches++
		for _, response := range watch.Responses {
			events += len(response.Events)
			if response.IsProgressNotify {
				notifications++
			}
		}
	}
	return fmt.Sprintf("%d calls, %d failed, %d revisions, %d watches, %d events, %d progress notifications",
		calls, failed, len(h.revisions), watches, events, notifications)
}
