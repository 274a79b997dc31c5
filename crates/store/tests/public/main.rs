//! Tests the store through its public API. The modules share one program, so that it is compiled and linked once.

mod auth;
mod catch_up;
mod missing_leases;
mod model;
mod operator;
mod record_repair;
mod request_cost;
mod smoke;
mod txn_responses;
mod v2;
mod watch;
