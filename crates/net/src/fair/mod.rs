//! The fair scheduler, which orders everything that clients wait for.
//!
//! Every cost is counted in *work*: one unit is the CPU time to process one byte. [`FairQueue`] gives each *flow*, which is
//! usually a connection, an equal amount of work. [`Window`] uses it to bound the work in progress, and [`crate::scheduler`] to
//! share a thread.

mod queue;
mod window;

pub use queue::{FairQueue, Ticket};
pub use window::{Permit, Window};

/// The work that any call causes, whatever its size.
pub const CALL_WORK: u64 = 4 << 10;
