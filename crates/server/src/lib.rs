//! The client port, what is served there, and how a process begins.

mod activity;
mod api;
mod audit;
pub mod auth;
mod auto;
mod backup;
pub mod boot;
pub mod config;
mod discovery;
mod dns;
pub mod entry;
#[cfg(test)]
#[path = "../../../fuzz/mutate.rs"]
mod fuzz_mutate;
mod gateway;
mod http;
mod join;
mod metrics_page;
mod port;
pub mod recover;
mod request;
mod state;
mod v2;
mod v2_accounts;
