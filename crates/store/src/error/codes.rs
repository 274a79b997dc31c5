//! The gRPC codes of the store's errors, which etcd's clients compare.

use crate::error::Error;
use crate::error::auth::AuthError;
use quorate_proto::code::{Code, Coded};

impl Coded for Error {
    fn code(&self) -> Code {
        match self {
            Self::Auth(error) => error.code(),
            Self::KeyNotFound | Self::InvalidDowngradeTarget => Code::InvalidArgument,
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => Code::OutOfRange,
            Self::NoSpace | Self::TooCostly | Self::OverAllowance | Self::AnswerTooLarge | Self::OverLimit => {
                Code::ResourceExhausted
            }
            Self::LeaseNotFound | Self::MemberNotFound => Code::NotFound,
            Self::Corrupt => Code::DataLoss,
            Self::LocksPaused => Code::Unavailable,
            // etcd hands out its client's error here, which has no code on the wire.
            Self::NotEnoughStartedMembers => Code::Unknown,
            Self::LeaseExists
            | Self::MemberExists
            | Self::PeerUrlExists
            | Self::MemberNotLearner
            | Self::MemberIsReplica
            | Self::TooManyLearners
            | Self::ClusterVersionUnavailable
            | Self::DowngradeInProcess
            | Self::UnknownCommand
            | Self::TooManyLimits
            | Self::NoInflightDowngrade => Code::FailedPrecondition,
        }
    }
}

impl Coded for AuthError {
    fn code(&self) -> Code {
        match self {
            Self::UserEmpty
            | Self::RoleEmpty
            | Self::AuthFailed
            | Self::PermissionNotGiven
            | Self::InvalidAuthManagement
            | Self::AuthOldRevision => Code::InvalidArgument,
            Self::PermissionDenied => Code::PermissionDenied,
            Self::InvalidAuthToken => Code::Unauthenticated,
            Self::NoPasswordUser => Code::Unknown,
            Self::RootUserNotExist
            | Self::RootRoleNotExist
            | Self::UserAlreadyExist
            | Self::UserNotFound
            | Self::RoleAlreadyExist
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::AuthNotEnabled => Code::FailedPrecondition,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_etcds_codes() {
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
            assert_eq!(error.code(), code, "{error}");
        }
    }
}
