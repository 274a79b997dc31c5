//! `quorate bench bulk`: times operations on a cluster with much data, for one or two server programs in turn.
//!
//! - [`arguments`]: the options
//! - [`fixture`]: a fresh cluster that is filled with keys, and the background puts
//! - [`operations`]: the measured operations and their metrics
//! - [`report`]: runs the rounds and prints their metrics
//!
//! Invariant: both programs get the same keys, the same writes and the same operation, one after the other.

mod arguments;
mod fixture;
mod operations;
mod report;

pub(super) use arguments::{BulkArguments, EXAMPLES as BULK_EXAMPLES, Plan};
pub(super) use report::{json, markdown, run, text};
