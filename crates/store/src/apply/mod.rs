//! Applies commands to the replicated state.
//!
//! The outcome of every command is decided here. The decision depends only on the state and the log entry, so every
//! member reaches the same outcome. A command is first checked against the alarms, its user's permissions and its
//! allowance (an upper bound on its cost; see `cost`), in this order. A command that fails one of these checks changes
//! nothing.

pub(crate) mod change;
pub mod cost;
mod frozen_verdict;
mod limits;
pub mod operation_counts;
pub mod outcome;
pub mod reply;
pub(crate) mod txn;

use crate::apply::change::Change;
use crate::apply::outcome::{LeaseChange, Outcome, Reply, ReplyBody};
use crate::apply::reply::TxnReply;
use crate::apply::txn::{Failure, Step};
use crate::auth::{AuthAction, Changed};
use crate::error::{DiskError, Error};
use crate::kv::range::KeyRange;
use crate::meta::admissions::Admission;
use crate::meta::command::Footprint;
use crate::meta::downgrade;
use crate::meta::ended_leases::EndedLease;
use crate::meta::feature_level::FeatureLevel;
use crate::meta::integrity::{self, DigestTag};
use crate::meta::lease::Renewal;
use crate::meta::timeline::unused_revision;
use crate::mvcc::state::{Alarm, Core, Source, State};
use crate::storage::revlog::{AUTHOR_BYTES_MAX, RevLog};
use crate::watch::EventRecord;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, PutRequest, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::v2_change::Method;
use quorate_proto::quoratepb::{
    Author, Command, DigestReport, FeatureLevelSet, LeaseExpire, LimitChange, LimitResponse, MemberPublish, V2Change,
    V2Expire, V2Shift, Verdict,
};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The party that issued a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Issuer {
    /// The cluster itself, without a client's request.
    Cluster,
    /// A client of the API.
    Client,
}

/// A compaction command that was applied.
pub(crate) struct AppliedCompaction {
    /// The compact revision before the command; -1 if there was none.
    pub(crate) previous: i64,
    /// The compact revision after the command.
    pub(crate) revision: i64,
}

/// Applies the commands of one log entry while the store's write lock is held.
pub(crate) struct Applier<'a> {
    pub(crate) core: &'a Arc<Core>,
    pub(crate) state: &'a mut State,
    pub(crate) log: &'a mut RevLog,
    /// Collects the events for watchers. It is `None` if there are no watchers, or if they will read this entry's
    /// changes from the store's history instead.
    pub(crate) events: Option<&'a mut Vec<EventRecord>>,
    pub(crate) scratch: &'a mut Vec<u8>,
    pub(crate) outcome: &'a mut Outcome,
    /// Index of the log entry.
    pub(crate) index: u64,
    /// Term of the log entry.
    pub(crate) term: u64,
    /// Collects the compaction commands in the log entry. Their background work starts once the entry is applied.
    pub(crate) compacted: &'a mut Vec<AppliedCompaction>,
    /// The encoded `Author` message of the command that is being applied. It says who made the write, and when.
    pub(crate) author: &'a [u8],
}

impl<'a> Applier<'a> {
    /// Applies one command. `answer` says whether the client that sent the command waits for the reply at this member.
    /// If so, the reply is added to `self.outcome`.
    pub(crate) fn apply(&mut self, command: &'a Command, answer: bool) -> Result<(), DiskError> {
        self.author = &command.author;
        let operation = command.operation.as_ref();
        let refusal = operation.and_then(|operation| self.blocking_alarm(operation)).or_else(|| {
            let action = AuthAction::of(operation);
            self.state.auth.authorize(command.caller.as_ref(), action, &self.state.leases).err().map(Error::Auth)
        });
        let refusal = refusal.or_else(|| {
            let is_within = cost::is_within(self.state, operation?, command.allowance?);
            (!is_within).then_some(Error::OverAllowance)
        });

        let body = if let Some(error) = refusal {
            Err(error)
        } else {
            let is_cluster = command.caller.as_ref().is_some_and(|caller| caller.cluster);
            match self.operate(command, answer, if is_cluster { Issuer::Cluster } else { Issuer::Client }) {
                Ok(body) => Ok(Reply { revision: self.state.revision, body }),
                // The command must read a stored record whose checksum is wrong on this member. Other members can
                // probably read their copy and apply the command. Refusing it only here would make the states diverge,
                // so report a disk error instead of a result.
                Err(Failure::Outcome(Error::Corrupt)) => {
                    return Err(DiskError::corrupt("store", 0, "a transaction cannot read a record that it names"));
                }
                Err(Failure::Outcome(error)) => Err(error),
                Err(Failure::Disk(error)) => return Err(error),
            }
        };

        self.outcome.operations.count(operation, body.is_ok());
        if answer {
            self.outcome.replies.push((command.id, body));
        }
        Ok(())
    }

    /// Returns the error for the client if an active alarm forbids the operation. As in etcd, alarms are checked before
    /// permissions.
    fn blocking_alarm(&self, operation: &Operation) -> Option<Error> {
        if self.state.alarms.is_empty() {
            return None;
        }
        if self.state.is_alarmed_corrupt() && touches_data(operation) {
            return Some(Error::Corrupt);
        }
        (self.state.is_alarmed_full() && takes_space(operation)).then_some(Error::NoSpace)
    }

    fn operate(&mut self, command: &Command, answer: bool, issuer: Issuer) -> Result<ReplyBody, Failure> {
        match &command.operation {
            Some(Operation::Put(request)) => self.put(request, command.verdict, answer),
            Some(Operation::DeleteRange(request)) => {
                let core = self.core;
                let answered = self.change(self.author, |change| txn::delete_range(core, change, request, answer))?;
                Ok(ReplyBody::DeleteRange(Box::new(answered)))
            }
            Some(Operation::Txn(request)) => self.txn(request, command.verdict, answer),
            Some(Operation::Compact(request)) => self.compact(request.revision),
            Some(Operation::LeaseGrant(request)) => {
                let renewals = self.state.leases.grant(request.id, request.ttl)?;
                self.state.digest_tagged(DigestTag::LeaseGrant, &[&request.id.to_be_bytes()]);
                self.core.counters.leases_granted.fetch_add(1, Relaxed);
                self.outcome.leases.push(LeaseChange::Granted { id: request.id, ttl_s: request.ttl, renewals });
                Ok(ReplyBody::Lease { id: request.id, ttl_s: request.ttl })
            }
            Some(Operation::LeaseRevoke(request)) => self.end_lease(request.id, Author::default()),
            Some(Operation::LeaseRenew(request)) => {
                let Renewal { ttl_s, renewals } = self.state.leases.renew(request.id)?;
                self.state.digest_tagged(DigestTag::LeaseRenewal, &[&request.id.to_be_bytes()]);
                self.outcome.leases.push(LeaseChange::Renewed { id: request.id, renewals });
                Ok(ReplyBody::Lease { id: request.id, ttl_s })
            }
            Some(Operation::LeaseExpire(request)) => self.expire(request),
            Some(Operation::Alarm(request)) => Ok(self.alarm(request, issuer)),
            Some(Operation::MemberPublish(request)) => self.publish(request),
            Some(Operation::MemberAllow(request)) => {
                request.names.iter().for_each(|name| self.state.admissions.set(name, Admission::Allowed));
                Ok(ReplyBody::Done)
            }
            Some(Operation::DowngradeSet(request)) => self.set_downgrade(&request.target),
            Some(Operation::ClusterVersionSet(request)) => {
                self.state.cluster_version.clone_from(&request.version);
                self.state.v2.note_version();
                self.outcome.members_changed = true;
                Ok(ReplyBody::Done)
            }
            Some(
                change @ (Operation::AuthEnable(_)
                | Operation::AuthDisable(_)
                | Operation::AuthUserAdd(_)
                | Operation::AuthUserDelete(_)
                | Operation::AuthUserChangePassword(_)
                | Operation::AuthUserGrantRole(_)
                | Operation::AuthUserRevokeRole(_)
                | Operation::AuthRoleAdd(_)
                | Operation::AuthRoleDelete(_)
                | Operation::AuthRoleGrantPermission(_)
                | Operation::AuthRoleRevokePermission(_)
                | Operation::AuthLogout(_)
                | Operation::AuthTokenKeySet(_)),
            ) => self.change_auth(change),
            // This function applies only the commands in ordinary log entries. A membership change takes effect only as
            // a separate Raft configuration entry, so it is ignored here.
            Some(Operation::MemberChange(_)) => Ok(ReplyBody::Done),
            None => Err(Error::UnknownCommand.into()),
            Some(Operation::FeatureLevelSet(request)) => self.raise_level(request),
            Some(Operation::LimitChange(change)) => self.change_limits(change),
            Some(Operation::V2Shift(shift)) => Ok(self.shift_v2(shift)),
            Some(Operation::V2Change(change)) if takes_lock(change) && self.state.are_locks_paused() => {
                Err(Error::LocksPaused.into())
            }
            Some(Operation::V2Change(change)) => Ok(self.change_v2(change)),
            Some(Operation::V2Expire(expire)) => Ok(self.expire_v2(expire)),
            Some(Operation::DigestCheck(_)) => {
                self.state.digest_round.open(self.index);
                self.outcome.digest_asked = Some((self.index, self.state.digest));
                Ok(ReplyBody::Done)
            }
            Some(Operation::DigestReport(report)) => Ok(self.record_digest(report)),
            // `TimeMark` and the backup commands below change the state, but are deliberately left out of its digest,
            // the hash by which members compare their states. Members that run earlier releases do not store these
            // changes, and all members must compute the same digest.
            Some(Operation::TimeMark(mark)) => {
                self.state.times.note(self.state.revision, mark.unix_s);
                Ok(ReplyBody::Done)
            }
            Some(Operation::BackupSeries(series)) => {
                self.state.backup.apply_series(series, self.index);
                Ok(ReplyBody::Done)
            }
            Some(Operation::BackupMark(mark)) => {
                self.state.backup.apply_mark(mark);
                Ok(ReplyBody::Done)
            }
            Some(Operation::BackupPreflight(preflight)) => {
                self.state.backup.apply_preflight(preflight);
                Ok(ReplyBody::Done)
            }
            Some(Operation::BackupReport(report)) => {
                self.state.backup.apply_report(report, |id| self.state.members.get(id).is_some());
                Ok(ReplyBody::Done)
            }
        }
    }

    /// Calls `run` with a new `Change`, which writes keys as one revision. Then adds the numbers of puts and deletions
    /// to the store's statistics.
    fn change<T>(
        &mut self,
        author: &[u8],
        run: impl FnOnce(&mut Change<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        // `author` says who made the write, and is stored with each changed key. Leave it out if it is too long. Also
        // leave it out below feature level 3, because older releases cannot read a record that has an author.
        let is_kept = self.state.feature_level >= FeatureLevel::V0_3 && author.len() <= AUTHOR_BYTES_MAX;
        let author = if is_kept { author } else { &[] };

        let mut change = Change::new(self.state, self.log, self.events.as_deref_mut(), self.scratch, author);
        let result = run(&mut change);
        self.core.counters.puts.fetch_add(change.put, Relaxed);
        self.core.counters.put_bytes.fetch_add(change.put_bytes, Relaxed);
        self.core.counters.deletes.fetch_add(change.deletes, Relaxed);
        result
    }

    fn put(&mut self, request: &PutRequest, verdict: Option<Verdict>, answer: bool) -> Result<ReplyBody, Failure> {
        txn::check_lease(self.state, request)?;
        txn::check_previous(self.state, request)?;
        limits::check(self.state, &[Step::Put(request)], verdict)?;
        let core = self.core;
        let answered = self.change(self.author, |change| txn::put(core, change, request, answer))?;
        Ok(ReplyBody::Put(Box::new(answered)))
    }

    fn txn(&mut self, request: &TxnRequest, verdict: Option<Verdict>, answer: bool) -> Result<ReplyBody, Failure> {
        self.core.counters.txns.fetch_add(1, Relaxed);

        // Everything that can refuse the transaction runs before the first change, because there is no rollback.
        let steps = txn::choose(Source::Applying(self.state), self.state.revision, request)?;
        txn::check(self.state, &steps, verdict)?;
        let core = self.core;
        txn::read_ahead(core, self.state, &steps, answer)?;
        limits::check(self.state, &steps, verdict)?;

        let answered = self.change(self.author, |change| txn::execute(core, change, &steps, answer))?;
        Ok(ReplyBody::Txn(Box::new(TxnReply { revision: self.state.revision, ..answered })))
    }

    fn compact(&mut self, revision: i64) -> Result<ReplyBody, Failure> {
        if revision <= self.state.compact_revision {
            return Err(Error::Compacted.into());
        }
        if revision > self.state.revision {
            return Err(Error::FutureRevision.into());
        }

        self.compacted.push(AppliedCompaction { previous: self.state.compact_revision, revision });
        self.state.compact_revision = revision;
        self.state.times.compact(revision);
        self.state.digest(&revision.to_be_bytes());
        Ok(ReplyBody::Done)
    }

    /// Ends a lease and deletes its keys. Each deletion is stored with an `Author` message that says who deleted the
    /// key and why. That message is the command's author, extended by the lease's id and by the fields set in `cause`.
    fn end_lease(&mut self, id: i64, cause: Author) -> Result<ReplyBody, Failure> {
        let (ttl_s, renewals) = self.state.leases.get(id).map(|it| (it.ttl_s, it.renewals)).unwrap_or_default();
        let keys = self.state.leases.end(id)?;
        self.state.digest_tagged(DigestTag::LeaseEnd, &[&id.to_be_bytes()]);

        // Concatenating two encoded protobuf messages merges them: the result decodes as one `Author` with the fields
        // of both.
        let author = [self.author, &Author { ended_lease: id, ..cause }.encode_to_vec()].concat();
        self.change(&author, |change| {
            for key in &keys {
                change.delete_range(&KeyRange::new(key.clone(), bytes::Bytes::new()))?;
            }
            Ok(())
        })?;

        self.core.ended_leases.lock().add(id, cause.expired, EndedLease { renewals, ttl_s, keys: keys.len(), author });
        self.core.counters.leases_revoked.fetch_add(1, Relaxed);
        self.outcome.leases.push(LeaseChange::Ended { id });
        Ok(ReplyBody::Done)
    }

    /// Ends a lease that the leader found expired in the Raft term `request.term`. Does nothing if the command's log
    /// entry has a different term, or if the lease was renewed after the leader checked it.
    fn expire(&mut self, request: &LeaseExpire) -> Result<ReplyBody, Failure> {
        let is_current = request.term == self.term
            && self.state.leases.get(request.id).is_some_and(|lease| lease.renewals == request.renewals);
        if !is_current {
            return Ok(ReplyBody::Done);
        }

        self.core.counters.leases_expired.fetch_add(1, Relaxed);
        self.end_lease(request.id, Author { unix_s: request.unix_s, expired: true, ..Author::default() })
    }

    /// Records the digest (a hash of the state) that a member reports for the current consistency check. Once the
    /// reports allow a verdict, raises a CORRUPT alarm for each member whose digest differs from the majority's.
    fn record_digest(&mut self, report: &DigestReport) -> ReplyBody {
        let State { digest_round, members, .. } = &mut *self.state;
        let named = match digest_round.take(report, members) {
            integrity::Verdict::None => return ReplyBody::Done,
            integrity::Verdict::Differing(members) => members,
            // No digest was reported by a majority, so raise the alarm for the whole cluster. As in etcd, member id 0
            // stands for the cluster.
            integrity::Verdict::Undecidable => vec![0],
        };

        for member in named {
            let alarm = Alarm { member_id: member, kind: AlarmType::Corrupt as i32 };
            if self.state.alarms.insert(alarm) {
                self.state.automatic_alarms.insert(alarm);
                if self.state.feature_level >= FeatureLevel::V0_8 {
                    self.state.backup.note_divergence(self.index);
                }
            }
            self.outcome.differing.push(member);
        }
        self.outcome.alarms_changed = true;
        ReplyBody::Done
    }

    /// Raises, clears or lists alarms. A client may clear any alarm, but the cluster clears only the alarms that it
    /// raised itself.
    fn alarm(&mut self, request: &AlarmRequest, issuer: Issuer) -> ReplyBody {
        let requested = Alarm { member_id: request.member_id, kind: request.alarm };
        let none = AlarmType::None as i32;
        let alarms = match AlarmAction::try_from(request.action) {
            // Ignore an automatic alarm for a member that has left the cluster in the meantime. Such an alarm could do
            // harm: for example, a NOSPACE alarm would block writes on all remaining members.
            Ok(AlarmAction::Activate)
                if issuer == Issuer::Cluster && self.state.members.get(request.member_id).is_none() =>
            {
                Vec::new()
            }
            Ok(AlarmAction::Activate) if request.alarm != none => {
                let is_new = self.state.alarms.insert(requested);
                match issuer {
                    Issuer::Cluster if is_new => drop(self.state.automatic_alarms.insert(requested)),
                    Issuer::Cluster => {}
                    Issuer::Client => drop(self.state.automatic_alarms.remove(&requested)),
                }
                self.outcome.alarms_changed = true;
                vec![requested.to_proto()]
            }
            Ok(AlarmAction::Deactivate) => {
                let all = request.member_id == 0 && request.alarm == none;
                let gone: Vec<_> = self
                    .state
                    .alarms
                    .iter()
                    .filter(|alarm| all || **alarm == requested)
                    .filter(|alarm| issuer == Issuer::Client || self.state.automatic_alarms.contains(*alarm))
                    .copied()
                    .collect();
                for alarm in &gone {
                    self.state.alarms.remove(alarm);
                    self.state.automatic_alarms.remove(alarm);
                }
                self.outcome.alarms_changed |= !gone.is_empty();
                gone.into_iter().map(Alarm::to_proto).collect()
            }
            Ok(AlarmAction::Get) => {
                let wanted = |alarm: &Alarm| request.alarm == none || alarm.kind == request.alarm;
                self.state.alarms.iter().copied().filter(wanted).map(Alarm::to_proto).collect()
            }
            _ => Vec::new(),
        };
        ReplyBody::Alarms(alarms)
    }

    fn change_auth(&mut self, operation: &Operation) -> Result<ReplyBody, Failure> {
        if self.core.change_auth(&mut self.state.auth, operation).map_err(Error::Auth)? == Changed::Yes {
            let mut encoded = Vec::new();
            operation.encode(&mut encoded);
            self.state.digest_tagged(DigestTag::AuthChange, &[&encoded]);
        }
        Ok(ReplyBody::Done)
    }

    fn change_limits(&mut self, change: &LimitChange) -> Result<ReplyBody, Failure> {
        let removed = self.state.limits.change(change, self.state.feature_level)?;
        let first_new = self.state.limits.0.len() - change.set.len();
        self.state.count_limited(first_new);

        self.state.digest_tagged(DigestTag::LimitChange, &[&change.encode_to_vec()]);
        self.core.publish_limits(self.state);
        let set = self.state.limits.statuses().split_off(first_new);
        Ok(ReplyBody::Limits(Box::new(LimitResponse { header: None, set, removed })))
    }

    /// Raises the cluster's feature level, which enables the commands and file formats of a newer release. It also gives the
    /// timeline its id, if that has none.
    ///
    /// This change must not be added to the digest (the hash of the state), because release 0.2.0 does not add it. The
    /// tools of that release verify a backup by replaying its log and comparing digests, and would find a mismatch.
    fn raise_level(&mut self, request: &FeatureLevelSet) -> Result<ReplyBody, Failure> {
        let level = FeatureLevel(request.level);
        if level > FeatureLevel::NEWEST {
            let path = format!("the feature level in entry {} of the log", self.index);
            return Err(Failure::Disk(DiskError::Version { path, found: level.0, supported: FeatureLevel::NEWEST.0 }));
        }

        if level > self.state.feature_level {
            self.state.feature_level = level;
            self.core.feature_level.store(level.0, Relaxed);
            self.outcome.feature_level = Some(level);
            self.outcome.members_changed = true;
        }
        if request.timeline != 0 && self.state.timeline.id == 0 {
            (self.state.timeline.id, self.state.timeline.id_entry_index) = (request.timeline, self.index);
            self.outcome.members_changed = true;
        }
        Ok(ReplyBody::Done)
    }

    /// Sets the v2 clock, by which v2 keys expire, to `time_ns`, the timestamp of the current command.
    ///
    /// Does nothing below feature level 3. At those levels the timestamp may come from any member's wall clock, and the
    /// v2 clock must follow only the leader.
    fn note_v2_time(&mut self, time_ns: i64) {
        if self.state.feature_level >= FeatureLevel::V0_3 {
            self.state.v2.time_ns = time_ns;
            self.outcome.v2_time_ns = Some(time_ns);
        }
    }

    fn shift_v2(&mut self, shift: &V2Shift) -> ReplyBody {
        self.state.v2.shift(shift.by_ns);
        self.note_v2_time(shift.time_ns);
        self.state.digest_tagged(DigestTag::V2Shift, &[&shift.by_ns.to_be_bytes()]);
        ReplyBody::Done
    }

    fn change_v2(&mut self, change: &V2Change) -> ReplyBody {
        self.note_v2_time(change.time_ns);
        let answer = self.state.v2.change(change, &self.core.v2_hub, &self.core.v2_stats);
        if answer.outcome.is_ok() {
            self.state.digest_tagged(DigestTag::V2Change, &[&answer.index.to_be_bytes(), &change.encode_to_vec()]);
        }
        ReplyBody::V2(Box::new(answer))
    }

    /// Removes the v2 keys and directories whose deadline has passed at `request.time_ns`.
    ///
    /// The leader read that time from its clock in the Raft term `request.term`. If the command's log entry has a
    /// different term, nothing is removed. A key also stays if its deadline has since been moved past that time.
    fn expire_v2(&mut self, request: &V2Expire) -> ReplyBody {
        if request.term == self.term {
            self.note_v2_time(request.time_ns);
            let events = self.state.v2.expire(request.time_ns, &self.core.v2_hub, &self.core.v2_stats);
            for event in events {
                self.state.digest_tagged(DigestTag::V2Expiry, &[&event.index().to_be_bytes(), &event.node.path]);
            }
        }
        ReplyBody::Done
    }

    /// Starts a downgrade to `target`, or cancels the current downgrade if `target` is empty.
    fn set_downgrade(&mut self, target: &str) -> Result<ReplyBody, Failure> {
        let state = &mut *self.state;
        if !target.is_empty() {
            downgrade::check(&state.cluster_version, &state.downgrade_target, target)?;
        } else if state.downgrade_target.is_empty() {
            return Err(Error::NoInflightDowngrade.into());
        }

        state.downgrade_target.replace_range(.., target);
        state.digest_tagged(DigestTag::Downgrade, &[target.as_bytes()]);
        Ok(ReplyBody::Done)
    }

    /// Raises the revision and the v2 index of a restored cluster above all that clients may have seen, and compacts the history.
    /// A watcher that resumes is then told to read again.
    fn bump_revision(&mut self, unix_us: i64) -> Result<(), Failure> {
        if let Some(index) = unused_revision(self.state.v2.index().cast_signed(), unix_us) {
            self.state.v2.skip_to(index.cast_unsigned());
        }
        if let Some(revision) = unused_revision(self.state.revision, unix_us) {
            self.state.revision = revision;
            self.compact(revision)?;
        }
        Ok(())
    }

    fn publish(&mut self, request: &MemberPublish) -> Result<ReplyBody, Failure> {
        if std::mem::take(&mut self.state.timeline.awaits_revision_bump) {
            self.bump_revision(request.unix_us)?;
        }
        if let Some(member) = self.state.members.get_mut(request.member_id) {
            // A voter whose vote a recovery gave away has come back.
            if let Some(succession) = self.state.succession.as_mut().filter(|_| !member.is_replica) {
                succession.lost_voters.retain(|name| *name != request.name);
            }
            self.state.admissions.set(&request.name, Admission::Undecided);
            member.name.clone_from(&request.name);
            member.client_urls.clone_from(&request.client_urls);
            self.outcome.members_changed = true;
            self.state.v2.note_member(request.member_id);
        }
        Ok(ReplyBody::Done)
    }
}

/// Returns whether the operation is refused while a CORRUPT alarm blocks changes, as in etcd. Lease renewals, alarms,
/// membership changes and the like stay allowed, because the cluster needs them to recover.
fn touches_data(operation: &Operation) -> bool {
    match operation {
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Compact(_)
        | Operation::LeaseGrant(_)
        | Operation::LeaseRevoke(_)
        | Operation::LeaseExpire(_)
        | Operation::V2Change(_)
        | Operation::V2Expire(_) => true,
        // `V2Shift` stays allowed. When the leader adjusts the clock by which v2 keys expire, this command moves all
        // deadlines by the same amount. If an alarm refused it, keys would expire at the wrong time.
        Operation::V2Shift(_) => false,
        Operation::LeaseRenew(_)
        | Operation::FeatureLevelSet(_)
        | Operation::LimitChange(_)
        | Operation::Alarm(_)
        | Operation::MemberPublish(_)
        | Operation::ClusterVersionSet(_)
        | Operation::DowngradeSet(_)
        | Operation::AuthEnable(_)
        | Operation::AuthDisable(_)
        | Operation::AuthUserAdd(_)
        | Operation::AuthUserDelete(_)
        | Operation::AuthUserChangePassword(_)
        | Operation::AuthUserGrantRole(_)
        | Operation::AuthUserRevokeRole(_)
        | Operation::AuthRoleAdd(_)
        | Operation::AuthRoleDelete(_)
        | Operation::AuthRoleGrantPermission(_)
        | Operation::AuthRoleRevokePermission(_)
        | Operation::AuthTokenKeySet(_)
        | Operation::AuthLogout(_)
        | Operation::MemberAllow(_)
        | Operation::MemberChange(_)
        | Operation::DigestCheck(_)
        | Operation::DigestReport(_)
        | Operation::TimeMark(_)
        | Operation::BackupSeries(_)
        | Operation::BackupPreflight(_)
        | Operation::BackupReport(_)
        | Operation::BackupMark(_) => false,
    }
}

/// Returns whether a v2 change may take a lock: it creates a key that expires, unless that exists.
fn takes_lock(change: &V2Change) -> bool {
    change.expiration_ns != 0 && (change.prev_exist == Some(false) || change.method() == Method::Post)
}

/// Returns whether a NOSPACE alarm refuses the operation.
fn takes_space(operation: &Operation) -> bool {
    match Footprint::of(operation) {
        Footprint::Put(_) | Footprint::Lease => true,
        Footprint::Txn(request) => txn_puts(request),
        Footprint::Deletion | Footprint::V2(_) | Footprint::Account | Footprint::Nothing => false,
    }
}

fn txn_puts(request: &TxnRequest) -> bool {
    use quorate_proto::etcdserverpb::request_op::Request;
    request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => txn_puts(nested),
        _ => false,
    })
}
