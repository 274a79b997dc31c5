//! Collects the user, the key and the cost of a call while it runs. When the call ends, reports them to the statistics
//! of clients and keys (`activity`) and to the audit log.

use super::{Request, keys};
use crate::activity::{Client, RATE_LIMITED_CAUSE, encode_author, short_name};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_go_compat::{duration_text, size_text};
use quorate_member::Stages;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::notable_call::Kind;
use quorate_proto::quoratepb::{Counts, NotableCall};
use quorate_store::apply::reply::{OperationReply, TxnReply};
use quorate_store::auth::AuthAction;
use quorate_store::reader::RangeReply;
use quorate_telemetry::audit::{AuditLog, Event, Kind as AuditKind, Outcome};
use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A call that takes at least this long counts as slow, and is added to the list of notable calls that operators can
/// query. If `--warning-unary-request-duration` is shorter, that duration applies instead.
const SLOW_CALL_MIN: Duration = Duration::from_millis(100);
/// A call counts as large if its request or reply has at least this many bytes. Operators can query recent large calls.
/// Calls whose duration is not measured, such as Watch and Lock, never count as large (see `FinishedCall::took`).
const LARGE_BYTES: u64 = 1_000_000;
/// Maximum number of bytes that are copied from a request's key for the statistics. The statistics keep only the first
/// `NAME_BYTES_MAX` bytes of a key (see `activity::ranking`), so this limit must not be lower than that one.
const KEY_BYTES_MAX: usize = 256;
/// The cost of visiting one key of typical length, in the store's units of work (see its `apply::cost`). A read's work
/// divided by this constant is an estimate of how many keys the read visited.
const KEY_WORK: u64 = 160;

const FOR_QUOTA: &str = "for space, because the store is near its quota";

const NOT_AUDITED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: the write was made, but this member cannot write its audit log"),
};

/// Facts that are collected while a call runs, and reported to the statistics and the audit log when it ends.
#[derive(Default)]
pub(super) struct CallStats {
    user: OnceLock<Arc<str>>,
    /// The first key in the request. The statistics attribute the whole call to this key.
    key: OnceLock<Bytes>,
    /// The estimated number of keys that the call has read, written or deleted.
    keys_touched: AtomicU64,
    /// The call's CPU cost, in the store's units of work (see its `apply::cost`). It is noted for transactions that run
    /// as reads, and for writes whose cost is estimated before they are proposed. Unlike `keys_touched`, it includes
    /// the comparisons of a transaction.
    txn_work: AtomicU64,
    /// The time for which the operator's rate limits have delayed the call.
    delay_microseconds: AtomicU64,
    /// The time that the call's writes have waited for space below the storage quota.
    quota_microseconds: AtomicU64,
    /// Whether a write is in that wait. It stays set if the call is cancelled there.
    awaits_quota: AtomicBool,
    /// The store's revision after the call's last write. For a write of the v2 API, this is the v2 index instead.
    pub(super) revision: AtomicI64,
    /// The size of the request's only message.
    pub(super) received: AtomicU64,
    /// The bytes of a streamed reply that were sent so far.
    pub(super) streamed: AtomicU64,
    /// The id of the lease that the call has granted, or 0 if it has granted none.
    pub(super) granted: AtomicI64,
    pub(super) effects: Mutex<Effects>,
    /// Whether the call was admitted as a write, which a member refuses while its audit log fails.
    pub(super) is_plain_write: AtomicBool,
    /// Whether the call has got its line in the audit log before its end.
    is_audited: AtomicBool,
}

/// What the operations of a call did. It is noted only for the audit log.
#[derive(Default)]
pub(super) struct Effects {
    /// The `succeeded` flag of the call's transaction, followed by that of each nested transaction that ran.
    pub(super) branches: Vec<bool>,
    /// The number of keys that each deletion removed, in the order in which the deletions ran.
    pub(super) deleted: Vec<i64>,
}

/// A call that has ended.
pub(super) struct FinishedCall<'a> {
    pub(super) method: &'a str,
    pub(super) outcome: Outcome<'a>,
    pub(super) started: Instant,
    /// The call's duration. It is `None` for calls such as Watch and Lock, whose duration depends on clients and says
    /// nothing about the server's speed.
    pub(super) took: Option<Duration>,
    pub(super) bytes_in: u64,
    pub(super) bytes_out: u64,
    /// The part of `bytes_out` that is already in the connection's statistics, because a streamed reply is counted
    /// while it is sent.
    pub(super) bytes_counted: u64,
}

impl Request {
    pub(super) fn client(&self) -> Option<&Client> {
        Client::of(&self.origin.connection)
    }

    /// Returns the name of the request's authenticated user. While authentication is off, returns the common name in
    /// the client's certificate, if there is one.
    pub(super) fn user(&self) -> Option<&Arc<str>> {
        let common_name = || {
            self.origin
                .common_name
                .as_ref()
                .filter(|name| !name.is_empty() && !self.api.handle.reader().access().auth_enabled())
        };
        self.stats.user.get().or_else(common_name)
    }

    pub(super) fn note_user(&self, name: &Arc<str>) {
        self.stats.user.get_or_init(|| name.clone());
    }

    /// Notes the first key that the request names. The statistics attribute the whole call to that key.
    pub fn note_action(&self, action: AuthAction<'_>) {
        if let Some(key) = keys::first(action, KEY_BYTES_MAX) {
            self.note_key(key);
        }
    }

    pub(super) fn note_key(&self, key: Bytes) {
        let _ = self.stats.key.set(key);
    }

    pub fn note_keys_touched(&self, count: u64) {
        self.stats.keys_touched.fetch_add(count, Relaxed);
    }

    pub fn note_txn_work(&self, work: u64) {
        self.stats.txn_work.fetch_add(work, Relaxed);
    }

    /// Estimates how many keys the call has read, written or deleted.
    fn keys_touched(&self) -> u64 {
        // A transaction's comparisons visit keys that `stats.keys_touched` does not count. So also estimate the number
        // of keys from the transaction's CPU cost (`txn_work`). Ignore an estimate below 100 keys, because a small
        // transaction's cost is mostly the fixed overhead of its operations.
        let by_work = Some(self.stats.txn_work.load(Relaxed) / KEY_WORK).filter(|&keys| keys >= 100);
        self.stats.keys_touched.load(Relaxed).max(by_work.unwrap_or(0))
    }

    pub fn note_range(&self, reply: &RangeReply) {
        self.note_keys_touched((reply.work / KEY_WORK).max(reply.items.len() as u64));
    }

    /// Notes how many keys a transaction's operations touched and, for the audit log, which branches it took.
    pub fn note_txn(&self, answer: &TxnReply) {
        if self.api.audit.is_some() {
            self.stats.effects.lock().branches.push(answer.succeeded);
        }
        for operation in &answer.operations {
            match operation {
                OperationReply::Range(reply) => self.note_range(reply),
                OperationReply::Put(_) => self.note_keys_touched(1),
                OperationReply::DeleteRange(answer) => self.note_deleted(answer.deleted),
                OperationReply::Txn(nested) => self.note_txn(nested),
                OperationReply::Nothing => {}
            }
        }
    }

    /// Notes the number of keys that a deletion has removed.
    pub fn note_deleted(&self, keys: i64) {
        self.note_keys_touched(keys.unsigned_abs());
        if self.api.audit.is_some() {
            self.stats.effects.lock().deleted.push(keys);
        }
    }

    /// Notes that the call has granted a lease.
    pub fn note_grant(&self, lease: i64) {
        self.stats.granted.store(lease, Relaxed);
        self.note_lease(lease, true);
    }

    /// Notes that the call has renewed a lease.
    pub fn note_renewal(&self, lease: i64) {
        self.note_lease(lease, false);
    }

    fn note_lease(&self, lease: i64, is_grant: bool) {
        if let Some(client) = self.client() {
            self.api.activity.note_lease(client, self.user(), lease, is_grant);
        }
    }

    /// Awaits a reservation of space below the storage quota, and notes how long that takes.
    pub(super) async fn timing_quota<T>(&self, reserving: impl Future<Output = T>) -> T {
        let started = Instant::now();
        self.stats.awaits_quota.store(true, Relaxed);
        let reserved = reserving.await;
        self.stats.awaits_quota.store(false, Relaxed);
        self.stats.quota_microseconds.fetch_add(started.elapsed().as_micros() as u64, Relaxed);
        reserved
    }

    pub(super) fn note_delay(&self, delay: Duration) {
        self.stats.delay_microseconds.store(delay.as_micros() as u64, Relaxed);
    }

    /// Returns the encoded `Author` (user, address and time) that is stored with each key that this request writes.
    pub fn author(&self) -> Bytes {
        let (user, unix_s) = (self.user(), self.api.activity.unix_s());
        self.client().map_or_else(|| encode_author(user, None, unix_s), |client| client.author(user, unix_s))
    }

    /// Adds `counts` to the statistics of this request's connection.
    pub fn count(&self, counts: &Counts) {
        if let Some(client) = self.client() {
            client.count(self.user(), counts);
        }
    }

    /// Adds `change`, which may be negative, to the number of watchers in the connection's statistics.
    pub fn count_watchers(&self, change: i64) {
        if let Some(client) = self.client() {
            client.watchers.fetch_add(change.cast_unsigned(), Relaxed);
        }
    }

    /// Adds a finished call to the statistics of its connection and its key. If the call was slow, large or refused,
    /// also adds it to the list of notable calls.
    pub(super) fn report_stats(&self, call: &FinishedCall<'_>) {
        self.report_stats_for_key(self.stats.key.get().map(|key| &key[..]), call);
    }

    pub(super) fn report_stats_for_key(&self, key: Option<&[u8]>, call: &FinishedCall<'_>) {
        let keys_touched = self.keys_touched();
        let counts = Counts { calls: 1, bytes_in: call.bytes_in, bytes_out: call.bytes_out, work: 1 + keys_touched };
        self.count(&Counts { bytes_out: call.bytes_out - call.bytes_counted, ..counts });
        if let Some(key) = key {
            self.api.activity.count_key(key, &counts);
        }

        let is_slow = call.took.is_some_and(|took| took >= SLOW_CALL_MIN.min(self.api.limits().slow_request));
        let is_large = call.took.is_some() && call.bytes_in.max(call.bytes_out) >= LARGE_BYTES;
        if is_slow || is_large || matches!(call.outcome, Outcome::Refused(_)) {
            self.add_notable_call(key.unwrap_or_default(), call, is_slow);
        }
    }

    #[cold]
    fn add_notable_call(&self, key: &[u8], call: &FinishedCall<'_>, is_slow: bool) {
        let (kind, cause) = match call.outcome {
            Outcome::Refused(error) => (Kind::Refused, error.to_owned()),
            Outcome::Unknown(error) if is_slow => (Kind::Slow, format!("{}; {error}", self.slow_cause(call))),
            _ if is_slow => (Kind::Slow, self.slow_cause(call)),
            _ if call.bytes_in > call.bytes_out => (Kind::Large, format!("a request of {}", size_text(call.bytes_in))),
            _ => (Kind::Large, format!("a reply of {}", size_text(call.bytes_out))),
        };

        self.api.activity.add_notable_call(NotableCall {
            kind: kind as i32,
            method: call.method.to_owned(),
            key: Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]),
            connection: self.client().map_or(0, |client| client.id),
            address: self.client().map_or("", Client::address).to_owned(),
            user: self.user().map_or("", |user| short_name(user)).to_owned(),
            microseconds: call.took.map_or(0, |took| took.as_micros() as u64),
            bytes_in: call.bytes_in,
            bytes_out: call.bytes_out,
            cause,
            ..NotableCall::default()
        });
    }

    /// Names the step in which a slow call spent the most time.
    fn slow_cause(&self, call: &FinishedCall<'_>) -> String {
        let delay = Duration::from_micros(self.stats.delay_microseconds.load(Relaxed));
        let rest = call.took.unwrap_or_default().saturating_sub(delay);
        if delay > rest {
            return format!("{RATE_LIMITED_CAUSE} for {}", rounded(delay));
        }

        if self.stats.awaits_quota.load(Relaxed) {
            return format!("it was waiting {FOR_QUOTA}");
        }

        let (command, keys_touched) = (self.command.load(Relaxed), self.keys_touched());
        let quota = Duration::from_micros(self.stats.quota_microseconds.load(Relaxed));
        let started = call.started + delay + quota;
        let Stages { queue, log, apply } = self.api.handle.stages(command, started);

        // A member applies only entries that its own disk has stored, however fast the quorum is.
        let disk = self.api.metrics.slow_disk.busy_time(started, Instant::now());
        let status = self.api.handle.status();
        let for_log = match log {
            Some(log) if disk > log / 2 => "for this member's disk",
            _ if status.sole_voter => "for the log, or for earlier writes",
            _ => "for the disks of a quorum, the network or earlier writes",
        };
        let steps = [
            (Some(quota), FOR_QUOTA),
            (queue, "in the queue for the log"),
            (log, for_log),
            (apply, "for the store to apply it"),
        ];
        let longest = steps.into_iter().filter_map(|(time, step)| Some((time?, step))).max();

        let is_unfinished = command != 0 && apply.is_none();
        let is_large = keys_touched >= 1_000 || call.bytes_out >= LARGE_BYTES;
        match longest {
            Some((time, step)) if time > rest / 3 => format!("it waited {} {step}", rounded(time)),
            _ if status.leader == 0 => "there was no leader".to_owned(),
            _ if disk > rest / 2 && (is_unfinished || !is_large) => {
                format!("this member's disk was slow for {} of that time", rounded(disk))
            }
            _ if is_unfinished => "the cluster had not committed it yet".to_owned(),
            _ if is_large => {
                format!("it visited {keys_touched} keys and sent {}", size_text(call.bytes_out))
            }
            _ => "it waited for other calls, the leader or its client".to_owned(),
        }
    }

    /// Returns the audit log if auditing is on and the call must be reported to it.
    ///
    /// A read is reported only if it was refused, or if some audit rule may record reads. All other calls are reported.
    pub(super) fn audit_log(&self, kind: AuditKind, outcome: Outcome<'_>) -> Option<&AuditLog> {
        let is_plain_read = kind == AuditKind::Read && !matches!(outcome, Outcome::Refused(_));
        self.api
            .audit
            .as_deref()
            .filter(|audit| (!is_plain_read || audit.may_record_reads()) && !self.stats.is_audited.load(Relaxed))
    }

    /// Passes an event to the audit log.
    pub(super) fn audit(&self, log: &AuditLog, event: Event<'_>) {
        log.record(&self.completed(event));
    }

    /// Works like [`Self::audit`] for a change that has succeeded, and waits until its line is on disk.
    ///
    /// While the log fails, only a call that admission would refuse now is an error. The others release locks or repair the cluster.
    pub(super) fn audit_change<'a>(
        &'a self,
        log: &'a AuditLog,
        event: Event<'_>,
    ) -> impl Future<Output = Result<(), Status>> + use<'a> {
        self.stats.is_audited.store(true, Relaxed);
        let stored = log.record_durably(&self.completed(event));
        async { if stored.await || !self.stats.is_plain_write.load(Relaxed) { Ok(()) } else { Err(NOT_AUDITED) } }
    }

    /// Returns the audit log if changes wait for their lines.
    pub(super) fn durable_audit_log(&self) -> Option<&AuditLog> {
        self.api.audit.as_deref().filter(|audit| audit.is_durable())
    }

    /// Adds the request's connection, user and revision to an event.
    fn completed<'a>(&'a self, event: Event<'a>) -> Event<'a> {
        let client = self.client();
        Event {
            connection: client.map_or(0, |client| client.id),
            address: client.map_or("", Client::address),
            ip: client.and_then(Client::ip),
            user: self.user().map(|user| &**user),
            has_proposed: self.command.load(Relaxed) != 0,
            revision: self.stats.revision.load(Relaxed),
            ..event
        }
    }
}

fn rounded(time: Duration) -> String {
    duration_text(Duration::from_millis(time.as_millis() as u64))
}
