//! A reference model of the store, which gives the result of every command and the keys at every revision.
//!
//! It follows etcd's rules and not the logic of `store`. It keeps all history in memory, without files or indexes.
//! The checkers feed it the committed log, and compare the members' replies with its own.
//!
//! Invariant: revisions only grow, and the state at a revision never changes afterwards.

mod accounts;
mod limits;
#[cfg(test)]
mod tests;

pub use accounts::Accounts;
use bytes::Bytes;
pub use limits::{Limits, grows, lower};
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnRequest, TxnResponse, compare, range_request, request_op, response_op,
};
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use quorate_proto::quoratepb::{Command, command::Operation};
use quorate_store::error::Error;
use quorate_store::kv::range::KeyRange;
use std::collections::{BTreeMap, BTreeSet};

/// What a command answers, without headers.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// The reply to a put.
    Put(PutResponse),
    /// The reply to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The reply to a transaction.
    Txn(TxnResponse),
    /// The reply to a grant or a renewal.
    Lease {
        /// The lease.
        id: i64,
        /// The granted TTL, seconds.
        ttl_s: i64,
    },
    /// The reply to a membership change: each member's id, and whether it is a learner.
    Members(Vec<(u64, bool)>),
    /// The reply to any other command.
    Done,
}

/// A lease as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Granted time to live, seconds.
    pub ttl_s: i64,
    /// The number of its grant or newest renewal among all grants and renewals.
    pub renewals: u64,
    /// The keys attached to it.
    pub keys: BTreeSet<Bytes>,
}

/// What happened to a lease in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStep {
    /// The lease was granted.
    Granted(i64),
    /// The lease was renewed.
    Renewed(i64),
    /// A client revoked the lease.
    Revoked(i64),
    /// The lease expired.
    Expired(i64),
}

/// The model.
#[derive(Default)]
pub struct Model {
    /// Every version of every key, in revision order; `None` is a deletion.
    history: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
    revision: i64,
    /// The newest compaction; 0: none.
    compact_revision: i64,
    leases: BTreeMap<i64, Lease>,
    /// Grants and renewals so far.
    lease_count: u64,
    /// Every event with its previous value, by revision.
    events: BTreeMap<i64, Vec<Event>>,
    lease_steps: Vec<LeaseStep>,
    accounts: Accounts,
    limits: Limits,
}

/// One transaction being built: the writes so far, visible to its own reads.
struct PendingTxn {
    revision: i64,
    changes: Vec<(Bytes, Option<KeyValue>)>,
}

impl PendingTxn {
    fn get<'a>(&'a self, model: &'a Model, key: &[u8]) -> Option<&'a KeyValue> {
        match self.changes.iter().rev().find(|(changed, _)| changed == key) {
            Some((_, value)) => value.as_ref(),
            None => model.get_at(key, model.revision),
        }
    }

    fn keys(&self, model: &Model, range: &KeyRange) -> Vec<KeyValue> {
        let mut names: BTreeSet<&Bytes> = model.history.keys().filter(|key| range.contains(key)).collect();
        names.extend(self.changes.iter().map(|(key, _)| key).filter(|key| range.contains(key)));
        names.into_iter().filter_map(|key| self.get(model, key).cloned()).collect()
    }
}

fn range_of(key: &Bytes, range_end: &Bytes) -> KeyRange {
    KeyRange::new(key.clone(), range_end.clone())
}

impl Model {
    /// An empty store, at revision 1.
    pub fn new() -> Self {
        Self { revision: 1, ..Self::default() }
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The newest compaction; 0: none.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// The leases that exist.
    pub fn leases(&self) -> &BTreeMap<i64, Lease> {
        &self.leases
    }

    /// All events from a revision on, by revision.
    pub fn events_from(&self, revision: i64) -> impl Iterator<Item = (i64, &[Event])> {
        self.events.range(revision..).map(|(revision, events)| (*revision, &events[..]))
    }

    /// Users and roles.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns the NOSPACE alarms and the cluster version.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Drops the alarms that the cluster raised for members that were removed.
    pub fn keep_members(&mut self, is_member: impl Fn(u64) -> bool) {
        self.limits.keep_members(is_member);
    }

    /// What the last command did to leases.
    pub fn lease_steps(&self) -> &[LeaseStep] {
        &self.lease_steps
    }

    /// A key's record at a revision.
    pub fn get_at(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        let versions = self.history.get(key)?;
        let count = versions.partition_point(|(written, _)| *written <= revision);
        versions[..count].last()?.1.as_ref()
    }

    /// Returns the reply to a range at a past `revision`. Ignores compactions, and the revision in the request.
    pub fn range_at(&self, request: &RangeRequest, revision: i64) -> RangeResponse {
        let range = range_of(&request.key, &request.range_end);
        let records = self.history.keys().filter(|key| range.contains(key));
        let records = records.filter_map(|key| self.get_at(key, revision).cloned()).collect();
        range_response(request, records)
    }

    /// Applies one command of an entry with this term, and returns the new revision and the reply. An error changes
    /// nothing.
    pub fn apply(&mut self, command: &Command, term: u64) -> Result<(i64, Body), Error> {
        self.lease_steps.clear();
        let caller = command.caller.as_ref();
        if let Some(operation) = &command.operation {
            if let Some(error) = self.limits.refuse(operation) {
                return Err(error);
            }
            self.accounts.authorize(caller, operation, &self.leases)?;
        }
        let mut pending = PendingTxn { revision: self.revision + 1, changes: Vec::new() };
        let body = match command.operation.as_ref() {
            Some(Operation::Put(request)) => Body::Put(self.put(&mut pending, request)?),
            Some(Operation::DeleteRange(request)) => Body::DeleteRange(self.delete_range(&mut pending, request)),
            Some(Operation::Txn(request)) => {
                // Nested comparisons too look at the state before the transaction.
                let mut branches = Vec::new();
                self.decide(request, &mut branches);
                Body::Txn(self.txn(&mut pending, request, &mut branches.into_iter())?)
            }
            Some(Operation::Compact(request)) => {
                if request.revision <= self.compact_revision {
                    return Err(Error::Compacted);
                }
                if request.revision > self.revision {
                    return Err(Error::FutureRevision);
                }
                self.compact_revision = request.revision;
                Body::Done
            }
            Some(Operation::LeaseGrant(request)) => {
                if self.leases.contains_key(&request.id) {
                    return Err(Error::LeaseExists);
                }
                self.lease_count += 1;
                let lease = Lease { ttl_s: request.ttl, renewals: self.lease_count, keys: BTreeSet::new() };
                self.leases.insert(request.id, lease);
                self.lease_steps.push(LeaseStep::Granted(request.id));
                Body::Lease { id: request.id, ttl_s: request.ttl }
            }
            Some(Operation::LeaseRenew(request)) => {
                let lease = self.leases.get_mut(&request.id).ok_or(Error::LeaseNotFound)?;
                self.lease_count += 1;
                lease.renewals = self.lease_count;
                let ttl_s = lease.ttl_s;
                self.lease_steps.push(LeaseStep::Renewed(request.id));
                Body::Lease { id: request.id, ttl_s }
            }
            Some(Operation::LeaseRevoke(request)) => {
                self.end_lease(&mut pending, request.id)?;
                self.lease_steps.push(LeaseStep::Revoked(request.id));
                Body::Done
            }
            Some(Operation::LeaseExpire(request)) => {
                let renewals = self.leases.get(&request.id).map(|lease| lease.renewals);
                if request.term == term && renewals == Some(request.renewals) {
                    self.end_lease(&mut pending, request.id)?;
                    self.lease_steps.push(LeaseStep::Expired(request.id));
                }
                Body::Done
            }
            Some(Operation::Alarm(request)) => {
                self.limits.alarm(request, caller.is_some_and(|caller| caller.cluster));
                Body::Done
            }
            Some(Operation::FeatureLevelSet(_)) => Body::Done,
            Some(Operation::ClusterVersionSet(request)) => {
                self.limits.set_version(&request.version);
                Body::Done
            }
            Some(Operation::DowngradeSet(request)) => {
                self.limits.set_target(&request.target)?;
                Body::Done
            }
            Some(other) => {
                self.accounts.change(other)?;
                Body::Done
            }
            None => Body::Done,
        };
        self.commit(pending);
        Ok((self.revision, body))
    }

    fn commit(&mut self, pending: PendingTxn) {
        if pending.changes.is_empty() {
            return;
        }
        let mut events = Vec::with_capacity(pending.changes.len());
        for (key, value) in pending.changes {
            let previous = self.get_at(&key, pending.revision).cloned();
            if let Some(lease) = previous.as_ref().and_then(|previous| self.leases.get_mut(&previous.lease)) {
                lease.keys.remove(&key);
            }
            if let Some(lease) = value.as_ref().and_then(|value| self.leases.get_mut(&value.lease)) {
                lease.keys.insert(key.clone());
            }
            let deleted = || KeyValue { key: key.clone(), mod_revision: pending.revision, ..KeyValue::default() };
            events.push(Event {
                r#type: if value.is_some() { EventType::Put } else { EventType::Delete } as i32,
                kv: Some(value.clone().unwrap_or_else(deleted)),
                prev_kv: previous,
            });
            self.history.entry(key).or_default().push((pending.revision, value));
        }
        self.revision = pending.revision;
        self.events.insert(pending.revision, events);
    }

    fn put(&self, pending: &mut PendingTxn, request: &PutRequest) -> Result<PutResponse, Error> {
        let previous = pending.get(self, &request.key).cloned();
        if request.lease != 0 && !self.leases.contains_key(&request.lease) {
            return Err(Error::LeaseNotFound);
        }
        if (request.ignore_value || request.ignore_lease) && previous.is_none() {
            return Err(Error::KeyNotFound);
        }
        let kept = previous.clone().unwrap_or_default();
        let lease = if request.ignore_lease { kept.lease } else { request.lease };
        let written = KeyValue {
            key: request.key.clone(),
            value: if request.ignore_value { kept.value } else { request.value.clone() },
            create_revision: if previous.is_some() { kept.create_revision } else { pending.revision },
            mod_revision: pending.revision,
            version: kept.version + 1,
            lease,
        };
        pending.changes.push((request.key.clone(), Some(written)));
        Ok(PutResponse { header: None, prev_kv: previous.filter(|_| request.prev_kv) })
    }

    fn delete_range(&self, pending: &mut PendingTxn, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let previous = pending.keys(self, &range_of(&request.key, &request.range_end));
        pending.changes.extend(previous.iter().map(|record| (record.key.clone(), None)));
        DeleteRangeResponse {
            header: None,
            deleted: previous.len() as i64,
            prev_kvs: if request.prev_kv { previous } else { Vec::new() },
        }
    }

    fn end_lease(&mut self, pending: &mut PendingTxn, id: i64) -> Result<(), Error> {
        let lease = self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        pending.changes.extend(lease.keys.into_iter().map(|key| (key, None)));
        Ok(())
    }

    fn decide(&self, request: &TxnRequest, branches: &mut Vec<bool>) {
        let succeeded = request.compare.iter().all(|comparison| self.holds(comparison));
        branches.push(succeeded);
        for operation in if succeeded { &request.success } else { &request.failure } {
            if let Some(request_op::Request::RequestTxn(nested)) = &operation.request {
                self.decide(nested, branches);
            }
        }
    }

    fn holds(&self, comparison: &Compare) -> bool {
        let range = range_of(&comparison.key, &comparison.range_end);
        let records: Vec<KeyValue> = self
            .history
            .keys()
            .filter(|key| range.contains(key))
            .filter_map(|key| self.get_at(key, self.revision).cloned())
            .collect();
        if records.is_empty() {
            // No key: every number is 0, and a value is equal to nothing.
            return comparison.target() != compare::CompareTarget::Value && holds_for(comparison, &KeyValue::default());
        }
        records.iter().all(|record| holds_for(comparison, record))
    }

    fn txn(
        &self,
        pending: &mut PendingTxn,
        request: &TxnRequest,
        branches: &mut impl Iterator<Item = bool>,
    ) -> Result<TxnResponse, Error> {
        let succeeded = branches.next().expect("every transaction on the way was decided");
        let operations = if succeeded { &request.success } else { &request.failure };
        let mut responses = Vec::with_capacity(operations.len());
        for operation in operations {
            responses.push(ResponseOp { response: Some(self.operation(pending, operation, branches)?) });
        }
        Ok(TxnResponse { header: None, succeeded, responses })
    }

    fn operation(
        &self,
        pending: &mut PendingTxn,
        operation: &RequestOp,
        branches: &mut impl Iterator<Item = bool>,
    ) -> Result<response_op::Response, Error> {
        use request_op::Request;
        use response_op::Response;
        Ok(match operation.request.as_ref().expect("clients fill every operation") {
            Request::RequestRange(request) => Response::ResponseRange(self.range_in(pending, request)?),
            Request::RequestPut(request) => Response::ResponsePut(self.put(pending, request)?),
            Request::RequestDeleteRange(request) => Response::ResponseDeleteRange(self.delete_range(pending, request)),
            Request::RequestTxn(request) => Response::ResponseTxn(self.txn(pending, request, branches)?),
        })
    }

    fn range_in(&self, pending: &PendingTxn, request: &RangeRequest) -> Result<RangeResponse, Error> {
        if request.revision > self.revision {
            return Err(Error::FutureRevision);
        }
        if request.revision > 0 {
            if request.revision < self.compact_revision {
                return Err(Error::Compacted);
            }
            return Ok(self.range_at(request, request.revision));
        }
        Ok(range_response(request, pending.keys(self, &range_of(&request.key, &request.range_end))))
    }
}

fn holds_for(comparison: &Compare, record: &KeyValue) -> bool {
    use compare::{CompareResult, CompareTarget, TargetUnion};
    let ordering = match (comparison.target(), comparison.target_union.as_ref()) {
        (CompareTarget::Version, Some(TargetUnion::Version(wanted))) => record.version.cmp(wanted),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(wanted))) => record.create_revision.cmp(wanted),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(wanted))) => record.mod_revision.cmp(wanted),
        (CompareTarget::Value, Some(TargetUnion::Value(wanted))) => record.value.cmp(wanted),
        (CompareTarget::Lease, Some(TargetUnion::Lease(wanted))) => record.lease.cmp(wanted),
        other => unreachable!("clients fill what they compare: {other:?}"),
    };
    match comparison.result() {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}

/// Cuts and shapes the records of a range (in key order) as the request wants them.
fn range_response(request: &RangeRequest, mut records: Vec<KeyValue>) -> RangeResponse {
    let count = records.len() as i64;
    if request.count_only {
        return RangeResponse { header: None, kvs: Vec::new(), more: false, count };
    }
    let within = |number: i64, minimum: i64, maximum: i64| {
        (minimum == 0 || number >= minimum) && (maximum == 0 || number <= maximum)
    };
    records.retain(|record| {
        within(record.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && within(record.create_revision, request.min_create_revision, request.max_create_revision)
    });
    if request.sort_target() == range_request::SortTarget::Create {
        records.sort_by_key(|record| record.create_revision);
    }
    if request.sort_order() == range_request::SortOrder::Descend {
        records.reverse();
    }
    let more = request.limit > 0 && records.len() as i64 > request.limit;
    if more {
        records.truncate(request.limit as usize);
    }
    if request.keys_only {
        // As etcd 3.7 answers from its index alone: without value, and without lease.
        for record in &mut records {
            record.value = Bytes::new();
            record.lease = 0;
        }
    }
    RangeResponse { header: None, kvs: records, more, count }
}
