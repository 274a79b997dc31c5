//! `quorate bench compare`: the same work on two servers in turn, as ratios.
//!
//! - [`arguments`]: the options, and [`plan`]: their validated form
//! - [`cluster`]: fresh members of a server program, and [`process`]: their resource use
//! - [`rounds`]: the runs, A B A B …
//! - [`comparison`]: the metrics and their output formats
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
