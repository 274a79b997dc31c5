//! `quorate recover`: disaster recovery for a cluster that has permanently lost its quorum.
//!
//! The command sends requests, and `quorate-recovery-rules` decides. The members do the work, since they have the directories,
//! the credentials and the key:
//!
//! 1. The command collects each member's report and inspects the backup. The plan picks the data, or refuses.
//! 2. A member probes through the backup destination whether the old cluster still serves.
//! 3. One member builds a new timeline beside its data (`source`). Up to here nothing has changed.
//! 4. That member sets its data aside, and restarts as the only voter.
//! 5. The other members with data set theirs aside. All of them join as members without data do.
//!
//! `command` runs these steps through `rpc_client`, and `rpc_handler` is a member's side. A second run of the command finishes
//! step 5, also for members that return later.

mod command;
mod error;
mod options;
mod rpc_client;
mod rpc_handler;
mod source;
mod terminal;
#[cfg(test)]
mod testing;

pub use command::main;
pub use options::{FLAGS, HELP};
pub use rpc_handler::{RecoveryHandler, restart};
pub use source::next_series;
