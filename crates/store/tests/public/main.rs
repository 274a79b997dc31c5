//! Tests the store through its public API. The modules share one program, so that it is compiled and linked once.

mod answers;
mod auth;
mod catching_up;
mod cost;
mod model;
mod operator;
mod record_repair;
mod smoke;
mod unclaimed_keys;
mod v2;
mod watch;
