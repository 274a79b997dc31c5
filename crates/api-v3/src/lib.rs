//! The services of the v3 API.
//!
//! [`call()`] passes each call through the request layer. `validate` validates the request and names the permission that
//! it needs, and `dispatch` chooses the handler. So a handler always receives a valid request and an
//! [`Authorized`](quorate_api_core::Authorized).

mod auth;
mod backup;
mod call;
mod checks;
pub mod cluster;
mod dispatch;
mod downgrade;
mod eager_progress;
mod election;
mod errors;
#[cfg(test)]
#[path = "../../../fuzz/mutate.rs"]
mod fuzz_mutate;
pub mod gateway;
mod header;
mod health;
mod inspect;
mod kv;
mod large_events;
mod lease;
mod lock;
mod lock_queue;
pub mod maintenance;
mod operator;
mod promotion;
mod range;
mod snapshot;
mod stalled_reply;
mod validate;
mod watch;
mod watch_logins;
mod watch_response;

pub use call::{CallStart, UnaryCall, call, open};
pub use promotion::promotion;
