//! A running member without its client port: its threads, the other members, callers and what they wait for, and what
//! operators see of it all.
//!
//! Which requests there are, and what they look like, is the server's matter.

pub mod backend;
pub mod beat;
pub mod board;
pub mod cluster_clock;
pub mod cluster_version;
pub mod compactor;
pub mod feature_level;
pub mod features;
#[cfg(test)]
#[path = "../../../fuzz/mutate.rs"]
mod fuzz_mutate;
pub mod integrity;
pub mod logging;
pub mod mailbox;
pub mod membership;
pub mod metrics;
pub mod peer;
pub mod quota_watch;
pub mod remote;
pub mod shutdown;
pub mod spans;
pub mod tasks;
pub mod threads;
pub mod time_marks;
pub mod time_of_day;
pub mod timeline;
pub mod waiting;
