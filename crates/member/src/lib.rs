//! A running member without its client port: its threads, its connections to the other members, and its waiting callers.
//!
//! [`RunningMember::start`] starts all of that from a [`MemberConfig`] and an open [`Storage`]. The server then reads and proposes
//! through a [`MemberHandle`]. This crate does not know which requests there are, or how they look on the wire.

mod backup_health;
mod call_error;
mod clock;
mod cluster_clock;
mod cluster_version;
mod command_times;
mod compactor;
mod config;
mod early_compaction;
mod feature_level;
#[cfg(test)]
#[path = "../../../fuzz/mutate.rs"]
mod fuzz_mutate;
mod handle;
mod integrity;
mod lag;
mod mailbox;
mod membership;
pub mod peer;
mod permit;
mod quota_watch;
mod running;
mod shared_status;
pub mod shutdown;
mod tasks;
mod threads;
mod time_marks;
mod time_of_day;
mod waiting;

pub use call_error::CallError;
pub use command_times::Stages;
pub use config::{BOOTSTRAP_TERM, MemberConfig, Storage};
pub use feature_level::{is_level_settled, until_level_settled};
pub use handle::{Identity, Limits, MemberHandle};
pub use lag::Lag;
pub use permit::{PendingBytes, WritePermit};
pub use running::{LogHold, RunningMember};
pub use tasks::Defragmented;
