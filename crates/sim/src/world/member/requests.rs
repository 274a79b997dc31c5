//! Passes clients' requests to a member, and turns its results into replies.

use super::super::World;
use super::StopReason;
use crate::history::{Observed, Outcome, Request};
use crate::model::Body;
use crate::plant::Plant;
use quorate_consensus::api::Input;
use quorate_proto::etcdserverpb::compare::TargetUnion::CreateRevision;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeResponse, PutResponse, RangeRequest};
use quorate_proto::quoratepb::{Command, LeaseReply, LeaseRequest, RaftMessage, command::Operation};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::meta::lease::Leases;
use quorate_store::storage::persist::Received;

impl World {
    /// Hands a client's command to the node; returns the command's id.
    pub(in crate::world) fn propose(&mut self, member: usize, call: usize, mut operation: Operation) -> u64 {
        if self.options.plant == Some(Plant::ForgetTokens)
            && let Operation::Txn(request) = &mut operation
        {
            let asks = |comparison: &Compare| !matches!(comparison.target_union, Some(CreateRevision(1..)));
            request.compare.retain(asks);
            self.planted += 1;
        }
        let generation = self.machines[member].generation;
        let process = self.process(member);
        let id = (member as u64 + 1) << 48 | generation << 24 | process.next_command;
        process.next_command += 1;
        process.waiters.insert(id, call);
        let caller = self.calls[call].caller.clone();
        // The store does not read an author, so any bytes will do. Their lengths differ, and some commands have none.
        let author = id.to_le_bytes()[..call % 4 * 2].to_vec().into();
        let command = Command { id, operation: Some(operation), caller, author, ..Command::default() };
        if self.options.plant == Some(Plant::ProposeTwice) && self.random.below(50) == 0 {
            self.planted += 1;
            self.send_to_node(member, Input::Propose(vec![command.clone()]));
        }
        if self.options.plant == Some(Plant::FalseRefusal) && self.random.below(50) == 0 {
            self.planted += 1;
            self.process(member).waiters.remove(&id);
            self.reply(call, Outcome::Refused);
        }
        self.send_to_node(member, Input::Propose(vec![command]));
        id
    }

    /// Abandons the waiting command of a client that has disconnected.
    pub(in crate::world) fn abandon_call(&mut self, member: usize, call: usize) {
        let Some(process) = &mut self.machines[member].process else { return };
        let waiting = process.waiters.iter().find(|(_, awaited)| **awaited == call);
        if let Some(id) = waiting.map(|(id, _)| *id) {
            process.waiters.remove(&id);
            self.send_to_node(member, Input::Abandoned(vec![id]));
        }
    }

    /// Requests a read index for a linearizable range.
    pub(in crate::world) fn request_read_index(&mut self, member: usize, call: usize, request: RangeRequest) {
        let process = self.process(member);
        let ticket = process.next_ticket;
        process.next_ticket += 1;
        process.reads.insert(ticket, (call, request));
        let is_up_to_date = process.status.is_up_to_date;
        if self.options.plant == Some(Plant::StaleRead) {
            self.planted += 1;
            self.serve_read(member, ticket);
        } else if is_up_to_date {
            self.serve_read(member, ticket);
        } else {
            self.send_to_node(member, Input::Read { ticket });
        }
    }

    /// Renews a lease without the log, or asks for its time.
    pub(in crate::world) fn request_lease(&mut self, member: usize, call: usize, id: i64, renews: bool) {
        let process = self.process(member);
        let ticket = process.next_ticket;
        process.next_ticket += 1;
        process.lease_requests.insert(ticket, call);
        self.calls[call].request = Request::LeaseAtLeader { id, renews };

        if renews && self.options.plant == Some(Plant::RenewLocally) {
            self.planted += 1;
            let remaining_ms = self.process(member).reader.leases().ttl(id).map(|ttl_s| ttl_s as u64 * 1000);
            return self.reply_to_lease_request(member, LeaseReply { ticket, remaining_ms });
        }
        self.send_to_node(member, Input::LeaseRequests(vec![LeaseRequest { ticket, id, renews }]));
    }

    pub(super) fn reply_to_lease_request(&mut self, member: usize, LeaseReply { ticket, remaining_ms }: LeaseReply) {
        let Some(call) = self.process(member).lease_requests.remove(&ticket) else { return };
        let renews = matches!(self.calls[call].request, Request::LeaseAtLeader { renews: true, .. });
        self.counts.renewals += u64::from(renews && remaining_ms.is_some());
        self.reply(call, Outcome::Answered(Observed::Remaining(remaining_ms)));
    }

    pub(in crate::world) fn serve_read(&mut self, member: usize, ticket: u64) {
        if let Some((call, request)) = self.process(member).reads.remove(&ticket) {
            self.serve_range(member, call, &request);
        }
    }

    /// Reads the store as it is.
    pub(in crate::world) fn serve_range(&mut self, member: usize, call: usize, request: &RangeRequest) {
        if self.process(member).apply_loop.is_quarantined() {
            self.reply(call, Outcome::Refused);
            return;
        }
        let caller = self.calls[call].caller.clone();
        let process = self.process(member);
        let reply = match process.accounts_at_start.as_ref() {
            // The planted bug uses the users and roles from the start of the process.
            Some(accounts) => accounts
                .authorize(caller.as_ref(), AuthAction::Range(request), &Leases::default())
                .map(|()| process.reader.range(request)),
            None => process.reader.read_as(caller.as_ref(), AuthAction::Range(request), |reader| reader.range(request)),
        };
        let outcome = reply.map_err(Error::Auth).and_then(|reply| reply).and_then(|reply| {
            let (revision, count, more) = (reply.revision, reply.count, reply.more);
            let kvs = reply.items.decode()?;
            let response = quorate_proto::etcdserverpb::RangeResponse { header: None, kvs, more, count };
            Ok(Observed::Range { revision, response })
        });
        match outcome {
            Ok(answer) => self.reply(call, Outcome::Answered(answer)),
            // A member that cannot read its own records only has to report that.
            Err(Error::Corrupt) if self.options.rot || self.options.integrity => self.reply(call, Outcome::Unknown),
            Err(Error::Corrupt) if self.machines[member].disk.has_failed() => {
                self.reply(call, Outcome::Unknown);
                self.stop_process(member, StopReason::FailedDisk);
            }
            Err(error) => self.reply(call, Outcome::Rejected(error)),
        }
    }

    /// A snapshot arrived whole.
    pub(in crate::world) fn snapshot_arrived(&mut self, member: usize, received: Received, message: RaftMessage) {
        self.process(member).arrived = Some(received);
        self.send_to_node(member, Input::SnapshotArrived { message });
    }
}

/// Takes the headers out of an answer: the model has none.
pub(super) fn body_of(reply: ReplyBody) -> Result<Body, Error> {
    Ok(match reply {
        ReplyBody::Put(answered) => Body::Put(PutResponse { header: None, ..answered.into_response()? }),
        ReplyBody::DeleteRange(answered) => {
            Body::DeleteRange(DeleteRangeResponse { header: None, ..answered.into_response()? })
        }
        ReplyBody::Txn(answered) => {
            let mut response = answered.into_response()?;
            strip_headers(&mut response);
            Body::Txn(response)
        }
        ReplyBody::Lease { id, ttl_s } => Body::Lease { id, ttl_s },
        ReplyBody::Members(members) => {
            Body::Members(members.iter().map(|member| (member.id, member.is_learner)).collect())
        }
        ReplyBody::Alarms(_) | ReplyBody::V2(_) | ReplyBody::Limits(_) | ReplyBody::Done => Body::Done,
    })
}

fn strip_headers(response: &mut quorate_proto::etcdserverpb::TxnResponse) {
    use quorate_proto::etcdserverpb::response_op::Response;
    response.header = None;
    for part in &mut response.responses {
        match &mut part.response {
            Some(Response::ResponseRange(part)) => part.header = None,
            Some(Response::ResponsePut(part)) => part.header = None,
            Some(Response::ResponseDeleteRange(part)) => part.header = None,
            Some(Response::ResponseTxn(part)) => strip_headers(part),
            None => {}
        }
    }
}
