//! Tests the store through its public API. The modules share one program, so that it is compiled and linked once.

mod auth;
mod authors;
mod browse;
mod catch_up;
mod compaction;
mod member;
mod missing_leases;
mod model;
mod nested_txn;
mod nfs;
mod plain_store;
mod prefix_quota;
mod queue_order;
mod range_responses;
mod record_repair;
mod request_cost;
mod txn_responses;
mod v2;
mod watch;
mod watch_history;
