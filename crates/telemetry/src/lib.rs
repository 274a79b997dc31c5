//! Logs, metrics, spans and profiles: the means by which operators watch a process.
//!
//! This crate records and formats them. The member and the server decide what is recorded.

pub mod audit;
pub mod logging;
pub mod metrics;
pub mod process;
pub mod profiles;
pub mod spans;
