//! `quorate bench bulk`: times operations on a cluster with much data, for one or two server programs in turn.
//!
//! - [`arguments`]: the options
//! - [`stage`]: a fresh cluster with keys in it, and puts that go on beside other work
//! - [`chores`]: what is done to it, and the figures of that
//! - [`report`]: the runs in turn, and how their figures are printed
//!
//! Invariant: both programs get the same keys, the same writes and the same chore, one after the other.

mod arguments;
mod chores;
mod report;
mod stage;

pub(super) use arguments::{BulkArguments, EXAMPLES as BULK_EXAMPLES, Plan};
pub(super) use report::{json, markdown, run, text};
