//! Tables of the callers that wait for the outcome of a command, for a read index, or for a reply about a lease. This
//! module also assigns the ids of local commands.
//!
//! No caller waits forever. A caller leaves its table when it is answered or refused, when it gives up, when its
//! deadline passes, or when the member stops. Each table is bounded, and a full table refuses new callers at once.
//! A command that outlives its caller keeps its [`WritePermit`] here until its fate is known.
//!
//! [`Waiting::run_delivery`] delivers results in batches, on each caller's own client thread. This saves system calls
//! in two ways. The thread is woken once per batch, not once per caller. And all callers of a batch produce their
//! replies before any connection writes to its socket, so one write carries many replies.

use crate::call_error::CallError;
use crate::command_times::CommandTimes;
use crate::permit::WritePermit;
use parking_lot::Mutex;
use quorate_consensus::api::Refusal;
use quorate_net::client_threads::{self, PerThread, current_thread_number};
use quorate_store::apply::outcome::Reply;
use quorate_telemetry::spans::TracedCommands;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, oneshot};

/// Maximum number of commands that wait for their outcome at one member.
pub(crate) const COMMANDS_MAX: usize = 65_536;
/// Maximum number of reads and lease requests that wait on one client thread. These requests need no separate limit
/// per connection, because `quorate_net::memory` already limits the open calls of each connection.
pub(crate) const READS_MAX: usize = 524_288;

/// A ticket is the number of its client thread plus a multiple of this.
const TICKET_STEP: u64 = client_threads::THREADS_MAX as u64;

/// Maximum capacity, in results, that a delivery buffer keeps between batches. A buffer that grew larger during a burst
/// is shrunk, to free its memory.
const KEPT_CAPACITY_MAX: usize = 4096;

/// A cheap multiplicative (Fibonacci) hasher for the ids of commands, read-index requests and lease requests. These ids
/// come from counters, not from clients, so the hash needs no protection against deliberate collisions.
#[derive(Default)]
pub(crate) struct CountingHasher(u64);

impl Hasher for CountingHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }
    fn write_u64(&mut self, value: u64) {
        self.0 = (self.0 ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

type Map<V> = HashMap<u64, V, BuildHasherDefault<CountingHasher>>;
type CommandResult = Result<Reply, CallError>;
type ReadResult = Result<(), CallError>;
type LeaseResult = Result<Option<u64>, CallError>;

/// The channel to a waiting caller.
struct ReplyChannel<A> {
    sender: oneshot::Sender<A>,
    /// Index of the client thread on which the caller runs.
    thread: usize,
}

impl<A> ReplyChannel<A> {
    /// Creates the channel for a caller on the current thread.
    fn new() -> (Self, oneshot::Receiver<A>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender, thread: current_thread_number() }, receiver)
    }
}

/// A caller that waits for the outcome of a command.
struct Waiter {
    answer: ReplyChannel<CommandResult>,
    permit: Option<WritePermit>,
    deadline_ms: u64,
}

/// A command whose caller has left, and which may still be applied.
struct Abandoned {
    _permit: WritePermit,
    deadline_ms: u64,
    /// The term in which the command was first checked, or `None` until then. The node did not send the command in any later
    /// term.
    term: Option<u64>,
    /// The last log index at the first check after the deadline.
    last_index: Option<u64>,
}

/// The progress of this member's log and store.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub has_leader: bool,
    pub term: u64,
    pub last_index: u64,
    pub applied_term: u64,
    pub applied_index: u64,
}

impl Abandoned {
    /// Returns whether the command would have been applied by now. That is certain once an entry of a later term is. A
    /// command can also be lost on its way to the leader: then it is missing from the log long after it was sent.
    fn is_lost(&mut self, now_ms: u64, progress: Progress) -> bool {
        let is_overdue = progress.has_leader && self.deadline_ms <= now_ms;
        progress.applied_term > *self.term.get_or_insert(progress.term)
            || is_overdue && progress.applied_index >= *self.last_index.get_or_insert(progress.last_index)
    }
}

#[derive(Default)]
struct Commands {
    waiters: Map<Waiter>,
    /// The limit on writes in progress bounds this table, because each of its commands holds a permit.
    abandoned: Map<Abandoned>,
    is_stopped: bool,
}

impl Commands {
    /// Removes and returns a command's caller. The command's permit moves to `abandoned`.
    fn abandon(&mut self, id: u64) -> Option<ReplyChannel<CommandResult>> {
        let Waiter { answer, permit, deadline_ms } = self.waiters.remove(&id)?;
        self.abandoned
            .extend(permit.map(|_permit| (id, Abandoned { _permit, deadline_ms, term: None, last_index: None })));
        Some(answer)
    }
}

/// Linearizable reads that share one request for a read index. A number, the ticket, identifies that request.
struct ReadGroup {
    answers: Vec<ReplyChannel<ReadResult>>,
    deadline_ms: u64,
}

/// A caller that waits for the reply to a lease request.
struct LeaseWaiter {
    answer: ReplyChannel<LeaseResult>,
    deadline_ms: u64,
}

/// The reads and lease requests of one client thread.
#[derive(Default)]
struct Reads {
    /// The key in `groups` of the group that new reads may still join. The reads of a group share one read-index
    /// request, so a read may join only until that request is sent to the node.
    open: Option<u64>,
    groups: Map<ReadGroup>,
    leases: Map<LeaseWaiter>,
    /// Number of reads in all groups.
    grouped: usize,
    tickets_issued: u64,
}

/// An answer on its way to its caller.
enum Delivery {
    /// The permit is released on the caller's thread, where the next writes probably wait.
    Command(Waiter, CommandResult),
    Read(ReplyChannel<ReadResult>, ReadResult),
    Lease(ReplyChannel<LeaseResult>, LeaseResult),
}

impl Delivery {
    /// Returns the index of the caller's client thread.
    fn thread(&self) -> usize {
        match self {
            Self::Command(Waiter { answer: ReplyChannel { thread, .. }, .. }, _)
            | Self::Read(ReplyChannel { thread, .. }, _)
            | Self::Lease(ReplyChannel { thread, .. }, _) => *thread,
        }
    }
}

/// The results that wait for delivery on one client thread.
#[derive(Default)]
struct Deliveries {
    ready: Mutex<Vec<Delivery>>,
    wake: Notify,
}

/// The tables of all callers that wait at this member.
pub struct Waiting {
    first_id: u64,
    next_id: AtomicU64,
    commands: Mutex<Commands>,
    abandonment: Notify,
    /// One table for each client thread, so that reads on different threads share no lock.
    reads: PerThread<Mutex<Reads>>,
    /// Results that wait for delivery, in one queue per client thread. The queues need no size limit: each result
    /// belongs to a caller from `commands` or `reads`, and those tables limit the number of callers.
    deliveries: PerThread<Deliveries>,
    /// The commands of calls that are sampled for tracing.
    followed: Arc<TracedCommands>,
    command_times: CommandTimes,
}

impl Waiting {
    /// Creates empty tables for callers on `threads` client threads. Command ids count up from `first_id`, which should
    /// be random, so that ids from before a restart do not collide with new ones.
    pub fn new(first_id: u64, threads: usize) -> Self {
        // Clear the top bit, so that ids never wrap around to 0. The id 0 marks a command without a waiting caller.
        let first_id = (first_id & (u64::MAX >> 1)).max(1);
        Self {
            first_id,
            next_id: AtomicU64::new(first_id),
            commands: Mutex::default(),
            abandonment: Notify::new(),
            reads: PerThread::new(threads),
            deliveries: PerThread::new(threads),
            followed: Arc::default(),
            command_times: CommandTimes::default(),
        }
    }

    /// Returns the commands of calls that are sampled for tracing.
    pub fn followed(&self) -> &Arc<TracedCommands> {
        &self.followed
    }

    /// Returns the timestamps of this member's recent commands: when the node picked them up, and when the store
    /// applied them.
    pub fn command_times(&self) -> &CommandTimes {
        &self.command_times
    }

    /// Registers a command. Returns its id and the receiver for its outcome.
    pub fn register_command(
        &self,
        permit: Option<WritePermit>,
        deadline_ms: u64,
    ) -> Result<(u64, oneshot::Receiver<CommandResult>), CallError> {
        let (answer, receiver) = ReplyChannel::new();
        let mut commands = self.commands.lock();
        if commands.is_stopped {
            return Err(CallError::Refused(Refusal::Stopped));
        }
        if commands.waiters.len() >= COMMANDS_MAX {
            return Err(CallError::Refused(Refusal::TooManyRequests));
        }

        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        commands.waiters.insert(id, Waiter { answer, permit, deadline_ms });
        Ok((id, receiver))
    }

    /// Notes that the caller of a command has stopped waiting.
    pub fn abandon_command(&self, id: u64) {
        self.commands.lock().abandon(id);
        self.abandonment.notify_one();
    }

    /// Waits until a command has been abandoned.
    pub async fn abandonment(&self) {
        self.abandonment.notified().await;
    }

    /// Releases the permits of the abandoned commands that are lost. Returns whether any with an unknown outcome are left.
    pub fn release_lost(&self, now_ms: u64, progress: Progress) -> bool {
        let abandoned = &mut self.commands.lock().abandoned;
        abandoned.retain(|_, command| !command.is_lost(now_ms, progress));
        !abandoned.is_empty()
    }

    /// Returns whether this process assigned the command id `id`. Only such a command can have a caller waiting here.
    pub fn is_local(&self, id: u64) -> bool {
        id >= self.first_id && id < self.next_id.load(Ordering::Relaxed)
    }

    /// Returns the number of commands that wait for their outcome.
    pub fn commands(&self) -> usize {
        self.commands.lock().waiters.len()
    }

    /// Queues the outcomes of commands for delivery. The table of commands is locked only once for all of them.
    pub fn complete_commands(&self, answers: impl IntoIterator<Item = (u64, CommandResult)>) {
        let mut ready = Vec::new();
        {
            let mut commands = self.commands.lock();
            for (id, answer) in answers {
                match commands.waiters.remove(&id) {
                    Some(waiter) => ready.push(Delivery::Command(waiter, answer)),
                    None => drop(commands.abandoned.remove(&id)),
                }
            }
        }
        self.queue_deliveries(ready);
    }

    /// Appends each result to the queue of its caller's client thread. If that queue was empty, also wakes the thread's
    /// [`Self::run_delivery`] task.
    fn queue_deliveries(&self, mut ready: Vec<Delivery>) {
        for (thread, deliveries) in self.deliveries.iter().enumerate() {
            let needs_wake = {
                let mut waiting = deliveries.ready.lock();
                let was_empty = waiting.is_empty();
                waiting.extend(ready.extract_if(.., |delivery| delivery.thread() == thread));
                was_empty && !waiting.is_empty()
            };
            if needs_wake {
                deliveries.wake.notify_one();
            }
        }
    }

    /// Delivers results to the callers on this client thread. Runs forever on each client thread.
    pub async fn run_delivery(&self) {
        let mut ready = Vec::new();
        loop {
            self.deliveries.own().wake.notified().await;
            self.deliver(&mut ready);
        }
    }

    fn deliver(&self, ready: &mut Vec<Delivery>) {
        std::mem::swap(&mut *self.deliveries.own().ready.lock(), ready);
        for delivery in ready.drain(..) {
            // A send fails if the caller has stopped waiting, which is harmless.
            match delivery {
                Delivery::Command(waiter, answer) => drop(waiter.answer.sender.send(answer)),
                Delivery::Read(caller, answer) => drop(caller.sender.send(answer)),
                Delivery::Lease(caller, answer) => drop(caller.sender.send(answer)),
            }
        }
        ready.shrink_to(KEPT_CAPACITY_MAX);
    }

    /// Registers a linearizable read in this thread's open group. Returns whether the read has opened the group, and a
    /// receiver that resolves when the read may run.
    pub fn register_read(&self, deadline_ms: u64) -> Result<(bool, oneshot::Receiver<ReadResult>), CallError> {
        let (answer, receiver) = ReplyChannel::new();
        let mut reads = self.reads.own().lock();
        reads.check_capacity()?;
        reads.grouped += 1;

        if let Some(ticket) = reads.open {
            reads.groups.get_mut(&ticket).expect("an open group is in the table").answers.push(answer);
            return Ok((false, receiver));
        }

        let ticket = reads.new_ticket();
        reads.open = Some(ticket);
        reads.groups.insert(ticket, ReadGroup { answers: vec![answer], deadline_ms });
        Ok((true, receiver))
    }

    /// Closes this thread's open group of reads, and returns the ticket with which to ask the node for its read index.
    ///
    /// Sharing the request any longer would allow stale reads. For example, the read index is chosen, then a put
    /// completes, and then a new read begins. That read must see the put, so it needs a newer read index.
    pub fn close_read_group(&self) -> Option<u64> {
        self.reads.own().lock().open.take()
    }

    /// Returns the table of the thread that issued a ticket.
    fn reads_of(&self, ticket: u64) -> &Mutex<Reads> {
        self.reads.of((ticket % TICKET_STEP) as usize)
    }

    /// Queues `answer` for delivery to all reads that wait for the given read-index requests. Each ticket is the id of
    /// one request, which several reads can share.
    pub fn complete_reads(&self, tickets: &[u64], answer: ReadResult) {
        let mut ready = Vec::new();
        for &ticket in tickets {
            self.reads_of(ticket).lock().take_group(ticket, &mut ready);
        }
        self.queue_deliveries(ready.into_iter().map(|caller| Delivery::Read(caller, answer.clone())).collect());
    }

    /// Registers a lease renewal or TTL query. Returns its ticket (a request id) and the receiver for the reply.
    pub fn register_lease(&self, deadline_ms: u64) -> Result<(u64, oneshot::Receiver<LeaseResult>), CallError> {
        let (answer, receiver) = ReplyChannel::new();
        let mut reads = self.reads.own().lock();
        reads.check_capacity()?;
        let ticket = reads.new_ticket();
        reads.leases.insert(ticket, LeaseWaiter { answer, deadline_ms });
        Ok((ticket, receiver))
    }

    /// Queues the replies to lease requests for delivery. Each reply comes with the request id (ticket) that
    /// [`Self::register_lease`] returned.
    pub fn complete_leases(&self, answers: impl IntoIterator<Item = (u64, LeaseResult)>) {
        let deliver = |(ticket, answer)| {
            let waiter = self.reads_of(ticket).lock().leases.remove(&ticket)?;
            Some(Delivery::Lease(waiter.answer, answer))
        };
        self.queue_deliveries(answers.into_iter().filter_map(deliver).collect());
    }

    /// Removes all callers whose deadline has passed, and fails them with a timeout. Returns the earliest deadline of
    /// the remaining callers, or [`u64::MAX`] if there are none.
    pub fn expire(&self, now_ms: u64) -> u64 {
        let mut next_ms = u64::MAX;
        let mut is_late = |deadline_ms: u64| {
            let is_late = deadline_ms <= now_ms;
            if !is_late {
                next_ms = next_ms.min(deadline_ms);
            }
            is_late
        };

        // Expire commands. Their callers are woken after the lock is released.
        let mut late = Vec::new();
        {
            let mut commands = self.commands.lock();
            let overdue = commands.waiters.iter().filter(|(_, waiter)| is_late(waiter.deadline_ms));
            let ids: Vec<u64> = overdue.map(|(&id, _)| id).collect();
            late.extend(ids.into_iter().filter_map(|id| commands.abandon(id)));
        }
        for caller in late {
            let _ = caller.sender.send(Err(CallError::TimedOut));
        }

        // Expire reads and lease requests.
        let mut late = Vec::new();
        for reads in self.reads.iter() {
            let mut reads = reads.lock();
            let tickets: Vec<u64> = reads
                .groups
                .iter()
                .filter(|(_, group)| is_late(group.deadline_ms))
                .map(|(ticket, _)| *ticket)
                .collect();
            for ticket in tickets {
                reads.take_group(ticket, &mut late);
            }
            // Removing a lease waiter closes its channel, which `MemberHandle::request_lease` reports as a timeout.
            reads.leases.retain(|_, waiter| !is_late(waiter.deadline_ms));
        }
        for caller in late {
            let _ = caller.sender.send(Err(CallError::TimedOut));
        }

        next_ms
    }

    /// Fails all waiting callers, and refuses all later commands.
    pub fn stop(&self) {
        let waiters = {
            let stopped = Commands { is_stopped: true, ..Commands::default() };
            std::mem::replace(&mut *self.commands.lock(), stopped).waiters
        };
        for waiter in waiters.into_values() {
            // The command may already be in the log, so its outcome is unknown. Report a timeout, not a refusal.
            let _ = waiter.answer.sender.send(Err(CallError::TimedOut));
        }

        for reads in self.reads.iter() {
            let tickets: Vec<u64> = reads.lock().groups.keys().copied().collect();
            self.complete_reads(&tickets, Err(CallError::Refused(Refusal::Stopped)));
            reads.lock().leases.clear();
        }
    }
}

impl Reads {
    /// Returns the number of waiting reads and lease requests. [`READS_MAX`] limits this sum.
    fn waiting(&self) -> usize {
        self.grouped + self.leases.len()
    }

    fn check_capacity(&self) -> Result<(), CallError> {
        if self.waiting() < READS_MAX { Ok(()) } else { Err(CallError::Refused(Refusal::TooManyRequests)) }
    }

    fn new_ticket(&mut self) -> u64 {
        self.tickets_issued += 1;
        self.tickets_issued * TICKET_STEP + current_thread_number() as u64
    }

    /// Removes the reads that share the read-index request with the id `ticket`, and appends their callers to `into`.
    fn take_group(&mut self, ticket: u64, into: &mut Vec<ReplyChannel<ReadResult>>) {
        if self.open == Some(ticket) {
            self.open = None;
        }
        if let Some(group) = self.groups.remove(&ticket) {
            self.grouped -= group.answers.len();
            into.extend(group.answers);
        }
    }
}

#[cfg(test)]
mod tests;
