//! `quorate recover`: brings back a cluster that has lost its quorum for good.
//!
//! The command only asks and decides. The members do the work, since they have the folders, the credentials and the key:
//!
//! 1. `survey` collects what each member and the backup hold, and `choice` picks the source or refuses.
//! 2. One member builds a new history beside its data (`source`). Until here nothing has changed.
//! 3. It puts its data aside, and starts again as the only member.
//! 4. The other members with data put theirs aside. All of them join as empty members do.
//!
//! `desk` is a member's side of this. A second run of the command finishes step 4, also for members that return later.

mod choice;
mod command;
mod desk;
mod options;
mod report;
mod source;
mod survey;
mod votes;

pub use command::main;
pub use desk::Desk;
pub use options::HELP;
pub use source::next_order;
