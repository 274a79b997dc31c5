//! Callers that wait: for a command's outcome, for a read's turn, for the time of a lease.
//!
//! Owns the ids of local commands. The invariant: every entry leaves the table by its answer, a refusal, its deadline or
//! the end of the process, and each table has a bound, beyond which callers are refused at once.
//!
//! Answers are handed over by [`Waiting::run_delivery`] on each caller's own thread, many at a time. A caller that another
//! thread woke would cost that thread a system call, and would run, and its connection write, before the next one is
//! looked at: one write for each answer instead of one for all answers of a connection.

use crate::board::CallError;
use crate::spans::FollowedCommands;
use crate::timeline::Timeline;
use parking_lot::Mutex;
use quorate_net::client_threads::{PerThread, own_number};
use quorate_net::shares::{Need, Shares};
use quorate_node::api::Refusal;
use quorate_store::outcome::Reply;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, oneshot};

/// Commands that wait at one member at the most.
pub const COMMANDS_MAX: usize = 65_536;
/// Bytes of commands that wait at one member at the most.
pub const COMMAND_BYTES_MAX: usize = 512 << 20;
/// Reads, and questions about leases, that wait at one member at the most. Each belongs to a call, whose bound is reached first
/// and has a share for each connection.
pub const READS_MAX: usize = 524_288;

/// Room that the list of deliveries keeps, elements.
const KEPT_CAPACITY_MAX: usize = 4096;

/// Ids count up: spreading them is all that a hash has to do.
#[derive(Default)]
pub struct CountingHasher(u64);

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
type CommandAnswer = Result<Reply, CallError>;
type ReadAnswer = Result<(), CallError>;
type LeaseAnswer = Result<Option<u64>, CallError>;

/// Where an answer goes.
struct Awaiting<A> {
    sender: oneshot::Sender<A>,
    /// The caller's, of the clients' threads.
    thread: usize,
}

impl<A> Awaiting<A> {
    /// For a caller on this thread.
    fn new() -> (Self, oneshot::Receiver<A>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender, thread: own_number() }, receiver)
    }
}

struct Waiter {
    answer: Awaiting<CommandAnswer>,
    /// The number of the caller's connection.
    connection: u32,
    bytes: usize,
    deadline_ms: u64,
}

#[derive(Default)]
struct Commands {
    waiters: Map<Waiter>,
    room: CommandRoom,
    is_stopped: bool,
}

impl Commands {
    fn remove(&mut self, id: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&id)?;
        self.room.give_back(&waiter);
        Some(waiter)
    }
}

/// How many commands there are, and how large they are together.
struct CommandRoom {
    counts: Shares,
    bytes: Shares,
}

impl Default for CommandRoom {
    fn default() -> Self {
        Self { counts: Shares::new(COMMANDS_MAX), bytes: Shares::new(COMMAND_BYTES_MAX) }
    }
}

impl CommandRoom {
    /// Takes room for a command, if its connection may.
    fn take(&mut self, connection: u32, need: Need, bytes: usize) -> bool {
        if !self.counts.take(connection, 1, need) {
            return false;
        }
        let has_room = self.bytes.take(connection, bytes, need);
        if !has_room {
            self.counts.give_back(connection, 1);
        }
        has_room
    }

    fn give_back(&mut self, waiter: &Waiter) {
        self.counts.give_back(waiter.connection, 1);
        self.bytes.give_back(waiter.connection, waiter.bytes);
    }
}

struct ReadGroup {
    answers: Vec<Awaiting<ReadAnswer>>,
    deadline_ms: u64,
}

#[derive(Default)]
struct Reads {
    /// The group that the node has not taken yet: reads that arrive may still join it.
    open: Option<u64>,
    groups: Map<ReadGroup>,
    leases: Map<(Awaiting<LeaseAnswer>, u64)>,
    /// Reads in all groups.
    grouped: usize,
    last_ticket: u64,
}

/// An answer on its way to its caller.
enum Delivery {
    Command(Awaiting<CommandAnswer>, CommandAnswer),
    Read(Awaiting<ReadAnswer>, ReadAnswer),
    Lease(Awaiting<LeaseAnswer>, LeaseAnswer),
}

impl Delivery {
    /// Where it goes.
    fn thread(&self) -> usize {
        match self {
            Self::Command(Awaiting { thread, .. }, _)
            | Self::Read(Awaiting { thread, .. }, _)
            | Self::Lease(Awaiting { thread, .. }, _) => *thread,
        }
    }
}

/// For the callers of one thread.
#[derive(Default)]
struct Deliveries {
    ready: Mutex<Vec<Delivery>>,
    wake: Notify,
}

/// The tables.
pub struct Waiting {
    first_id: u64,
    next_id: AtomicU64,
    commands: Mutex<Commands>,
    reads: Mutex<Reads>,
    /// What has left the tables; no more than was in them.
    deliveries: PerThread<Deliveries>,
    /// Those of sampled calls.
    followed: Arc<FollowedCommands>,
    timeline: Timeline,
}

impl Waiting {
    /// For callers on so many threads. Ids count up from `first_id`, which should be random, so that two lives of a member do
    /// not meet.
    pub fn new(first_id: u64, threads: usize) -> Self {
        // Room to count: ids never reach 0, which means that nobody waits.
        let first_id = (first_id & (u64::MAX >> 1)).max(1);
        Self {
            first_id,
            next_id: AtomicU64::new(first_id),
            commands: Mutex::default(),
            reads: Mutex::default(),
            deliveries: PerThread::new(threads),
            followed: Arc::default(),
            timeline: Timeline::default(),
        }
    }

    /// Commands of which the stages are told.
    pub fn followed(&self) -> &Arc<FollowedCommands> {
        &self.followed
    }

    /// When this member's commands were where.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Enters a command of `bytes` that came by a connection: its id, and where its outcome will come.
    pub fn enter_command(
        &self,
        connection: u32,
        need: Need,
        bytes: usize,
        deadline_ms: u64,
    ) -> Result<(u64, oneshot::Receiver<CommandAnswer>), CallError> {
        let (answer, receiver) = Awaiting::new();
        let mut commands = self.commands.lock();
        if commands.is_stopped {
            return Err(CallError::Refused(Refusal::Stopped));
        }
        if !commands.room.take(connection, need, bytes) {
            return Err(CallError::Refused(Refusal::TooManyRequests));
        }
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        commands.waiters.insert(id, Waiter { answer, connection, bytes, deadline_ms });
        Ok((id, receiver))
    }

    /// Nobody waits for this command any more.
    pub fn forget_command(&self, id: u64) {
        self.commands.lock().remove(id);
    }

    /// Whether a command of this id may wait here (it came from this life of this member).
    pub fn is_local(&self, id: u64) -> bool {
        id >= self.first_id && id < self.next_id.load(Ordering::Relaxed)
    }

    /// Commands that wait for their outcome.
    pub fn commands(&self) -> usize {
        self.commands.lock().waiters.len()
    }

    /// Answers commands, with one lock for all of them.
    pub fn answer_commands(&self, answers: impl IntoIterator<Item = (u64, CommandAnswer)>) {
        let mut ready = Vec::new();
        {
            let mut commands = self.commands.lock();
            for (id, answer) in answers {
                if let Some(waiter) = commands.remove(id) {
                    ready.push(Delivery::Command(waiter.answer, answer));
                }
            }
        }
        self.hand_over(ready);
    }

    fn hand_over(&self, mut ready: Vec<Delivery>) {
        for (thread, deliveries) in self.deliveries.iter().enumerate() {
            let was_empty = {
                let mut waiting = deliveries.ready.lock();
                let was_empty = waiting.is_empty();
                waiting.extend(ready.extract_if(.., |delivery| delivery.thread() == thread));
                was_empty && !waiting.is_empty()
            };
            if was_empty {
                deliveries.wake.notify_one();
            }
        }
    }

    /// Runs for ever on each of the callers' threads: tells its callers what was answered.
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
            // The caller may have gone.
            match delivery {
                Delivery::Command(caller, answer) => drop(caller.sender.send(answer)),
                Delivery::Read(caller, answer) => drop(caller.sender.send(answer)),
                Delivery::Lease(caller, answer) => drop(caller.sender.send(answer)),
            }
        }
        ready.shrink_to(KEPT_CAPACITY_MAX);
    }

    /// Enters a read: where its turn will be told, and the ticket to ask the node for, unless an earlier caller of the
    /// same group does so.
    pub fn enter_read(&self, deadline_ms: u64) -> Result<(Option<u64>, oneshot::Receiver<ReadAnswer>), CallError> {
        let (answer, receiver) = Awaiting::new();
        let mut reads = self.reads.lock();
        reads.ensure_room()?;
        reads.grouped += 1;
        if let Some(ticket) = reads.open {
            reads.groups.get_mut(&ticket).expect("an open group is in the table").answers.push(answer);
            return Ok((None, receiver));
        }
        let ticket = reads.new_ticket();
        reads.open = Some(ticket);
        reads.groups.insert(ticket, ReadGroup { answers: vec![answer], deadline_ms });
        Ok((Some(ticket), receiver))
    }

    /// The node takes this ticket: a read that arrives from here on must not share it.
    pub fn close_read_group(&self, ticket: u64) {
        let mut reads = self.reads.lock();
        if reads.open == Some(ticket) {
            reads.open = None;
        }
    }

    /// Answers the reads of these tickets.
    pub fn answer_reads(&self, tickets: &[u64], answer: ReadAnswer) {
        let mut ready = Vec::new();
        {
            let mut reads = self.reads.lock();
            for ticket in tickets {
                reads.take_group(*ticket, &mut ready);
            }
        }
        self.hand_over(ready.into_iter().map(|caller| Delivery::Read(caller, answer.clone())).collect());
    }

    /// Enters a renewal or a question about a lease: its ticket, and where the answer will come.
    pub fn enter_lease(&self, deadline_ms: u64) -> Result<(u64, oneshot::Receiver<LeaseAnswer>), CallError> {
        let (answer, receiver) = Awaiting::new();
        let mut reads = self.reads.lock();
        reads.ensure_room()?;
        let ticket = reads.new_ticket();
        reads.leases.insert(ticket, (answer, deadline_ms));
        Ok((ticket, receiver))
    }

    /// Answers requests about leases by their tickets.
    pub fn answer_leases(&self, answers: impl IntoIterator<Item = (u64, LeaseAnswer)>) {
        let mut reads = self.reads.lock();
        let deliver = |(ticket, answer)| Some(Delivery::Lease(reads.leases.remove(&ticket)?.0, answer));
        let ready = answers.into_iter().filter_map(deliver).collect();
        drop(reads);
        self.hand_over(ready);
    }

    /// Takes out whoever waited beyond its deadline; each is told that time is up. Answers the next deadline of those who
    /// still wait; [`u64::MAX`]: nobody does.
    pub fn expire(&self, now_ms: u64) -> u64 {
        let mut next_ms = u64::MAX;
        let mut is_late = |deadline_ms: u64| {
            let is_late = deadline_ms <= now_ms;
            if !is_late {
                next_ms = next_ms.min(deadline_ms);
            }
            is_late
        };
        let mut late = Vec::new();
        {
            let mut commands = self.commands.lock();
            let Commands { waiters, room, .. } = &mut *commands;
            late.extend(waiters.extract_if(|_, waiter| is_late(waiter.deadline_ms)).map(|(_, waiter)| {
                room.give_back(&waiter);
                waiter.answer
            }));
        }
        for caller in late {
            let _ = caller.sender.send(Err(CallError::TimedOut));
        }
        let mut late = Vec::new();
        {
            let mut reads = self.reads.lock();
            let tickets: Vec<u64> = reads
                .groups
                .iter()
                .filter(|(_, group)| is_late(group.deadline_ms))
                .map(|(ticket, _)| *ticket)
                .collect();
            for ticket in tickets {
                reads.take_group(ticket, &mut late);
            }
            // A dropped sender tells its caller that time is up.
            reads.leases.retain(|_, (_, deadline_ms)| !is_late(*deadline_ms));
        }
        for caller in late {
            let _ = caller.sender.send(Err(CallError::TimedOut));
        }
        next_ms
    }

    /// Refuses everybody who waits and everybody who comes.
    pub fn stop(&self) {
        let waiters = {
            let stopped = Commands { is_stopped: true, ..Commands::default() };
            std::mem::replace(&mut *self.commands.lock(), stopped).waiters
        };
        for waiter in waiters.into_values() {
            // Its command may be in the log already: nobody can say what becomes of it.
            let _ = waiter.answer.sender.send(Err(CallError::TimedOut));
        }
        let tickets: Vec<u64> = self.reads.lock().groups.keys().copied().collect();
        self.answer_reads(&tickets, Err(CallError::Refused(Refusal::Stopped)));
        self.reads.lock().leases.clear();
    }
}

impl Reads {
    /// Reads and questions about leases together: they share one bound.
    fn waiting(&self) -> usize {
        self.grouped + self.leases.len()
    }

    fn ensure_room(&self) -> Result<(), CallError> {
        if self.waiting() < READS_MAX { Ok(()) } else { Err(CallError::Refused(Refusal::TooManyRequests)) }
    }

    fn new_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    fn take_group(&mut self, ticket: u64, into: &mut Vec<Awaiting<ReadAnswer>>) {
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
