//! The clients' requests and replies with their times, which the checkers take as input.

use crate::model::Body;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::quoratepb::Caller;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::Error;

/// A client's request.
#[derive(Clone, Debug)]
pub enum Request {
    /// A replicated command.
    Command(Operation),
    /// A range; linearizable unless it says `serializable`.
    Range(RangeRequest),
    /// How much of a lease's time remains.
    LeaseRemaining(i64),
    /// A renewal or TTL query, which bypasses the log.
    LeaseAtLeader {
        /// The lease.
        id: i64,
        /// Whether it is a renewal.
        renews: bool,
    },
}

/// The reply that a client received.
#[derive(Clone, Debug)]
pub enum Observed {
    /// The reply to a command.
    Command {
        /// The store's revision after the command.
        revision: i64,
        /// The reply without its headers.
        body: Body,
    },
    /// The reply to a range.
    Range {
        /// The store's revision when it was read.
        revision: i64,
        /// The keys that were read.
        response: RangeResponse,
    },
    /// The remaining time of a lease in ms, or `None` if the lease does not exist.
    Remaining(Option<u64>),
}

/// How a call ended for its client.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// No reply came. The call may have taken effect, or may still do so.
    Unknown,
    /// The call succeeded.
    Answered(Observed),
    /// The store returned an error.
    Rejected(Error),
    /// The call was refused, and must never take effect.
    Refused,
}

/// One call of one client.
#[derive(Clone, Debug)]
pub struct Call {
    /// The client.
    pub client: usize,
    /// The member that was asked.
    pub member: u64,
    /// What was asked.
    pub request: Request,
    /// The user that the member authenticated.
    pub caller: Option<Caller>,
    /// When the client sent the request, us of virtual time.
    pub invoked_us: u64,
    /// When the client learned the outcome, us. It has no meaning if the outcome is unknown.
    pub completed_us: u64,
    /// The id that the member gave to the command, when it arrived there.
    pub command_id: Option<u64>,
    /// How it ended.
    pub outcome: Outcome,
}

/// A guarantee that a run has broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// What was promised and what was seen.
    pub what: String,
}

impl Violation {
    /// Creates a violation.
    pub fn new(checker: &'static str, what: impl Into<String>) -> Self {
        Self { checker, what: what.into() }
    }
}

impl std::fmt::Display for Violation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.checker, self.what)
    }
}
