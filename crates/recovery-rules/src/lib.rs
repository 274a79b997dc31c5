//! Decides whose data a member has, whether it may serve, and what a disaster recovery (`quorate recover`) does.
//!
//! A **timeline** is one line of changes. Each bootstrap, restore, import and recovery begins one. A copy of a disk has every
//! file that the original has, so no file can prove that a cluster is lost. Only the cluster can, by staying silent when it is
//! asked.
//!
//! | question | module |
//! |---|---|
//! | May a member with data serve? | [`standing`] |
//! | May a member without data bootstrap a cluster? | [`census`] |
//! | May a recovery begin? | [`course`] asks the peers, and [`inquiry`] the backup destination |
//! | Which data does it take, and whom does it replace? | [`plan`] |
//! | How does a cluster that was cut off learn of it? | [`notice`] |
//!
//! The crate uses no clock, thread or socket, so the simulator runs all of it.

pub mod census;
pub mod compare;
pub mod course;
pub mod inquiry;
pub mod notice;
pub mod plan;
pub mod refusal;
pub mod report;
pub mod request;
pub mod standing;
pub mod survey;
pub mod votes;

/// The sentence that follows every advice to run `quorate recover`, since a copy of a cluster gets the same advice.
pub const DRILL_ADVICE: &str = "If this is a copy for staging or a drill, run `quorate recover --drill` instead";
