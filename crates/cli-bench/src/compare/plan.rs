//! The description of a comparison: the two servers, the work and the number of rounds.
//!
//! The argument parser has already validated it.

use super::cluster::ClusterSpec;
use crate::arguments::{Load, Workload};

/// A value for each of the two sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pair<T> {
    pub(crate) a: T,
    pub(crate) b: T,
}

/// Where the servers of one side are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// Running already, at these URLs.
    Running(Vec<String>),
    /// To be started, a fresh cluster for each run.
    Started(ClusterSpec),
}

impl Side {
    /// The size of the clusters that are started; `None` for running servers.
    pub(crate) fn members(&self) -> Option<usize> {
        match self {
            Self::Running(_) => None,
            Self::Started(spec) => Some(spec.members),
        }
    }
}

/// The whole comparison.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// Either both sides are running servers, or both are started with the same configuration.
    pub(crate) sides: Pair<Side>,
    pub(crate) names: Pair<String>,
    /// At least 1.
    pub(crate) rounds: usize,
    pub(crate) workload: Workload,
    pub(crate) load: Load,
}
