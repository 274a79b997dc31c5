//! `quorate recover`: disaster recovery for a cluster that has permanently lost its quorum.
//!
//! The command only asks, and `quorate-recovery-rules` decides. The members do the work, since they have the directories, the credentials
//! and the key:
//!
//! 1. `asker` collects what each member and the backup hold. The plan picks the source or refuses.
//! 2. A member asks through the backup destination whether the old cluster still serves.
//! 3. One member builds a new timeline beside its data (`source`). Until here nothing has changed.
//! 4. It puts its data aside, and starts again as the only member.
//! 5. The other members with data put theirs aside. All of them join as empty members do.
//!
//! `desk` is a member's side of this. A second run of the command finishes step 5, also for members that return later.

mod asker;
mod command;
mod desk;
mod options;
mod source;
mod terminal;

pub use command::main;
pub use desk::{Desk, restart};
pub use options::{FLAGS, HELP};
pub use source::next_series;
