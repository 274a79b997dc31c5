//! Starts a member, and runs its client port, which passes each request to the API or page that serves it.

mod backup_control;
pub mod boot;
mod discovery;
mod dns;
pub mod entry;
mod http;
mod join;
mod metrics_page;
mod observer;
mod port;
mod state;
mod takeover;
mod wait_log;
mod withdrawal;
