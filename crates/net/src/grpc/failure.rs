//! Failures as gRPC statuses, with the codes and texts that etcd's clients compare: the store's, and those of calls.

use super::status::{Code, Status};
use quorate_store::auth::AuthError;
use quorate_store::error::Error;

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Auth(error) => return error.into(),
            Error::KeyNotFound | Error::InvalidDowngradeTarget => Code::InvalidArgument,
            Error::Compacted | Error::FutureRevision | Error::LeaseTtlTooLarge => Code::OutOfRange,
            Error::NoSpace => Code::ResourceExhausted,
            Error::LeaseNotFound | Error::MemberNotFound => Code::NotFound,
            Error::Corrupt => Code::DataLoss,
            // etcd hands out its client's error here, which has no code on the wire.
            Error::NotEnoughStartedMembers => Code::Unknown,
            Error::LeaseExists
            | Error::MemberExists
            | Error::PeerUrlExists
            | Error::MemberNotLearner
            | Error::TooManyLearners
            | Error::ClusterVersionUnavailable
            | Error::DowngradeInProcess
            | Error::UnknownCommand
            | Error::NoInflightDowngrade => Code::FailedPrecondition,
        };
        Self::new(code, error.to_string())
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Self {
        let code = match error {
            AuthError::UserEmpty
            | AuthError::RoleEmpty
            | AuthError::AuthFailed
            | AuthError::PermissionNotGiven
            | AuthError::InvalidAuthManagement
            | AuthError::AuthOldRevision => Code::InvalidArgument,
            AuthError::PermissionDenied => Code::PermissionDenied,
            AuthError::InvalidAuthToken => Code::Unauthenticated,
            AuthError::NoPasswordUser => Code::Unknown,
            AuthError::RootUserNotExist
            | AuthError::RootRoleNotExist
            | AuthError::UserAlreadyExist
            | AuthError::UserNotFound
            | AuthError::RoleAlreadyExist
            | AuthError::RoleNotFound
            | AuthError::RoleNotGranted
            | AuthError::PermissionNotGranted
            | AuthError::AuthNotEnabled => Code::FailedPrecondition,
        };
        Self::new(code, error.to_string())
    }
}

pub(super) const fn fixed(code: Code, text: &'static str) -> Status {
    Status { code, message: std::borrow::Cow::Borrowed(text) }
}

pub const NO_LEADER: Status = fixed(Code::Unavailable, "etcdserver: no leader");
pub const INVALID_CLIENT_API_VERSION: Status = fixed(Code::InvalidArgument, "etcdserver: invalid client api version");
pub const STOPPED: Status = fixed(Code::Unavailable, "etcdserver: server stopped");
pub const NOT_FOR_LEARNERS: Status = fixed(Code::FailedPrecondition, "etcdserver: rpc not supported for learner");
/// In the words of the gRPC library, as from etcd: a caller whose own clock is a moment late tells its user the same.
pub const DEADLINE_EXCEEDED: Status = fixed(Code::DeadlineExceeded, "context deadline exceeded");
pub const KEY_NOT_PROVIDED: Status = fixed(Code::InvalidArgument, "etcdserver: key is not provided");
pub const KEY_NOT_FOUND: Status = fixed(Code::InvalidArgument, "etcdserver: key not found");
pub const VALUE_PROVIDED: Status = fixed(Code::InvalidArgument, "etcdserver: value is provided");
pub const LEASE_PROVIDED: Status = fixed(Code::InvalidArgument, "etcdserver: lease is provided");
pub const TOO_MANY_OPERATIONS: Status = fixed(Code::InvalidArgument, "etcdserver: too many operations in txn request");
pub const DUPLICATE_KEY: Status = fixed(Code::InvalidArgument, "etcdserver: duplicate key given in txn request");
pub const INVALID_SORT_OPTION: Status = fixed(Code::InvalidArgument, "etcdserver: invalid sort option");
pub const REQUEST_TOO_LARGE: Status = fixed(Code::InvalidArgument, "etcdserver: request is too large");
pub const NOT_LEADER: Status = fixed(Code::FailedPrecondition, "etcdserver: not leader");
pub const BAD_TRANSFEREE: Status = fixed(Code::FailedPrecondition, "etcdserver: bad leader transferee");
pub const INVALID_AUTH_TOKEN: Status = fixed(Code::Unauthenticated, "etcdserver: invalid auth token");
pub const TOO_MANY_REQUESTS: Status = fixed(Code::ResourceExhausted, "etcdserver: too many requests");
pub const NAME_TOO_LONG: Status = fixed(Code::InvalidArgument, "etcdserver: name is longer than 32768 bytes");
pub const LEARNER_NOT_READY: Status =
    fixed(Code::FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader");
pub const MEMBER_BAD_URLS: Status = fixed(Code::InvalidArgument, "etcdserver: given member URLs are invalid");
pub const WRONG_DOWNGRADE_VERSION: Status =
    fixed(Code::InvalidArgument, "etcdserver: wrong downgrade target version format");
pub const UNKNOWN_METHOD: Status = fixed(Code::Unknown, "etcdserver: unknown method");
pub const UNHEALTHY: Status = fixed(Code::Unavailable, "etcdserver: unhealthy cluster");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_outcome_keeps_its_text() {
        for (error, code) in [
            (Error::KeyNotFound, Code::InvalidArgument),
            (Error::Compacted, Code::OutOfRange),
            (Error::FutureRevision, Code::OutOfRange),
            (Error::NoSpace, Code::ResourceExhausted),
            (Error::LeaseNotFound, Code::NotFound),
            (Error::LeaseExists, Code::FailedPrecondition),
            (Error::LeaseTtlTooLarge, Code::OutOfRange),
            (Error::Corrupt, Code::DataLoss),
            (Error::MemberExists, Code::FailedPrecondition),
            (Error::PeerUrlExists, Code::FailedPrecondition),
            (Error::MemberNotFound, Code::NotFound),
            (Error::MemberNotLearner, Code::FailedPrecondition),
            (Error::TooManyLearners, Code::FailedPrecondition),
            (Error::NotEnoughStartedMembers, Code::Unknown),
            (Error::ClusterVersionUnavailable, Code::FailedPrecondition),
            (Error::InvalidDowngradeTarget, Code::InvalidArgument),
            (Error::DowngradeInProcess, Code::FailedPrecondition),
            (Error::NoInflightDowngrade, Code::FailedPrecondition),
        ] {
            let text = error.to_string();
            assert_eq!(Status::from(error), Status::new(code, text));
        }
    }
}
