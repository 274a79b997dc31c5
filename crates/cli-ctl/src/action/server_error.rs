//! Classifies the errors of a server for the commands.
//!
//! gRPC carries only a code and a message, and many of etcd's errors share a code, so they are recognized by their
//! text. The commands call these predicates and compare no server text themselves.

use quorate_cli_common::failure::CallError;
use quorate_net::grpc::failure;
use quorate_net::grpc::status::{Code, Status};

use crate::client::{AUTH_IS_OFF, NO_LEASE, OWN_ERROR};

const PERMISSION_DENIED: &str = "etcdserver: permission denied";

/// Returns whether an error contains the text of a status, with or without etcd's prefix. The code is ignored, because
/// etcd's gRPC proxy changes it.
fn mentions(error: &CallError, status: &Status) -> bool {
    error.message.contains(status.message.trim_start_matches("etcdserver: "))
}

/// Returns whether a request was refused for its size or its number of operations, so that a smaller one may succeed.
pub(super) fn is_request_too_large(error: &CallError) -> bool {
    mentions(error, &failure::REQUEST_TOO_LARGE)
        || mentions(error, &failure::TOO_MANY_OPERATIONS)
        || error.message.contains("message larger than max")
}

/// Returns whether a request or a reply exceeded gRPC's limit on the size of a message.
pub(super) fn exceeds_message_limit(error: &CallError) -> bool {
    error.message.contains("larger than max")
}

/// Returns whether a member refused a request because of an overload or a rate limit.
pub(super) fn is_overloaded(error: &CallError) -> bool {
    mentions(error, &failure::TOO_MANY_REQUESTS)
}

/// Returns whether a request read at a revision that the store has not reached.
pub(super) fn is_future_revision(error: &CallError) -> bool {
    error.message.contains("required revision is a future revision")
}

/// Returns whether a membership change was refused because too few members are connected.
pub(super) fn is_unhealthy_cluster(error: &CallError) -> bool {
    error.message == failure::UNHEALTHY.message
}

/// Returns whether the server lacks the called service or method.
pub(super) fn is_unknown_method(error: &CallError) -> bool {
    error.code == Code::Unimplemented && error.message.starts_with("unknown ")
}

pub(super) fn is_existing_lease(error: &CallError) -> bool {
    error.message == "etcdserver: lease already exists"
}

pub(super) fn is_lease_not_found(message: &str) -> bool {
    message == NO_LEASE
}

pub(super) fn is_permission_denied(error: &CallError) -> bool {
    error.message == PERMISSION_DENIED
}

/// Returns whether a login or a request was denied, so that a new token would not help. etcd 3.4 sends some of these
/// errors without a code.
pub(super) fn is_access_denied(error: &CallError) -> bool {
    ["permission denied", "authentication failed"].iter().any(|text| error.message.contains(text))
}

/// Returns whether a new login may fix an error.
pub(super) fn needs_login(error: &CallError) -> bool {
    let others = ["user name is empty", "revision of auth store is old", "header is old"];
    mentions(error, &failure::INVALID_AUTH_TOKEN) || others.iter().any(|text| error.message.contains(text))
}

/// Returns whether an error is one that only a cluster with authentication gives.
pub(super) fn implies_auth_is_enabled(error: &CallError) -> bool {
    let texts = ["etcdserver: user name is empty", "etcdserver: user name not found", PERMISSION_DENIED];
    texts.iter().any(|text| error.message.starts_with(text))
}

/// Returns whether another client that creates the same users, and then enables authentication, can cause an error.
pub(super) fn is_auth_collision(message: &str) -> bool {
    let texts = ["name already exists", "user name not found", "user name is empty", "root user does not"];
    texts.iter().any(|text| message.contains(text))
}

/// Returns whether a login failed because authentication is disabled.
pub(super) fn is_auth_disabled(error: &CallError) -> bool {
    error.message == AUTH_IS_OFF
}

/// Returns whether a login failed because the password is wrong, or because the user has none.
pub(super) fn is_wrong_password(error: &CallError) -> bool {
    error.message.starts_with("etcdserver: authentication failed") || error.message.contains("no password")
}

pub(super) fn is_user_not_found(error: &CallError) -> bool {
    error.message.ends_with("user name not found")
}

pub(super) fn is_role_not_found(error: &CallError) -> bool {
    error.message.ends_with("role name not found")
}

/// Returns whether the server cannot encode its reply, because a name in it is not UTF-8.
pub(super) fn is_invalid_text(error: &CallError) -> bool {
    error.message.contains("invalid UTF-8")
}

pub(super) fn is_root_without_role(error: &CallError) -> bool {
    error.message == "etcdserver: root user does not have root role"
}

/// Returns whether the text of an error is one of those that Quorate has and etcd does not.
pub(super) fn is_quorate_specific(message: &str) -> bool {
    message.starts_with(OWN_ERROR)
}

/// Returns whether an entry of `StatusResponse::errors` describes an alarm.
pub(super) fn is_alarm(status_error: &str) -> bool {
    status_error.contains("alarm:")
}

/// Returns whether such an entry describes the alarm of a full store.
pub(super) fn is_no_space_alarm(status_error: &str) -> bool {
    status_error.contains("alarm:NOSPACE")
}
