//! The description of a comparison: the two servers, the work and the number of rounds.
//!
//! The argument parser has already validated it.

use super::cluster::Recipe;
use crate::arguments::{Load, Work};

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
    Started(Recipe),
}

impl Side {
    /// The size of the clusters that are started; `None` for running servers.
    pub(crate) fn members(&self) -> Option<usize> {
        match self {
            Self::Running(_) => None,
            Self::Started(recipe) => Some(recipe.members),
        }
    }
}

/// The whole comparison.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// Both run already, or both are started alike.
    pub(crate) sides: Pair<Side>,
    pub(crate) names: Pair<String>,
    /// At least 1.
    pub(crate) rounds: usize,
    pub(crate) work: Work,
    pub(crate) load: Load,
}
