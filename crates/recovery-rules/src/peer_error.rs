//! The reasons for which a member's reply to a bootstrap poll or to `quorate recover` is missing.

use thiserror::Error;

/// Why there is no reply from a member.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PeerError {
    /// None of the member's peer URLs can be parsed.
    #[error("it has no usable peer URL")]
    NoUrl,
    /// The connection failed or timed out. The text is the HTTP client's.
    #[error("no answer ({0})")]
    Unreachable(String),
    /// The response has an unexpected HTTP status, such as "404 Not Found".
    #[error("it answers {0}, and is no running member of Quorate, or of an older release")]
    UnexpectedStatus(String),
    /// The response's body cannot be decoded.
    #[error("what answers there is no peer port of Quorate")]
    Undecodable,
    /// The member does not accept the caller's credentials. The text is that member's.
    #[error("{0}")]
    Forbidden(String),
    /// The member refuses the requested step of a recovery, or has failed in it. The text is that member's.
    #[error("{0}")]
    Refused(String),
    /// The member has replied, but `--lost` names it.
    #[error("it answers, but is left out, because --lost names it")]
    NamedAsLost,
}
