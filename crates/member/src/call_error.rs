//! The errors with which a call to the member can fail.

use quorate_consensus::api::Refusal;
use quorate_net::grpc::failure::{LEARNER_NOT_READY, NO_LEADER, STOPPED, TOO_MANY_REQUESTS};
use quorate_net::grpc::status::{Code, Status};
use quorate_store::error::Error as StoreError;
use thiserror::Error;

/// The reason why a call failed. Each variant maps to a gRPC status, with etcd's text if etcd has the same error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The store rejected the request.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node cannot serve the request. Nothing was changed.
    #[error("refused: {0:?}")]
    Refused(Refusal),
    /// The call timed out. Its command may still take effect.
    #[error("etcdserver: request timed out")]
    TimedOut,
    /// This member has lost access to its files. Nothing was changed. Released versions of `ctl` know that
    /// from the first words of the text, and try another member.
    #[error(
        "quorate: this member refuses writes and most other calls, because its data directory was removed, moved, \
         replaced or made inaccessible (chmod, chown) while it ran"
    )]
    Displaced,
    /// The same has happened while a command was under way.
    #[error(
        "quorate: the write may still take effect, but this member's data directory was removed, moved, replaced or made \
         inaccessible"
    )]
    DisplacedMeanwhile,
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Store(error) => error.into(),
            CallError::Refused(Refusal::NoLeader) => NO_LEADER,
            CallError::Refused(Refusal::TooManyRequests) => TOO_MANY_REQUESTS,
            CallError::Refused(Refusal::LeaderChanged) => Self::new(Code::Unavailable, "etcdserver: leader changed"),
            CallError::Refused(Refusal::Stopped) => STOPPED,
            CallError::Refused(Refusal::LearnerNotReady) => LEARNER_NOT_READY,
            CallError::Refused(Refusal::MemberNotFound) => StoreError::MemberNotFound.into(),
            CallError::Displaced | CallError::DisplacedMeanwhile => Self::new(Code::Unavailable, error.to_string()),
            CallError::TimedOut => Self::new(Code::Unavailable, "etcdserver: request timed out"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_have_etcds_codes_and_texts() {
        for (error, code, text) in [
            (CallError::Refused(Refusal::NoLeader), Code::Unavailable, "etcdserver: no leader"),
            (CallError::Refused(Refusal::TooManyRequests), Code::ResourceExhausted, "etcdserver: too many requests"),
            (CallError::Refused(Refusal::LeaderChanged), Code::Unavailable, "etcdserver: leader changed"),
            (CallError::Refused(Refusal::Stopped), Code::Unavailable, "etcdserver: server stopped"),
            (CallError::TimedOut, Code::Unavailable, "etcdserver: request timed out"),
        ] {
            assert_eq!(Status::from(error), Status::new(code, text));
        }
    }
}
