//! The interface through which all services of the client port reach the replicated store.
//!
//! A [`MemberHandle`] proposes commands, confirms linearizable reads, and passes lease requests to the node. It
//! registers each caller in the tables of `waiting`, posts the request to the node's mailbox, and waits for the result.
//! Commands, reads and lease requests are batched per client thread on their way to the mailbox. This module knows nothing of
//! gRPC or HTTP.

use crate::call_error::CallError;
use crate::clock::Clock;
use crate::cluster_clock::ClusterClock;
use crate::command_times::Stages;
use crate::mailbox::Mailbox;
use crate::permit::WritePermit;
use crate::shared_status::SharedStatus;
use crate::tasks::queue::Sender;
use crate::tasks::{ApplyTask, Defragmented, StoreWork};
use crate::waiting::{Progress, Waiting};
use parking_lot::Mutex;
use quorate_consensus::api::{Input, NodeStatus, Refusal};
use quorate_go_compat::duration_text;
use quorate_net::client_threads::PerThread;
use quorate_proto::etcdserverpb::AlarmRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, Command, LeaseRequest};
use quorate_store::apply::outcome::Reply;
use quorate_store::auth::cluster_caller;
use quorate_store::meta::quota::Quota;
use quorate_store::reader::StoreReader;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::export::PointInTime;
use quorate_telemetry::metrics::Metrics;
use quorate_telemetry::spans::{self, TracedCommand};
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::time::Instant;
use tokio::sync::{Notify, oneshot, watch};

/// Fixed part of a call's timeout, in ms. Two election timeouts are added to it.
const CALL_MS: u64 = 5_000;
/// Minimum time that a command or read waits for a leader, in ms.
const LEADERLESS_MS_MIN: u64 = 5_000;
/// Margin between the end of a call's wait for a leader and the call's timeout, in ms. The wait ends first, so that the
/// client gets the error "no leader" instead of a timeout. The wait is never shorter than `LEADERLESS_MS_MIN`.
const LEADERLESS_MARGIN_MS: u64 = 2_000;
/// Minimum interval between two scans for callers that have timed out, in ms.
const EXPIRY_INTERVAL_MS: u64 = 100;

/// How long [`MemberHandle::write_barrier`] trusts a successful probe before it sends another. A probe is a no-op
/// command that tests whether writes work.
const WRITE_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// First pause of a caller that polls for the end of a compaction. The pause doubles after each poll.
const COMPACTION_POLL_MIN: Duration = Duration::from_millis(1);
/// Longest pause of a caller that polls for the end of a compaction.
const COMPACTION_POLL_MAX: Duration = Duration::from_millis(50);

/// Returns the timeout of a call, in ms. It equals etcd's and leaves time for two elections.
fn call_ms(election_timeout_ms: u64) -> u64 {
    CALL_MS + 2 * election_timeout_ms
}

/// Returns how long a command or read waits for a leader to be elected, in ms. That is slightly less than the call's
/// timeout, but at least [`LEADERLESS_MS_MIN`].
pub(crate) fn leaderless_ms(election_timeout_ms: u64) -> u64 {
    LEADERLESS_MS_MIN.max(call_ms(election_timeout_ms) - LEADERLESS_MARGIN_MS)
}

/// The ids and the name of this member.
#[derive(Clone, Debug)]
pub struct Identity {
    /// etcd's cluster id.
    pub cluster_id: u64,
    /// etcd's member id.
    pub member_id: u64,
    /// `--name`.
    pub name: String,
}

/// Limits and thresholds for client requests, mostly from flags.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// `--max-txn-ops`.
    pub txn_operations_max: usize,
    /// Minimum TTL of a lease, in seconds: 1.5 election timeouts, rounded up.
    pub lease_ttl_s_min: i64,
    /// The effective quota, derived from `--quota-backend-bytes`.
    pub quota: Quota,
    /// `--quorate-sticky-nospace`: the NOSPACE alarm stays until an operator disarms it.
    pub sticky_nospace: bool,
    /// Whether the member has a retention, so that its history gives way to writes.
    pub compacts_early: bool,
    /// `--watch-progress-notify-interval`: the time between progress notifications to watchers that ask for them.
    pub progress_interval: Duration,
    /// `--warning-unary-request-duration`: a unary call that takes longer is logged as slow.
    pub slow_request: Duration,
    /// `--warning-apply-duration`: a warning is logged if applying an entry or looking up a range takes longer.
    pub slow_apply: Duration,
}

/// A handle to the running member. All client connections share it, and clones are cheap.
#[derive(Clone)]
pub struct MemberHandle {
    inner: Arc<Inner>,
}

struct Inner {
    parts: HandleParts,
    batches: PerThread<ThreadBatches>,
    /// When [`MemberHandle::write_barrier`] last replicated its no-op command successfully. The lock is held while that
    /// command is in flight, so that concurrent callers do not each send one.
    write_probed: tokio::sync::Mutex<Option<Instant>>,
    call_ms: u64,
    /// Wakes the calls that must end when the member is displaced.
    displaced: Notify,
    /// The lowest limit that [`MemberHandle::request_room`] has asked for since the last early compaction began.
    room_limit: AtomicU64,
    room_requested: Notify,
}

/// What a displaced member does with a request for a read index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhileDisplaced {
    Refuse,
    Ask,
}

/// Requests that one client thread has collected and not yet posted to the node's mailbox.
#[derive(Default)]
struct ThreadBatches {
    /// Commands that calls on this thread have submitted since [`MemberHandle::run_batching`] last posted a batch.
    commands: Mutex<Vec<Command>>,
    /// The same for lease renewals and TTL queries.
    leases: Mutex<Vec<LeaseRequest>>,
    wake: Notify,
}

/// A guard that a caller holds while it waits for the outcome of its command. If the caller disconnects or times out
/// first, dropping the guard unregisters the caller and tells the node to stop trying to replicate the command.
struct PendingProposal<'a> {
    handle: &'a HandleParts,
    id: u64,
    answer: oneshot::Receiver<Result<Reply, CallError>>,
    is_completed: bool,
    /// Records tracing spans for the command. It is `None` if the call is not traced.
    followed: Option<Box<TracedCommand>>,
}

impl Drop for PendingProposal<'_> {
    fn drop(&mut self) {
        if !self.is_completed {
            self.handle.waiting.abandon_command(self.id);
            self.handle.mailbox.abandon(self.id);
            self.handle.metrics.counts.proposals_failed.increment();
        }
    }
}

/// The components from which a [`MemberHandle`] is built.
pub struct HandleParts {
    pub disk: Arc<dyn Disk>,
    pub reader: StoreReader,
    pub identity: Identity,
    pub limits: Limits,
    pub mailbox: Arc<Mailbox>,
    /// The task queue of the apply thread, which owns the store.
    pub apply: Sender<ApplyTask>,
    pub waiting: Arc<Waiting>,
    pub status: SharedStatus,
    pub clock: Clock,
    pub cluster_clock: Arc<ClusterClock>,
    pub election_timeout_ms: u64,
    pub metrics: Arc<Metrics>,
    /// Number of threads that serve client connections.
    pub client_threads: usize,
}

impl MemberHandle {
    pub fn new(parts: HandleParts) -> Self {
        let batches = PerThread::new(parts.client_threads);
        let call_ms = call_ms(parts.election_timeout_ms);
        let ((write_probed, displaced, room_requested), room_limit) = (Default::default(), AtomicU64::new(u64::MAX));
        Self { inner: Arc::new(Inner { parts, batches, write_probed, call_ms, displaced, room_limit, room_requested }) }
    }

    /// Sends this client thread's queued commands, reads and lease requests to the node, in batches. Runs forever on each client
    /// thread.
    ///
    /// The first call of a batch wakes this task. Before this task runs, Tokio runs the tasks that were woken
    /// earlier, and these may add more calls. So a burst of calls costs only one lock of the node's mailbox and one
    /// wake-up of the node.
    pub async fn run_batching(self) {
        let HandleParts { mailbox, waiting, .. } = &self.inner.parts;
        let mut commands = Vec::new();
        loop {
            let batches = self.inner.batches.own();
            batches.wake.notified().await;
            std::mem::swap(&mut *batches.commands.lock(), &mut commands);
            let leases = std::mem::take(&mut *batches.leases.lock());
            mailbox.post_calls(commands.drain(..), waiting.close_read_group(), leases);
        }
    }

    /// Delivers results to the callers on this client thread. Runs forever on each client thread.
    pub async fn run_delivery(self) {
        self.inner.parts.waiting.run_delivery().await;
    }

    /// Fails callers whose deadline has passed, and ends the permits of lost commands. Runs forever.
    ///
    /// New calls do not have to wake this task. It sleeps for at most one call timeout, so a call that begins during
    /// the sleep cannot reach its deadline before the sleep ends.
    pub async fn run_expiry(self) {
        let waiting = &self.inner.parts.waiting;
        loop {
            let now_ms = self.now_ms();
            let next_ms = waiting.expire(now_ms).min(now_ms + self.inner.call_ms);
            let has_abandoned = waiting.release_lost(now_ms, self.progress());

            tokio::time::sleep(Duration::from_millis(EXPIRY_INTERVAL_MS)).await;
            if !has_abandoned {
                let pause = Duration::from_millis(next_ms.saturating_sub(self.now_ms()));
                let _ = tokio::time::timeout(pause, waiting.abandonment()).await;
            }
        }
    }

    fn progress(&self) -> Progress {
        let NodeStatus { leader, term, last_index, .. } = self.status();
        let (applied_term, applied_index) = (self.reader().applied_term(), self.reader().applied_index());
        Progress { has_leader: leader != 0, term, last_index, applied_term, applied_index }
    }

    /// Returns the clocks that all members share, such as the cluster's time of day (the median of their wall clocks).
    pub fn cluster_clock(&self) -> &ClusterClock {
        &self.inner.parts.cluster_clock
    }

    /// Returns the time on the monotonic clock that the node uses, in ms.
    pub(crate) fn now_ms(&self) -> u64 {
        self.inner.parts.clock.now_ms()
    }

    /// Returns read access to the store.
    pub fn reader(&self) -> &StoreReader {
        &self.inner.parts.reader
    }

    /// Returns this member's cluster id, member id and name.
    pub fn identity(&self) -> &Identity {
        &self.inner.parts.identity
    }

    /// Returns the limits for client requests.
    pub fn limits(&self) -> &Limits {
        &self.inner.parts.limits
    }

    /// Returns the bytes of the store that do not give way to a write. With a retention, the history does.
    pub fn occupied_bytes(&self) -> u64 {
        let space = self.reader().space();
        if self.limits().compacts_early { space.parts().current_bytes } else { space.live_bytes() }
    }

    /// Asks for an early compaction if the store exceeds `limit`. Without a retention, that has no effect.
    pub fn request_room(&self, limit: Quota) {
        if !limit.fits(self.reader().space().live_bytes(), 0) {
            self.inner.room_limit.fetch_min(limit.bytes, Ordering::Relaxed);
            self.inner.room_requested.notify_one();
        }
    }

    pub(crate) async fn room_requested(&self) -> Quota {
        self.inner.room_requested.notified().await;
        Quota { bytes: self.inner.room_limit.swap(u64::MAX, Ordering::Relaxed) }
    }

    /// Returns the node's latest status.
    pub fn status(&self) -> NodeStatus {
        self.inner.parts.status.read()
    }

    /// Returns the Raft term. Unlike [`Self::status`], this method takes no lock, because it runs for every reply.
    pub fn term(&self) -> u64 {
        self.inner.parts.status.term()
    }

    /// Returns whether [`Self::read_barrier`] would return at once. That is so only if this is the cluster's only
    /// member, and its store has applied every acknowledged write.
    pub fn is_up_to_date(&self) -> bool {
        self.inner.parts.status.is_up_to_date() && !self.is_displaced()
    }

    /// Returns whether this member is a learner, and no replica. It takes no lock, because it runs for every client request.
    pub fn is_plain_learner(&self) -> bool {
        self.inner.parts.status.is_plain_learner()
    }

    /// Returns whether this member is the leader, according to the node's latest status.
    pub fn is_leader(&self) -> bool {
        self.status().leader == self.identity().member_id
    }

    /// Returns whether this member leads, and sees that `member` does not keep up with the log.
    pub(crate) fn sees_lagging(&self, member: u64) -> bool {
        self.inner.parts.status.is_lagging(member)
    }

    /// Returns whether someone has removed, moved or replaced this member's files, and has not put them back.
    pub fn is_displaced(&self) -> bool {
        self.inner.parts.disk.is_displaced()
    }

    /// Fails while this member is displaced.
    pub fn ensure_in_place(&self) -> Result<(), CallError> {
        if self.is_displaced() { Err(CallError::Displaced) } else { Ok(()) }
    }

    /// Waits until this member is displaced.
    pub async fn displaced(&self) -> CallError {
        let woken = self.inner.displaced.notified();
        if !self.is_displaced() {
            woken.await;
        }
        CallError::Displaced
    }

    /// Ends every call that waits at this member, because it is displaced.
    pub fn end_calls_as_displaced(&self) {
        self.inner.parts.waiting.expire(u64::MAX);
        self.inner.displaced.notify_waiters();
    }

    /// Replaces a timeout with its reason, if that is a displacement.
    fn explained(&self, error: CallError, reason: CallError) -> CallError {
        if error == CallError::TimedOut && self.is_displaced() { reason } else { error }
    }

    /// Returns the highest log index that is known to be committed. The commit index in the node's published status can
    /// lag behind the store's applied index. Only committed entries are applied, so the higher of the two is used.
    pub fn commit_index(&self) -> u64 {
        self.reader().applied_index().max(self.status().commit)
    }

    /// Subscribes to changes of [`Self::status`]. Subscribers are not notified if only the commit index or the last log
    /// index has changed.
    pub fn subscribe_status(&self) -> watch::Receiver<NodeStatus> {
        self.inner.parts.status.subscribe()
    }

    /// Returns the number of this member's commands that wait for their outcome.
    pub fn proposals_pending(&self) -> u64 {
        self.inner.parts.waiting.commands() as u64
    }

    /// Replicates a command that the member itself issues, such as an automatic compaction. Returns the outcome when
    /// this member has applied the command.
    ///
    /// `caller` is the identity whose permissions the store checks: a user, or the cluster itself. Pass `None` for an
    /// internal command that needs no permission, such as setting the cluster version.
    pub fn propose(
        &self,
        caller: Option<Caller>,
        operation: Operation,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + '_ {
        self.propose_for_client(None, None, Command { id: 0, operation: Some(operation), caller, ..Command::default() })
    }

    /// Like [`Self::propose`], but on behalf of a client. The command owns `permit` until its fate is known.
    ///
    /// If `command_id` is given, this method stores the command's id in it at once, before the future is polled. Pass that id
    /// to [`Self::stages`] to get the command's timing.
    pub fn propose_for_client<'a>(
        &'a self,
        permit: Option<WritePermit>,
        command_id: Option<&AtomicU64>,
        command: Command,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + use<'a> {
        // Submit the command outside the `async` block. The future then does not hold the command, and stays small.
        let mut submitted = self.submit(permit, command_id, command);
        async move {
            // Match by reference, because moving the value would make the future larger.
            let outcome = match &mut submitted {
                Ok(pending) => {
                    let outcome = (&mut pending.answer).await.unwrap_or(Err(CallError::TimedOut));
                    pending.is_completed = !matches!(outcome, Err(CallError::TimedOut));
                    drop(pending.followed.take());
                    outcome.map_err(|error| self.explained(error, CallError::DisplacedMeanwhile))
                }
                Err(error) => Err(error.clone()),
            };

            // Count a refused command as failed. `PendingProposal::drop` counts the commands that timed out or were abandoned.
            if matches!(outcome, Err(CallError::Refused(_))) {
                self.inner.parts.metrics.counts.proposals_failed.increment();
            }
            outcome
        }
    }

    /// Registers the caller and queues its command for the node. The returned value holds the receiver for the outcome.
    /// This is a separate function so that its local variables do not enlarge the future of [`Self::propose_for_client`].
    fn submit(
        &self,
        permit: Option<WritePermit>,
        command_id: Option<&AtomicU64>,
        mut command: Command,
    ) -> Result<PendingProposal<'_>, CallError> {
        let parts = &self.inner.parts;
        self.ensure_in_place()?;

        let (id, answer) = parts.waiting.register_command(permit, self.deadline_ms())?;
        command.id = id;
        if let Some(command_id) = command_id {
            command_id.store(id, Ordering::Relaxed);
        }
        let followed = parts.waiting.followed().follow(id);

        // Add the command to this thread's batch, which the task `run_batching` posts to the node. Only the first
        // command of a batch has to wake that task.
        let batches = self.inner.batches.own();
        let is_first = {
            let mut commands = batches.commands.lock();
            commands.push(command);
            commands.len() == 1
        };
        if is_first {
            batches.wake.notify_one();
        }
        Ok(PendingProposal { handle: parts, id, answer, is_completed: false, followed })
    }

    /// Returns how long the command `id` took in each stage: waiting for the node, being replicated, and being applied.
    /// `started` is the time at which its call began.
    pub fn stages(&self, id: u64, started: Instant) -> Stages {
        self.inner.parts.waiting.command_times().stages(id, started)
    }

    /// Waits until a read from [`Self::reader`] is linearizable, using Raft's read index.
    pub fn read_barrier(&self) -> impl Future<Output = Result<(), CallError>> + Send {
        // An `async` wrapper would make the future of every call larger.
        self.await_read_index(WhileDisplaced::Refuse)
    }

    /// Returns whether a quorum confirms within two election timeouts that this member has applied every acknowledged write. A
    /// displaced member may ask, too.
    pub async fn confirm_up_to_date(&self) -> bool {
        let confirming = async {
            // A change of the leader fails the first attempt.
            let attempt = || self.await_read_index(WhileDisplaced::Ask);
            attempt().await.is_ok() || attempt().await.is_ok()
        };
        let limit = Duration::from_millis(2 * self.inner.parts.election_timeout_ms);
        tokio::time::timeout(limit, confirming).await.unwrap_or(false)
    }

    async fn await_read_index(&self, while_displaced: WhileDisplaced) -> Result<(), CallError> {
        if while_displaced == WhileDisplaced::Refuse {
            self.ensure_in_place()?;
        }

        let parts = &self.inner.parts;
        if parts.status.is_up_to_date() {
            return Ok(());
        }

        let _stage = spans::stage(spans::READ_BARRIER);
        let confirmed = match self.request_read_index() {
            Ok(answer) => answer.await.unwrap_or(Err(CallError::TimedOut)),
            Err(error) => Err(error),
        };

        if let Err(error) = &confirmed {
            parts.metrics.counts.read_indexes_failed.increment();
            if *error == CallError::TimedOut && !self.is_displaced() {
                parts.metrics.counts.slow_read_indexes.increment();
                tracing::warn!(
                    timeout = duration_text(self.call_timeout()),
                    "timed out waiting for read index response (local node might have slow network)"
                );
            }
        }
        confirmed.map_err(|error| self.explained(error, CallError::Displaced))
    }

    /// Registers a read in this thread's batch, whose reads share one request for a read index.
    fn request_read_index(&self) -> Result<oneshot::Receiver<Result<(), CallError>>, CallError> {
        let (is_first, answer) = self.inner.parts.waiting.register_read(self.deadline_ms())?;
        if is_first {
            self.inner.batches.own().wake.notify_one();
        }
        Ok(answer)
    }

    /// Checks that this member can write, by replicating a command that changes nothing (a probe). If a probe succeeded
    /// within the last second, no new one is sent, so concurrent callers share one probe.
    pub async fn write_barrier(&self) -> Result<(), CallError> {
        let probing = async {
            let mut probed = self.inner.write_probed.lock().await;
            if probed.is_none_or(|probed| probed.elapsed() >= WRITE_PROBE_INTERVAL) {
                // This command only lists the alarms. Every release understands it, and etcd's health checks use it too.
                self.propose(Some(cluster_caller()), Operation::Alarm(AlarmRequest::default())).await?;
                *probed = Some(Instant::now());
            }
            Ok(())
        };
        tokio::time::timeout(self.call_timeout(), probing).await.unwrap_or(Err(CallError::TimedOut))
    }

    /// Asks the leader for the remaining time of a lease, in ms. Returns `None` if the lease does not exist.
    pub async fn lease_remaining(&self, id: i64) -> Result<Option<u64>, CallError> {
        self.request_lease(id, false).await
    }

    /// Renews a lease without writing a log entry. Returns the lease's TTL in ms, or `None` if the lease does not exist.
    pub async fn renew_lease(&self, id: i64) -> Result<Option<u64>, CallError> {
        self.request_lease(id, true).await
    }

    async fn request_lease(&self, id: i64, renews: bool) -> Result<Option<u64>, CallError> {
        self.ensure_in_place()?;
        let (ticket, answer) = self.inner.parts.waiting.register_lease(self.deadline_ms())?;

        let batches = self.inner.batches.own();
        let is_first = {
            let mut leases = batches.leases.lock();
            leases.push(LeaseRequest { ticket, id, renews });
            leases.len() == 1
        };
        if is_first {
            batches.wake.notify_one();
        }

        answer.await.unwrap_or_else(|_| Err(self.explained(CallError::TimedOut, CallError::Displaced)))
    }

    /// Returns a point-in-time view of the store, which can be read while more entries are applied.
    pub async fn point_in_time(&self) -> Result<PointInTime, CallError> {
        self.run_on_store(StoreWork::PointInTime).await
    }

    /// Rewrites the files of this member's store to free the disk space of compacted records, and returns when that is
    /// done.
    pub async fn defragment(&self) -> Result<Defragmented, CallError> {
        tokio::select! {
            biased;
            error = self.displaced() => Err(error),
            defragmented = self.run_on_store(StoreWork::Defragment) => defragmented,
        }
    }

    /// Queues work for the apply thread, after the entries that already wait there, and returns its result.
    async fn run_on_store<T>(&self, work: fn(oneshot::Sender<T>) -> StoreWork) -> Result<T, CallError> {
        let (answer, receiver) = oneshot::channel();
        let busy = |_| CallError::Refused(Refusal::TooManyRequests);
        self.inner.parts.apply.try_send(ApplyTask::Ordered(work(answer))).map_err(busy)?;
        receiver.await.map_err(|_| CallError::TimedOut)
    }

    /// Waits until this member has removed all versions that the compaction at `revision` made unreachable. This
    /// implements the `physical` option of a compaction request.
    pub async fn wait_compacted(&self, revision: i64) -> Result<(), CallError> {
        let deadline_ms = self.deadline_ms();
        let mut pause = COMPACTION_POLL_MIN;
        while self.reader().pruned_revision() < revision {
            if self.is_displaced() {
                return Err(CallError::DisplacedMeanwhile);
            }

            // A large compaction may take longer than the call timeout, so a healthy store gets unlimited time. The
            // deadline applies only if the store is damaged, because its compaction may never finish.
            let is_damaged =
                self.reader().health().is_quarantined() || self.reader().health().corrupt_reason().is_some();
            if is_damaged && self.inner.parts.clock.now_ms() >= deadline_ms {
                return Err(CallError::TimedOut);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(COMPACTION_POLL_MAX);
        }
        Ok(())
    }

    /// Asks this member, which must be the leader, to transfer leadership to the member `to`.
    pub fn transfer_leader(&self, to: u64) {
        self.inner.parts.mailbox.post(Input::TransferLeader { to });
    }

    /// Returns a random positive lease id.
    pub fn new_lease_id(&self) -> i64 {
        rand::rng().random_range(1..=i64::MAX)
    }

    /// Returns how long a call may wait for the cluster: five seconds plus two election timeouts, as in etcd.
    pub fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.inner.call_ms)
    }

    fn deadline_ms(&self) -> u64 {
        self.inner.parts.clock.now_ms() + self.inner.call_ms
    }
}

#[cfg(test)]
mod tests;
