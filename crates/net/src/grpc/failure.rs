//! Error statuses with the exact codes and texts that etcd's clients compare against.

use super::status::{Code, Status};

pub(super) const fn fixed(code: Code, text: &'static str) -> Status {
    Status { code, message: std::borrow::Cow::Borrowed(text) }
}

pub const NO_LEADER: Status = fixed(Code::Unavailable, "etcdserver: no leader");
pub const INVALID_CLIENT_API_VERSION: Status = fixed(Code::InvalidArgument, "etcdserver: invalid client api version");
pub const STOPPED: Status = fixed(Code::Unavailable, "etcdserver: server stopped");
pub const NOT_FOR_LEARNERS: Status = fixed(Code::FailedPrecondition, "etcdserver: rpc not supported for learner");
/// The error for a call whose deadline has passed. As in etcd, the text is the one that a gRPC-Go client produces for
/// its own timeout. So the user sees the same error whether the server or the client notices the deadline first.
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
