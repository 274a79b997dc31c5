//! Applies the entries of etcd's log that its data file lacks, with etcd's decision on each.
//!
//! The log holds requests, and not their results. A wrong decision on one of them also shifts the revisions that later transactions
//! compare. The files tell only the cluster's version, which is the oldest minor release that can have run. An entry is therefore
//! *disputed* if the releases from that one on disagree about it, and the replay fails if such an entry would change anything.
//!
//! These are the checks that etcd 3.4.0 to 3.7.5 make when they apply an entry:
//!
//! | request | check | disputed, because |
//! |---|---|---|
//! | keys, leases, compaction | no CORRUPT alarm | |
//! | put, lease grant, transaction with a put in either branch | no NOSPACE alarm | |
//! | put in a nested transaction | no NOSPACE alarm | new in 3.5.33, 3.6.14, 3.7.1 |
//! | any, after both alarms were active | the alarms | 3.4 and 3.5 obey only the last change |
//! | each key that is read or written | the token has the cluster's auth revision, and its user is permitted | |
//! | put, deletion | `prev_kv` counts as a read | |
//! | put, lease revocation | the lease's keys count as written | |
//! | put in a transaction | its `prev_kv` and its lease | new in 3.4.44, 3.5.30, 3.6.11 |
//! | nested transaction | its keys | new in 3.4.42, 3.5.28, 3.6.9 |
//! | lease revocation by root | the token's auth revision | dropped in 3.4.27, 3.5.10 |
//! | range in the outermost transaction | its keys and its revision | before 3.7, only the client's member checks |
//! | users, roles, enabling and disabling | the user has the role root, with a token of any auth revision | |
//! | any, during an alarm | the permissions | 3.4 and most of 3.5 skip them until a restart |
//! | grant of a permission | a valid range | new in 3.4.25, 3.5.8 |
//!
//! The store makes the remaining checks as etcd does: whether leases, keys, users and roles exist, the largest TTL, the revisions of
//! ranges and compactions, and the protection of root. [`crate::members`] has the checks of membership changes.
//!
//! Alarms, compactions and lease grants need no user, because etcd authorizes them before it logs them. The quota stops no entry: etcd
//! applies the write, and then logs an alarm.
//!
//! etcd 3.4 records its position only with a change of keys or, since 3.4.8, of users. Its data file may so hold the leases and alarms
//! of later entries. Like a restarted etcd, the replay judges the entries between by that later state.

mod permissions;
mod request;
#[cfg(test)]
mod tests;
mod verdict;

use crate::content::Content;
use crate::wal::WalEntry;
use permissions::Permissions;
use prost::Message;
use quorate_etcd_releases::Release;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, RequestOp, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch};
use quorate_store::auth::{AuthView, cluster_caller};
use quorate_store::error::DiskError;
use quorate_store::reader::StoreReader;
use quorate_store::store::Store;
use request::LoggedRequest;
use std::collections::BTreeSet;
use thiserror::Error;
use verdict::Verdict;

/// The length beyond which some versions of bcrypt refuse a password, and others cut it.
const PASSWORD_BYTES_MAX: usize = 72;

/// Why a replay has stopped. The store must then be discarded.
#[derive(Debug, Error)]
pub enum ReplayError {
    /// etcd's decision on an entry cannot be reproduced for certain.
    #[error(
        "only etcd can decide the outcome of entry {index} of its log: {reason} (user {user:?}). Start etcd again on the members \
         where it was stopped, write or delete any key, and stop it with SIGTERM, so that its data file holds the outcome. If this \
         error returns, first stop the client that sends such requests"
    )]
    Undecidable {
        /// The entry's index.
        index: u64,
        /// The kind of request.
        reason: &'static str,
        /// The user who sent it, or an empty text.
        user: String,
    },
    /// Writing the store failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// The state on which etcd's decisions depend, apart from the store.
#[derive(Clone, Debug)]
pub struct Replay {
    oldest: Release,
    /// The member and the kind of each active alarm.
    alarms: BTreeSet<(u64, i32)>,
    /// Whether both kinds were active at once, since the last time without an alarm.
    has_mixed_alarms: bool,
}

impl Replay {
    /// Begins at the end of a data file.
    pub fn new(content: &Content) -> Self {
        let alarms = content.checkpoint.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
        let mut replay = Self { oldest: content.release().unwrap_or(Release::V3_4), alarms, has_mixed_alarms: false };
        replay.note_mixed_alarms();
        replay
    }

    /// Returns the alarms that are active after these entries.
    pub fn alarms_after(mut self, entries: &[WalEntry]) -> Vec<AlarmMember> {
        for request in entries.iter().filter_map(|entry| LoggedRequest::decode(&entry.request)) {
            if let Operation::Alarm(alarm) = &request.operation {
                self.change_alarm(alarm);
            }
        }
        self.alarms.into_iter().map(|(member_id, alarm)| AlarmMember { member_id, alarm }).collect()
    }

    /// Applies the entries to a store that has the content of the data file. The store must lack the alarms, since it would enforce
    /// them by its own rules.
    ///
    /// `observe` sees the store before the first entry, and after each one.
    pub fn run(
        mut self,
        store: &mut Store,
        entries: &[WalEntry],
        observe: &mut dyn FnMut(&Store),
    ) -> Result<(), ReplayError> {
        observe(store);
        for entry in entries {
            match LoggedRequest::decode(&entry.request) {
                Some(LoggedRequest { operation: Operation::Alarm(alarm), .. }) => {
                    self.change_alarm(&alarm);
                    store.apply_empty(entry.index, entry.term);
                }
                Some(request) => self.apply(store, entry, request)?,
                None => store.apply_empty(entry.index, entry.term),
            }
            observe(store);
        }
        Ok(())
    }

    fn apply(&self, store: &mut Store, entry: &WalEntry, mut request: LoggedRequest) -> Result<(), ReplayError> {
        let reader = store.reader();
        let verdict = self.check_alarms(&request.operation).and(self.check_permissions(&reader, &request));
        let verdict = verdict.and(self.drop_failing_ranges(&reader, &mut request.operation));
        if verdict == Verdict::Refused {
            store.apply_empty(entry.index, entry.term);
            return Ok(());
        }

        let user = request.header.username.clone();
        let undecidable = |reason| Err(ReplayError::Undecidable { index: entry.index, reason, user });
        if let Some(reason) = self.unsupported_change(&reader.access().auth(), &request.operation) {
            return undecidable(reason);
        }

        // A disputed entry is applied too, which shows whether the dispute matters.
        let lease = request.lease();
        let observe = || {
            (
                reader.revision(),
                reader.compact_revision(),
                reader.access().auth_generation(),
                reader.leases().ttl(lease),
            )
        };
        let before = observe();
        let command =
            Command { operation: Some(request.into_ours()), caller: Some(cluster_caller()), ..Command::default() };
        let batch = CommandBatch { commands: vec![command] }.encode_to_vec();
        store.apply_commands(entry.index, entry.term, batch.into(), &|_| false)?;

        match verdict {
            Verdict::Disputed(reason) if observe() != before => undecidable(reason),
            _ => Ok(()),
        }
    }

    fn change_alarm(&mut self, request: &AlarmRequest) {
        let alarm = (request.member_id, request.alarm);
        match request.action() {
            AlarmAction::Activate if request.alarm() != AlarmType::None => drop(self.alarms.insert(alarm)),
            AlarmAction::Deactivate => drop(self.alarms.remove(&alarm)),
            AlarmAction::Activate | AlarmAction::Get => {}
        }
        self.note_mixed_alarms();
    }

    fn note_mixed_alarms(&mut self) {
        self.has_mixed_alarms |= self.has_alarm(AlarmType::Corrupt) && self.has_alarm(AlarmType::Nospace);
        self.has_mixed_alarms &= !self.alarms.is_empty();
    }

    fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.iter().any(|(_, active)| *active == kind as i32)
    }

    fn check_alarms(&self, operation: &Operation) -> Verdict {
        let without_space = match operation {
            Operation::Put(_) | Operation::LeaseGrant(_) => Verdict::Refused,
            Operation::Txn(txn) => check_without_space(txn),
            Operation::DeleteRange(_) | Operation::Compact(_) | Operation::LeaseRevoke(_) => Verdict::Accepted,
            _ => return Verdict::Accepted,
        };

        let verdict = if self.has_alarm(AlarmType::Nospace) { without_space } else { Verdict::Accepted };
        verdict
            .and(Verdict::of(!self.has_alarm(AlarmType::Corrupt)))
            .disputed_if(self.has_mixed_alarms && self.oldest <= Release::V3_5, "a write after alarms of both kinds")
    }

    fn check_permissions(&self, reader: &StoreReader, request: &LoggedRequest) -> Verdict {
        let may_be_skipped = !self.alarms.is_empty() && self.oldest <= Release::V3_5;
        Permissions { reader, header: &request.header, oldest: self.oldest }
            .check(&request.operation)
            .disputed_if(may_be_skipped, "a request without permission during an alarm")
    }

    /// Removes the ranges that fail a transaction only at the member where its client waits.
    fn drop_failing_ranges(&self, reader: &StoreReader, operation: &mut Operation) -> Verdict {
        let Operation::Txn(txn) = operation else { return Verdict::Accepted };
        let readable = reader.compact_revision()..=reader.revision();
        let fails = |operation: &RequestOp| match &operation.request {
            Some(Request::RequestRange(range)) => range.revision != 0 && !readable.contains(&range.revision),
            _ => false,
        };
        if self.oldest > Release::V3_6 || !txn.success.iter().chain(&txn.failure).any(fails) {
            return Verdict::Accepted;
        }

        txn.success.retain(|operation| !fails(operation));
        txn.failure.retain(|operation| !fails(operation));
        Verdict::Disputed("a transaction that writes, and reads a compacted or future revision")
    }

    /// Describes a change of users or roles that etcd may have made in a way in which our store cannot.
    fn unsupported_change(&self, auth: &AuthView, operation: &Operation) -> Option<&'static str> {
        let odd_password = |plain: &str, hash: &str| {
            let is_odd =
                self.oldest == Release::V3_4 && hash.is_empty() && !(1..=PASSWORD_BYTES_MAX).contains(&plain.len());
            is_odd.then_some("an empty or very long password")
        };

        match operation {
            Operation::AuthRoleGrantPermission(grant) => {
                let (role, new) = (auth.role(&grant.name)?, grant.perm.as_ref()?);
                if new.key.is_empty() || !matches!(new.range_end[..], [] | [0]) && new.range_end <= new.key {
                    return (self.oldest <= Release::V3_5).then_some("a permission for an invalid range");
                }

                // etcd replaces only the first permission that begins at a key, and otherwise keeps the old one beside the new.
                let mut at_key = role.permissions().iter().filter(|held| held.key == new.key);
                let place = at_key.position(|held| held.range_end == new.range_end)?;
                (place > 0).then_some("a second permission for the same range")
            }
            // The import has dropped such permissions, so the store cannot tell whether the auth revision rises.
            Operation::AuthRoleRevokePermission(revoke) if revoke.key.is_empty() => Some("a permission without a key"),
            Operation::AuthUserAdd(add) if add.options.as_ref().is_none_or(|options| !options.no_password) => {
                odd_password(&add.password, &add.hashed_password)
            }
            Operation::AuthUserChangePassword(change) => odd_password(&change.password, &change.hashed_password),
            _ => None,
        }
    }
}

/// Judges a transaction during a NOSPACE alarm. Decoding has limited its depth.
fn check_without_space(txn: &TxnRequest) -> Verdict {
    Verdict::all(txn.success.iter().chain(&txn.failure).map(|operation| match &operation.request {
        Some(Request::RequestPut(_)) => Verdict::Refused,
        Some(Request::RequestTxn(nested)) if check_without_space(nested) != Verdict::Accepted => {
            Verdict::Disputed("a put in a nested transaction during a NOSPACE alarm")
        }
        _ => Verdict::Accepted,
    }))
}
