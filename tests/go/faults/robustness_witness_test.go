package faults

import (
	"context"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
)

// A witness collects the events of every revision from whichever member has them first. etcd's validators expect etcd's write-ahead
// log, and these events take its place. checkAcknowledged holds them against the replies that clients got.
type witness struct {
	lock sync.Mutex
	// The first is revision 2, because an empty store has revision 1.
	revisions [][]*clientv3.Event
}

// head returns the revision up to which all events are known.
func (w *witness) head() int64 {
	w.lock.Lock()
	defer w.lock.Unlock()
	return int64(len(w.revisions)) + 1
}

// listen adds the events of one member until the context ends, and reports each revision that is new.
func (w *witness) listen(ctx context.Context, client *clientv3.Client, onNew func()) {
	for ctx.Err() == nil {
		for reply := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(w.head()+1)) {
			for events := reply.Events; len(events) > 0; {
				count := 1
				for count < len(events) && events[count].Kv.ModRevision == events[0].Kv.ModRevision {
					count++
				}
				if w.add(events[:count]) {
					onNew()
				}
				events = events[count:]
			}
		}
	}
}

func (w *witness) add(events []*clientv3.Event) (isNew bool) {
	w.lock.Lock()
	defer w.lock.Unlock()
	if isNew = events[0].Kv.ModRevision == int64(len(w.revisions))+2; isNew {
		w.revisions = append(w.revisions, events)
	}
	return isNew
}

// log returns requests that have the effect of the witnessed revisions. The validators use it to rebuild each state, and to learn
// which of the failed calls took effect.
func (h *recording) log() (log []model.EtcdRequest) {
	leaseOf, granted := map[string]int64{}, map[int64]bool{}
	for _, events := range h.revisions {
		first := events[0]
		if lease := leaseOf[string(first.Kv.Key)]; lease != 0 && !h.mayBeTransaction(events) {
			log = append(log, model.EtcdRequest{Type: model.LeaseRevoke, LeaseRevoke: &model.LeaseRevokeRequest{LeaseID: lease}})
		} else {
			txn := &model.TxnRequest{}
			for _, event := range events {
				if lease := event.Kv.Lease; lease != 0 && !granted[lease] {
					granted[lease] = true
					log = append(log, model.EtcdRequest{Type: model.LeaseGrant, LeaseGrant: &model.LeaseGrantRequest{LeaseID: lease}})
				}
				txn.OperationsOnSuccess = append(txn.OperationsOnSuccess, operationOf(event))
			}
			log = append(log, model.EtcdRequest{Type: model.Txn, Txn: txn})
		}

		for _, event := range events {
			leaseOf[string(event.Kv.Key)] = event.Kv.Lease
		}
	}
	return log
}

// mayBeTransaction tells a transaction from the revocation of a lease, whose events are deletions too.
func (h *recording) mayBeTransaction(events []*clientv3.Event) bool {
	if slices.ContainsFunc(events, func(event *clientv3.Event) bool { return event.Type == mvccpb.Event_PUT }) {
		return true
	}

	for call := range h.calls() {
		if call.request.Type != model.Txn {
			continue
		}
		if call.reply.Error == "" && call.reply.Revision == events[0].Kv.ModRevision && len(call.effects()) > 0 {
			return true
		}

		// A failed transaction counts if it deletes all these keys, and has no put, which would have left an event.
		operations := call.request.Txn.OperationsOnSuccess
		isForeign := func(event *clientv3.Event) bool { return !slices.Contains(operations, operationOf(event)) }
		if call.reply.Error != "" && !slices.ContainsFunc(operations, isPut) && !slices.ContainsFunc(events, isForeign) {
			return true
		}
	}
	return false
}

func isPut(operation model.EtcdOperation) bool { return operation.Type == model.PutOperation }

func operationOf(event *clientv3.Event) model.EtcdOperation {
	key := string(event.Kv.Key)
	if event.Type == mvccpb.Event_DELETE {
		return model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
	}
	value := model.ToValueOrHash(string(event.Kv.Value))
	return model.EtcdOperation{Type: model.PutOperation, Put: model.PutOptions{Key: key, Value: value, LeaseID: event.Kv.Lease}}
}
