//! Clients that compete for one lock as callers of the lock service do: each puts a key on its own lease into the lock's queue.
//!
//! A client that has to wait asks again with the same lease, often at another member. Its earlier call is cleaned up as a member
//! does it, at any later time. That must never remove a key that has the turn.
//!
//! Each client has its own random generator, so it does not affect seeds that run without it. Invariant: a client
//! relies on the lock only while its lease is certain to live despite clock drift, and until it asks to unlock. Some
//! clients pause while they hold the lock, and write with their fencing token afterwards.

use super::clients::CALLS_MAX;
use super::{Event, Phase, World};
use crate::check::lease;
use crate::check::lock::{CLEANER, GuardedWrite, Tenure};
use crate::history::{Observed, Outcome, Request};
use crate::model::Body;
use crate::plant::Plant;
use crate::random::Random;
use crate::scenario::Scenario;
use bytes::Bytes;
use quorate_consensus::EXPIRY_MARGIN_MS;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, TxnRequest};
use quorate_proto::quoratepb::{LeaseRenew, command::Operation};
use quorate_store::error::Error;
use quorate_store::kv::lock_queue::{Queue, QueueEntry, created_at, found, put, range};

/// The client number of the first lock client. Only the administrator, the operator and the clean-ups come after the lock clients.
pub(super) const LOCK_CLIENTS: usize = 1_000;
/// The lock's name. Like the next one, it sorts before all that other clients delete.
pub(super) const LOCK: &[u8] = b"a-lock";
/// What only the holder writes.
const GUARDED: &[u8] = b"a-guarded";
/// Their leases begin here: other clients know none of them.
const LEASES_FROM: i64 = 1_000;
/// A usual pause between two calls, us.
const PAUSE_US: u64 = 10_000;
/// A paused holder sleeps for up to this long after its lease may have expired, us.
const SLEEP_MORE_US: u64 = 300_000;
/// A call is cleaned up at most so long after its end, us.
const CLEAN_UP_US: u64 = 100_000;
/// One in so many calls that have to wait is cleaned up.
const CLEAN_UP_ODDS: u64 = 8;
/// Writes of one holder, at the most.
const WRITES_MAX: u64 = 4;

/// How a holder leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReleaseMode {
    /// It deletes the key.
    Delete,
    /// It revokes the lease.
    Revoke,
    /// The holder pauses until its lease has expired, without noticing.
    Sleep,
}

/// What a client asked last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Grant,
    Renew,
    Lock,
    Write,
    Unlock,
}

/// The state of a client that holds the lock.
#[derive(Clone, Copy, Debug)]
struct Held {
    token: i64,
    /// Its place among the tenures.
    tenure: usize,
    /// Writes still to be made.
    writes: u64,
    release_mode: ReleaseMode,
}

struct LockClient {
    random: Random,
    member: usize,
    /// Its clock runs so much faster, millionths; may be negative.
    drift_ppm: i64,
    lease: i64,
    /// When the client sent its last successful grant or renewal, us.
    renewed_us: u64,
    /// Until when it relies on its lease, us; 0: it has none.
    until_us: u64,
    held: Option<Held>,
    step: Step,
    call: usize,
}

/// The clients of the lock, and what they saw.
pub(super) struct Locks {
    clients: Vec<LockClient>,
    leases: i64,
    /// Who relied on the lock, in the order in which they got it.
    pub(super) tenures: Vec<Tenure>,
    pub(super) writes: Vec<GuardedWrite>,
}

impl LockClient {
    fn key(&self) -> Bytes {
        Queue::new(LOCK).key(self.lease)
    }

    fn operation(&self, step: Step, ttl_s: i64) -> Operation {
        let id = self.lease;
        let held = || self.held.expect("only a holder writes and gives back");
        match step {
            Step::Grant => Operation::LeaseGrant(LeaseGrantRequest { ttl: ttl_s, id }),
            Step::Renew => Operation::LeaseRenew(LeaseRenew { id }),
            Step::Lock => {
                let mut taking = QueueEntry::create(&self.key(), Bytes::new(), id);
                for operations in [&mut taking.success, &mut taking.failure] {
                    operations.push(range(Queue::new(LOCK).oldest()));
                }
                Operation::Txn(taking)
            }
            Step::Write => Operation::Txn(TxnRequest {
                compare: vec![created_at(&self.key(), held().token)],
                success: vec![put(&Bytes::from_static(GUARDED), held().token.to_string().into(), 0)],
                failure: Vec::new(),
            }),
            Step::Unlock if held().release_mode == ReleaseMode::Revoke => {
                Operation::LeaseRevoke(LeaseRevokeRequest { id })
            }
            Step::Unlock => Operation::Txn(QueueEntry { key: self.key(), revision: held().token }.leave()),
        }
    }

    /// What it does next, with a lease that it relies on.
    fn next_step(&self, ttl_s: i64, now_us: u64) -> Step {
        match self.held {
            // Until the unlock is answered, the client neither renews nor locks again, because the request may still be in
            // flight.
            Some(Held { writes: 0, .. }) => Step::Unlock,
            _ if now_us >= self.renewed_us + ttl_s as u64 * 1_000_000 / 3 => Step::Renew,
            Some(_) => Step::Write,
            None => Step::Lock,
        }
    }

    /// How long it relies on a lease after it asked for it, us of the run's time.
    fn reliance_us(&self, ttl_s: i64, drift_ppm: u64) -> u64 {
        let shortest_us = lease::shortest_us(ttl_s, drift_ppm);
        let own_clock_us = shortest_us - shortest_us * drift_ppm / 1_000_000;
        own_clock_us * 1_000_000 / (1_000_000 + self.drift_ppm) as u64
    }
}

impl Locks {
    /// The clients of a seed.
    pub(super) fn new(scenario: &Scenario) -> Self {
        let mut random = Random::new(scenario.seed ^ 0x6c6f_636b_0000_0000);
        let mut client = || LockClient {
            drift_ppm: random.below(2 * scenario.drift_ppm + 1) as i64 - scenario.drift_ppm as i64,
            random: random.fork(),
            member: 0,
            lease: 0,
            renewed_us: 0,
            until_us: 0,
            held: None,
            step: Step::Grant,
            call: 0,
        };
        let clients = (0..scenario.lock_clients).map(|_| client()).collect();
        Self { clients, leases: 0, tenures: Vec::new(), writes: Vec::new() }
    }
}

impl World {
    /// A client of the lock asks for what it needs next.
    pub(super) fn lock_turn(&mut self, number: usize) {
        if self.phase != Phase::Chaos || self.calls.len() >= CALLS_MAX {
            return;
        }
        let (now_us, ttl_s) = (self.now_us, self.scenario.lease_ttl_s_min());
        let Locks { clients, leases, tenures, writes } = &mut self.locks;
        let client = &mut clients[number];
        client.step = match client.held {
            _ if now_us < client.until_us => client.next_step(ttl_s, now_us),
            // The client checked its clock before it paused or lost its replies, so it still writes with its token.
            Some(_) => Step::Write,
            None => {
                *leases += 1;
                client.lease = LEASES_FROM + *leases;
                Step::Grant
            }
        };
        let operation = client.operation(client.step, ttl_s);
        client.call = self.calls.len();
        match (client.step, &mut client.held) {
            (Step::Write, Some(held)) => {
                writes.push(GuardedWrite { token: held.token, call: client.call });
                held.writes = held.writes.saturating_sub(1);
            }
            (Step::Unlock, Some(held)) => {
                let tenure = &mut tenures[held.tenure];
                tenure.until_us = tenure.until_us.min(now_us);
            }
            _ => {}
        }
        client.held.take_if(|_| now_us >= client.until_us);
        let member = client.member;
        self.invoke(LOCK_CLIENTS + number, member, Request::Command(operation));
    }

    /// Continues after a lock client's call has ended.
    pub(super) fn handle_lock_reply(&mut self, number: usize) {
        let (now_us, ttl_s) = (self.now_us, self.scenario.lease_ttl_s_min());
        let Locks { clients, tenures, .. } = &mut self.locks;
        let client = &mut clients[number];
        let call = &self.calls[client.call];
        let mut clean_up = None;
        match (client.step, &call.outcome) {
            (Step::Unlock, Outcome::Answered(_)) => {
                if client.held.take().is_some_and(|held| held.release_mode == ReleaseMode::Revoke) {
                    client.until_us = 0;
                }
            }
            (_, Outcome::Rejected(Error::LeaseNotFound) | Outcome::Answered(Observed::Remaining(None))) => {
                client.until_us = 0;
                if let Some(held) = client.held {
                    tenures[held.tenure].until_us = tenures[held.tenure].until_us.min(now_us);
                }
            }
            // An answer that comes when the lease could be over is too late to rely on it again.
            (step, Outcome::Answered(_))
                if step == Step::Grant || (step == Step::Renew && now_us < client.until_us) =>
            {
                client.renewed_us = call.invoked_us;
                client.until_us = call.invoked_us + client.reliance_us(ttl_s, self.scenario.drift_ppm);
                if let Some(held) = client.held {
                    tenures[held.tenure].until_us = client.until_us;
                }
            }
            (Step::Lock, Outcome::Answered(Observed::Command { revision, body: Body::Txn(response) })) => {
                let token = found(response, 0).first().map_or(*revision, |own| own.create_revision);
                if found(response, 1).first().is_some_and(|oldest| oldest.create_revision != token) {
                    if client.random.below(CLEAN_UP_ODDS) == 0 {
                        let place = QueueEntry { key: client.key(), revision: token };
                        let event = Event::LockCleanUp { member: client.member, place };
                        clean_up = Some((client.random.below(CLEAN_UP_US), event));
                        client.member = client.random.below(self.machines.len() as u64) as usize;
                    }
                } else if now_us < client.until_us {
                    let release_mode = [
                        ReleaseMode::Delete,
                        ReleaseMode::Delete,
                        ReleaseMode::Delete,
                        ReleaseMode::Revoke,
                        ReleaseMode::Sleep,
                    ];
                    client.held = Some(Held {
                        token,
                        tenure: tenures.len(),
                        writes: client.random.range(1..WRITES_MAX + 1),
                        release_mode: *client.random.pick(&release_mode),
                    });
                    let is_another = tenures.last().is_some_and(|last| last.client != call.client);
                    self.counts.handovers += u64::from(is_another);
                    let until_us = client.until_us;
                    tenures.push(Tenure { client: call.client, token, from_us: now_us, until_us });
                }
            }
            (Step::Write, Outcome::Answered(Observed::Command { body: Body::Txn(response), .. }))
                if !response.succeeded =>
            {
                self.counts.late_writes += 1;
                if let Some(held) = client.held.take() {
                    tenures[held.tenure].until_us = tenures[held.tenure].until_us.min(now_us);
                }
            }
            (_, Outcome::Answered(_)) => {}
            // Perhaps another member knows more.
            _ => client.member = client.random.below(self.machines.len() as u64) as usize,
        }
        let mut delay_us = client.random.duration_us(PAUSE_US);
        if client.held.is_some_and(|held| held.writes == 0 && held.release_mode == ReleaseMode::Sleep) {
            let expiry_us = client.until_us + EXPIRY_MARGIN_MS * 1_000;
            delay_us = expiry_us.saturating_sub(now_us) + client.random.below(SLEEP_MORE_US);
        }
        self.schedule_after(delay_us, Event::LockTurn { client: number });
        if let Some((delay_us, event)) = clean_up {
            self.schedule_after(delay_us, event);
        }
    }

    /// A member cleans up after a call that has ended while it waited.
    pub(super) fn clean_up_lock_call(&mut self, member: usize, place: &QueueEntry) {
        if self.phase != Phase::Chaos || self.calls.len() >= CALLS_MAX {
            return;
        }

        let is_planted = self.options.plant == Some(Plant::CleanUpHolder);
        self.planted += u64::from(is_planted);
        let request = if is_planted { place.leave() } else { place.abandon(&Queue::new(LOCK)) };
        self.invoke(CLEANER, member, Request::Command(Operation::Txn(request)));
    }
}
