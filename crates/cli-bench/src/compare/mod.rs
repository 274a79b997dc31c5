//! `quorate bench compare`: the same work on two servers in turn, as ratios.
//!
//! - [`arguments`]: what a user may write, and [`plan`]: what is compared
//! - [`cluster`]: fresh members of a server program, and [`process`]: what they use
//! - [`rounds`]: the runs, A B A B …
//! - [`comparison`]: the figures and how they are printed
//!
//! Invariant: both sides get the same requests under the same conditions, and no server process or temporary
//! directory of ours outlives the command (unless the user keeps the directories).

mod arguments;
pub(super) mod cluster;
mod comparison;
mod plan;
mod process;
mod rounds;

pub(crate) use arguments::{CompareArguments, EXAMPLES as COMPARE_EXAMPLES};
pub(crate) use comparison::{json, markdown, text};
pub(crate) use plan::{Pair, Plan, Side};
pub(crate) use rounds::run;
