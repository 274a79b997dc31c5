//! The one door from the network to the replicated store: what every service of the client port calls.
//!
//! Knows nothing of gRPC or HTTP; the tables of waiting callers are `waiting`'s.

use crate::board::{CallError, Clock, StatusBoard};
use crate::cluster_clock::ClusterClock;
use crate::mailbox::Mailbox;
use crate::metrics::Metrics;
use crate::spans::{self, FollowedCommand};
use crate::tasks::queue::Sender;
use crate::tasks::{ApplyTask, StoreWork};
use crate::timeline::Stages;
use crate::waiting::Waiting;
use parking_lot::Mutex;
use quorate_net::client_threads::PerThread;
use quorate_net::shares::{NO_CONNECTION, Need};
use quorate_node::api::{Input, NodeStatus, Refusal};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::AlarmRequest;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Caller, Command, LeaseRequest};
use quorate_store::auth::cluster_caller;
use quorate_store::export::Moment;
use quorate_store::feature_level::FeatureLevel;
use quorate_store::outcome::Reply;
use quorate_store::reader::StoreReader;
use quorate_text::duration_text;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::time::Instant;
use tokio::sync::{Notify, oneshot, watch};

/// How long a call waits, beside two election timeouts, ms.
const CALL_MS: u64 = 5_000;
/// How long a command or read waits for a leader at the least, ms.
const LEADERLESS_MS_MIN: u64 = 5_000;
/// How much sooner than its call it is refused then, ms, so that the caller hears the reason.
const LEADERLESS_MARGIN_MS: u64 = 2_000;
/// Between two looks for late callers, ms, at the least.
const EXPIRY_INTERVAL_MS: u64 = 100;

/// Renewals in the background go to the node at this interval, or as soon as there are so many.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(20);
const RENEWAL_BATCH: usize = 64;
/// A write that succeeded proves for so long that writes work.
const WRITE_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How soon, and how often at the least, a caller looks whether a compaction is done.
const COMPACTED_LOOK_MIN: Duration = Duration::from_millis(1);
/// See [`COMPACTED_LOOK_MIN`].
const COMPACTED_LOOK_MAX: Duration = Duration::from_millis(50);

/// How long a call waits, ms: as long as etcd's, with room for two elections.
fn call_ms(election_timeout_ms: u64) -> u64 {
    CALL_MS + 2 * election_timeout_ms
}

/// How long a command or read waits for a leader, ms: through the elections that its call has room for.
pub fn leaderless_ms(election_timeout_ms: u64) -> u64 {
    LEADERLESS_MS_MIN.max(call_ms(election_timeout_ms) - LEADERLESS_MARGIN_MS)
}

/// How much depends on a command.
fn need(operation: &Operation) -> Need {
    match operation {
        Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) | Operation::V2Change(_) => Need::Ordinary,
        _ => Need::Vital,
    }
}

/// Who this member is.
#[derive(Clone, Debug)]
pub struct Identity {
    /// etcd's cluster id.
    pub cluster_id: u64,
    /// etcd's member id.
    pub member_id: u64,
    /// `--name`.
    pub name: String,
}

/// Bounds on what one client may ask.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// `--max-txn-ops`.
    pub txn_operations_max: usize,
    /// The smallest TTL that a lease gets, seconds: 1.5 election timeouts, rounded up.
    pub lease_ttl_s_min: i64,
    /// `--quota-backend-bytes`, resolved.
    pub quota: quorate_store::quota::Quota,
    /// `--quorate-sticky-nospace`: the alarm for want of space stays until somebody disarms it.
    pub sticky_nospace: bool,
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
    /// `--warning-unary-request-duration`.
    pub slow_request: Duration,
    /// `--warning-apply-duration`.
    pub slow_apply: Duration,
}

/// Shared by all connections.
#[derive(Clone)]
pub struct Backend {
    inner: Arc<Inner>,
}

struct Inner {
    parts: BackendParts,
    gathered: PerThread<Gathered>,
    /// When the last probe of [`Backend::write_barrier`] succeeded. Held while one is under way.
    write_probed: tokio::sync::Mutex<Option<Instant>>,
    call_ms: u64,
}

/// Commands of calls that were polled in the same round of one of the clients' threads, on their way to the mailbox.
#[derive(Default)]
struct Gathered {
    commands: Mutex<Vec<Command>>,
    wake: Notify,
    /// The same for requests about leases.
    leases: Mutex<LeaseBatch>,
    wake_leases: Notify,
}

#[derive(Default)]
struct LeaseBatch {
    requests: Vec<LeaseRequest>,
    /// It goes without waiting for more.
    is_urgent: bool,
}

/// Whether a program waits for the reply to a request about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It probably does.
    Awaited,
    /// It renews in the background, long before the lease would end.
    Background,
}

/// A command whose outcome is awaited. Dropped without one, it is given up: its caller is gone, or its time is over.
struct Awaited<'a> {
    backend: &'a BackendParts,
    id: u64,
    answer: oneshot::Receiver<Result<Reply, CallError>>,
    is_answered: bool,
    /// What follows it on its way.
    followed: Option<Box<FollowedCommand>>,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if !self.is_answered {
            self.backend.waiting.forget_command(self.id);
            self.backend.mailbox.give_up(self.id);
            self.backend.metrics.counts.proposals_failed.increment();
        }
    }
}

/// What a backend is made of.
pub struct BackendParts {
    pub reader: StoreReader,
    pub identity: Identity,
    pub limits: Limits,
    pub mailbox: Arc<Mailbox>,
    /// The way to the store's owner.
    pub apply: Sender<ApplyTask>,
    pub waiting: Arc<Waiting>,
    pub status: StatusBoard,
    pub clock: Clock,
    pub cluster_clock: Arc<ClusterClock>,
    pub election_timeout_ms: u64,
    pub metrics: Arc<Metrics>,
    /// How many threads call.
    pub client_threads: usize,
}

impl Backend {
    pub fn new(parts: BackendParts) -> Self {
        let gathered = PerThread::new(parts.client_threads);
        let call_ms = call_ms(parts.election_timeout_ms);
        Self { inner: Arc::new(Inner { parts, gathered, write_probed: tokio::sync::Mutex::default(), call_ms }) }
    }

    /// Runs for ever on each of the clients' threads: carries gathered commands to the node, once per round. The task becomes
    /// runnable with the round's first command and runs behind everything that was runnable before it, so that a burst
    /// of calls costs one lock and one wake-up.
    pub async fn run_gathering(self) {
        let mut commands = Vec::new();
        loop {
            let gathered = self.inner.gathered.own();
            gathered.wake.notified().await;
            std::mem::swap(&mut *gathered.commands.lock(), &mut commands);
            self.inner.parts.mailbox.propose(commands.drain(..));
        }
    }

    /// The same for requests about leases. Each batch costs a round of messages between the members, so renewals for which no
    /// program waits are collected for a moment after the batch before.
    pub async fn run_lease_gathering(self) {
        let gathered = self.inner.gathered.own();
        let mut next_batch = tokio::time::Instant::now();
        loop {
            gathered.wake_leases.notified().await;
            while !gathered.leases.lock().is_urgent && tokio::time::Instant::now() < next_batch {
                let _ = tokio::time::timeout_at(next_batch, gathered.wake_leases.notified()).await;
            }

            let requests = std::mem::take(&mut *gathered.leases.lock()).requests;
            if !requests.is_empty() {
                self.inner.parts.mailbox.post(Input::AskLeases(requests));
                next_batch = tokio::time::Instant::now() + RENEWAL_INTERVAL;
            }
        }
    }

    /// Runs for ever on each of the clients' threads: tells its callers what was answered.
    pub async fn run_delivery(self) {
        self.inner.parts.waiting.run_delivery().await;
    }

    /// Runs for ever: tells callers whose time is up. All wait equally long, so nobody who comes meanwhile is late before the
    /// next look.
    pub async fn run_expiry(self) {
        loop {
            let now_ms = self.inner.parts.clock.now_ms();
            let next_ms = self.inner.parts.waiting.expire(now_ms).min(now_ms + self.inner.call_ms);
            let pause_ms = (next_ms - now_ms).max(EXPIRY_INTERVAL_MS);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// The clocks that the members share.
    pub fn cluster_clock(&self) -> &ClusterClock {
        &self.inner.parts.cluster_clock
    }

    /// The clock of the node's inputs.
    pub(crate) fn now_ms(&self) -> u64 {
        self.inner.parts.clock.now_ms()
    }

    /// The store, for reading.
    pub fn reader(&self) -> &StoreReader {
        &self.inner.parts.reader
    }
    /// Who this member is.
    pub fn identity(&self) -> &Identity {
        &self.inner.parts.identity
    }
    /// The bounds.
    pub fn limits(&self) -> &Limits {
        &self.inner.parts.limits
    }
    /// The node's newest status.
    pub fn status(&self) -> NodeStatus {
        self.inner.parts.status.read()
    }
    /// Whether this member is the leader, by the node's newest status.
    pub fn is_leader(&self) -> bool {
        self.status().leader == self.identity().member_id
    }
    /// The highest index known to be committed. The node tells its own at the end of a turn; what was applied before that
    /// was committed, too.
    pub fn commit_index(&self) -> u64 {
        self.reader().applied_index().max(self.status().commit)
    }
    /// Tells every change of [`Self::status`].
    pub fn subscribe_status(&self) -> watch::Receiver<NodeStatus> {
        self.inner.parts.status.subscribe()
    }
    /// Commands of this member that wait for their outcome.
    pub fn proposals_pending(&self) -> u64 {
        self.inner.parts.waiting.commands() as u64
    }
    /// Replicates a command of this member's own and answers when this member applied it. `caller` is whom it is judged by: nobody
    /// for what members do among themselves.
    pub fn propose(
        &self,
        caller: Option<Caller>,
        operation: Operation,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + '_ {
        self.propose_noted(NO_CONNECTION, None, Command { id: 0, operation: Some(operation), caller, allowance: None })
    }
    /// As [`Self::propose`], on behalf of a client's connection. The command's id is in `noted` at once, if that is given, for [`Self::stages`].
    pub fn propose_noted<'a>(
        &'a self,
        connection: u32,
        noted: Option<&AtomicU64>,
        command: Command,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + use<'a> {
        // At once, so that the future does not hold the command.
        let mut handed_on = self.hand_on(connection, noted, command);
        async move {
            // In place, since moving it would make the future larger.
            let outcome = match &mut handed_on {
                Ok(awaited) => {
                    let outcome = (&mut awaited.answer).await.unwrap_or(Err(CallError::TimedOut));
                    awaited.is_answered = !matches!(outcome, Err(CallError::TimedOut));
                    drop(awaited.followed.take());
                    outcome
                }
                Err(error) => Err(error.clone()),
            };
            // A command without an answer is counted when it is given up.
            if matches!(outcome, Err(CallError::Refused(_))) {
                self.inner.parts.metrics.counts.proposals_failed.increment();
            }
            outcome
        }
    }
    /// Puts a command on its way; answers where its outcome will come. A function of its own, so that a call's future
    /// does not hold what it needs.
    fn hand_on(
        &self,
        connection: u32,
        noted: Option<&AtomicU64>,
        mut command: Command,
    ) -> Result<Awaited<'_>, CallError> {
        let parts = &self.inner.parts;
        let operation = command.operation.as_ref().expect("a member proposes only what it knows");
        let needed = FeatureLevel::of(operation);
        if needed > parts.reader.feature_level() {
            return Err(CallError::LevelTooLow { needed, obstacles: Box::default() });
        }

        // An older member would ignore the allowance, and apply what the others refuse.
        if parts.reader.feature_level() < FeatureLevel::V0_3 {
            command.allowance = None;
        }

        let need = need(operation);
        let (id, answer) = parts.waiting.enter_command(connection, need, command.encoded_len(), self.deadline_ms())?;
        command.id = id;
        if let Some(noted) = noted {
            noted.store(id, Ordering::Relaxed);
        }
        let followed = parts.waiting.followed().follow(id);
        let gathered = self.inner.gathered.own();
        let is_first = {
            let mut commands = gathered.commands.lock();
            commands.push(command);
            commands.len() == 1
        };
        if is_first {
            gathered.wake.notify_one();
        }
        Ok(Awaited { backend: parts, id, answer, is_answered: false, followed })
    }
    /// Where the time of a command went whose call began at `started`.
    pub fn stages(&self, id: u64, started: Instant) -> Stages {
        self.inner.parts.waiting.timeline().stages(id, started)
    }
    /// Returns when a read of [`Self::reader`] is linearizable.
    pub async fn read_barrier(&self) -> Result<(), CallError> {
        let parts = &self.inner.parts;
        if parts.status.is_newest() {
            return Ok(());
        }
        let _stage = spans::stage(spans::READ_BARRIER);
        let confirmed = match self.ask_to_read() {
            Ok(answer) => answer.await.unwrap_or(Err(CallError::TimedOut)),
            Err(error) => Err(error),
        };
        if let Err(error) = &confirmed {
            parts.metrics.counts.read_indexes_failed.increment();
            if *error == CallError::TimedOut {
                parts.metrics.counts.slow_read_indexes.increment();
                tracing::warn!(
                    timeout = duration_text(self.call_timeout()),
                    "timed out waiting for read index response (local node might have slow network)"
                );
            }
        }
        confirmed
    }
    fn ask_to_read(&self) -> Result<oneshot::Receiver<Result<(), CallError>>, CallError> {
        let parts = &self.inner.parts;
        let (ticket, answer) = parts.waiting.enter_read(self.deadline_ms())?;
        if let Some(ticket) = ticket {
            parts.mailbox.post(Input::Read { ticket });
        }
        Ok(answer)
    }

    /// Returns when a write through this member has succeeded within the last second. Callers share one probe, which changes nothing.
    pub async fn write_barrier(&self) -> Result<(), CallError> {
        let probing = async {
            let mut probed = self.inner.write_probed.lock().await;
            if probed.is_none_or(|probed| probed.elapsed() >= WRITE_PROBE_INTERVAL) {
                self.probe_log().await?;
                *probed = Some(Instant::now());
            }
            Ok(())
        };
        tokio::time::timeout(self.call_timeout(), probing).await.unwrap_or(Err(CallError::TimedOut))
    }

    /// Sends a command through the log that changes nothing. This member's earlier commands are applied before it, or never.
    pub async fn probe_log(&self) -> Result<(), CallError> {
        // It lists the alarms, as etcd's health checks do, and every release knows it.
        self.propose(Some(cluster_caller()), Operation::Alarm(AlarmRequest::default())).await.map(drop)
    }

    /// The time that a lease has left, ms, as the leader knows it; `None`: no such lease.
    pub async fn lease_remaining(&self, id: i64) -> Result<Option<u64>, CallError> {
        self.ask_lease(id, false, Urgency::Awaited).await
    }

    /// Renews a lease without the log, which needs [`FeatureLevel::V0_3`]. Returns its TTL, ms; `None`: no such lease.
    pub async fn renew_lease(&self, id: i64, urgency: Urgency) -> Result<Option<u64>, CallError> {
        self.ask_lease(id, true, urgency).await
    }

    async fn ask_lease(&self, id: i64, renews: bool, urgency: Urgency) -> Result<Option<u64>, CallError> {
        let (ticket, answer) = self.inner.parts.waiting.enter_lease(self.deadline_ms())?;
        let gathered = self.inner.gathered.own();
        let is_news = {
            let mut batch = gathered.leases.lock();
            batch.requests.push(LeaseRequest { ticket, id, renews });
            let was_urgent = batch.is_urgent;
            batch.is_urgent |= urgency == Urgency::Awaited || batch.requests.len() >= RENEWAL_BATCH;
            batch.requests.len() == 1 || batch.is_urgent != was_urgent
        };
        if is_news {
            gathered.wake_leases.notify_one();
        }
        answer.await.unwrap_or(Err(CallError::TimedOut))
    }
    /// The store as it is, to be read while it goes on.
    pub async fn moment(&self) -> Result<Moment, CallError> {
        self.ask_store(StoreWork::Moment).await
    }
    /// Gives back the space of everything that is dead here; returns when that is done.
    pub async fn defragment(&self) -> Result<(), CallError> {
        self.ask_store(StoreWork::Defragment).await
    }
    /// Hands work to the apply thread, behind the entries that wait there, and returns its answer.
    async fn ask_store<T>(&self, work: fn(oneshot::Sender<T>) -> StoreWork) -> Result<T, CallError> {
        let (answer, answered) = oneshot::channel();
        let busy = |_| CallError::Refused(Refusal::TooManyRequests);
        self.inner.parts.apply.try_send(ApplyTask::InTurn(work(answer))).map_err(busy)?;
        answered.await.map_err(|_| CallError::TimedOut)
    }
    /// Returns when everything that a compaction made unreachable is forgotten here (`physical`).
    pub async fn wait_compacted(&self, revision: i64) -> Result<(), CallError> {
        let deadline_ms = self.deadline_ms();
        let mut pause = COMPACTED_LOOK_MIN;
        while self.reader().compacted_revision() < revision {
            // A large compaction takes longer than other calls may. Only a damaged store may never finish it.
            let is_damaged = self.reader().is_quarantined() || self.reader().corrupt_reason().is_some();
            if is_damaged && self.inner.parts.clock.now_ms() >= deadline_ms {
                return Err(CallError::TimedOut);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(COMPACTED_LOOK_MAX);
        }
        Ok(())
    }
    /// Asks the leader (this member) to hand over to `to`.
    pub fn transfer_leader(&self, to: u64) {
        self.inner.parts.mailbox.post(Input::TransferLeader { to });
    }
    /// A new positive lease id.
    pub fn new_lease_id(&self) -> i64 {
        rand::rng().random_range(1..=i64::MAX)
    }

    /// How long a call may wait for the cluster: five seconds and two election timeouts, as in etcd.
    pub fn call_timeout(&self) -> Duration {
        Duration::from_millis(self.inner.call_ms)
    }

    fn deadline_ms(&self) -> u64 {
        self.inner.parts.clock.now_ms() + self.inner.call_ms
    }
}
