//! Simulates clients. Each has one request in flight at a time, to any member, and gives up after a timeout.

use super::administrator::ADMINISTRATOR;
use super::locks::LOCK_CLIENTS;
use super::operator::OPERATOR;
use super::{Event, Phase, World};
use crate::check::lock::CLEANER;
use crate::history::{Call, Observed, Outcome, Request};
use crate::hostile;
use crate::random::Random;
use crate::workload;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::Error;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_testing::MemoryDisk;

/// How often a client asks another member than before, thousandths.
const ROAMING_PERMILLE: u64 = 200;
/// Calls of one run at the most.
pub(super) const CALLS_MAX: usize = 20_000;

/// One client.
pub(super) struct Client {
    random: Random,
    member: usize,
    /// The newest revision that it was told of.
    revision: i64,
}

impl Client {
    pub(super) fn new(random: Random) -> Self {
        Self { random, member: 0, revision: 1 }
    }
}

impl World {
    /// The newest revision that any client was told of.
    pub(super) fn known_revision(&self) -> i64 {
        self.clients.iter().map(|client| client.revision).max().unwrap_or(1)
    }

    pub(super) fn client_turn(&mut self, number: usize) {
        if self.phase != Phase::Chaos || self.calls.len() >= CALLS_MAX {
            return;
        }
        let members = self.machines.len() as u64;
        let client = &mut self.clients[number];
        if client.random.permille(ROAMING_PERMILLE) {
            client.member = client.random.below(members) as usize;
        }
        let member = client.member;
        let mut request = workload::request(&mut client.random, &self.scenario, client.revision);
        if let Request::Command(operation) = &mut request {
            let disks: Vec<&MemoryDisk> = self.machines.iter().map(|machine| &machine.disk).collect();
            hostile::fill(operation, &disks, &mut self.hostile_random);
        }
        self.invoke(number, member, request);
    }

    /// Sends a client's request to a member, and returns the number of the call.
    pub(super) fn invoke(&mut self, client: usize, member: usize, request: Request) -> usize {
        let call = self.calls.len();
        self.trace.record(self.now_us, "call", &[call as u64, client as u64, member as u64 + 1]);
        self.trace.print(self.now_us, || format!("call {call}: {request:?}"));
        self.calls.push(Call {
            client,
            member: member as u64 + 1,
            request,
            caller: None,
            invoked_us: self.now_us,
            completed_us: 0,
            command_id: None,
            outcome: Outcome::Unknown,
        });
        self.open_calls.insert(call);
        if let Some(delay_us) = self.net.client_delay_us() {
            self.schedule_after(delay_us, Event::RequestArrives { call, member });
        }
        self.schedule_after(self.scenario.timeout_us, Event::CallTimeout { call });
        call
    }

    pub(super) fn request_arrives(&mut self, call: usize, member: usize) {
        self.trace.record(self.now_us, "request", &[call as u64, member as u64 + 1]);
        if self.machines[member].process.is_none() {
            // Nobody listens: the connection is refused.
            self.reply(call, Outcome::Refused);
            return;
        }
        if self.machines[member].process.as_ref().is_some_and(|process| process.apply_loop.is_quarantined()) {
            self.reply(call, Outcome::Refused);
            return;
        }
        if self.options.admin {
            self.calls[call].caller = self.login(self.calls[call].client, member);
        }
        // Below level 3, a member of the previous release still renews through the log.
        let renews_in_memory = self.process(member).reader.cluster().feature_level() >= FeatureLevel::V0_3;
        match self.calls[call].request.clone() {
            Request::Command(Operation::LeaseRenew(renew)) if renews_in_memory => {
                self.request_lease(member, call, renew.id, true)
            }
            Request::LeaseAtLeader { .. } => unreachable!("only members make these"),
            Request::Command(_) => self.admit(call, member),
            Request::Range(request) if request.serializable => self.serve_range(member, call, &request),
            Request::Range(request) => self.request_read_index(member, call, request),
            Request::LeaseRemaining(id) => self.request_lease(member, call, id, false),
        }
    }

    /// Continues with a command that has passed admission.
    pub(super) fn admitted(&mut self, call: usize, member: usize) {
        let Request::Command(operation) = self.calls[call].request.clone() else {
            unreachable!("only commands come here")
        };
        let compaction = matches!(operation, Operation::Compact(_));
        let id = self.propose(member, call, operation);
        self.calls[call].command_id = Some(id);
        if compaction {
            self.compacted(member);
        }
    }

    /// Sends a member's reply to the client.
    pub(super) fn reply(&mut self, call: usize, outcome: Outcome) {
        if let Some(delay_us) = self.net.client_delay_us() {
            self.schedule_after(delay_us, Event::ReplyArrives { call, outcome });
        }
    }

    pub(super) fn reply_arrives(&mut self, number: usize, outcome: Outcome) {
        if !self.open_calls.remove(&number) {
            return;
        }
        self.trace.print(self.now_us, || format!("call {number} ends: {outcome:?}"));
        let (kind, revision) = match &outcome {
            Outcome::Answered(Observed::Command { revision, .. } | Observed::Range { revision, .. }) => (1, *revision),
            Outcome::Answered(Observed::Remaining(_)) => (2, 0),
            Outcome::Rejected(_) => (3, 0),
            Outcome::Refused => (4, 0),
            Outcome::Unknown => (5, 0),
        };
        self.trace.record(self.now_us, "answer", &[number as u64, kind, revision as u64]);
        let call = &mut self.calls[number];
        call.completed_us = self.now_us;
        call.outcome = outcome;
        let (client, member) = (call.client, call.member);
        if matches!(call.outcome, Outcome::Rejected(Error::Auth(_))) {
            self.logout(client);
        }
        match self.clients.get_mut(client) {
            None if client >= LOCK_CLIENTS => {}
            Some(client) => client.revision = client.revision.max(revision),
            None if kind == 1 => self.live_check.served(member, self.now_us),
            None => {}
        }
        self.next_turn(client, member);
    }

    pub(super) fn call_timeout(&mut self, number: usize) {
        if self.open_calls.remove(&number) {
            self.trace.record(self.now_us, "timeout", &[number as u64]);
            let (client, member) = (self.calls[number].client, self.calls[number].member);
            if number.is_multiple_of(2) {
                self.abandon_call(member as usize - 1, number);
            }
            self.next_turn(client, member);
        }
    }

    fn next_turn(&mut self, client: usize, member: u64) {
        if client == OPERATOR || client == CLEANER {
            return;
        }
        if client == ADMINISTRATOR {
            return self.schedule_administrator();
        }
        if client >= LOCK_CLIENTS {
            return self.handle_lock_reply(client - LOCK_CLIENTS);
        }
        if client >= self.clients.len() {
            // A probe goes on until its member serves.
            if !self.live_check.is_served(member) {
                self.schedule_after(10_000, Event::Probe { member: member as usize - 1 });
            }
            return;
        }
        let delay_us = self.clients[client].random.duration_us(self.scenario.think_us);
        self.schedule_after(delay_us, Event::ClientTurn { client });
    }

    /// Sends a write through a member, to check that it serves after the faults.
    pub(super) fn probe(&mut self, member: usize) {
        let put = quorate_proto::etcdserverpb::PutRequest { key: "probe".into(), ..Default::default() };
        self.invoke(self.clients.len() + member, member, Request::Command(Operation::Put(put)));
    }
}
