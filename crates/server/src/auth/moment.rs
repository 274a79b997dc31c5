//! The time, on each clock that tokens use, as an argument.

use quorate_member::backend::Backend;
use quorate_store::feature_level::FeatureLevel;
use std::time::Instant;

/// One moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// On the clock that never goes back: for how long.
    pub(crate) steady: Instant,
    /// The time of day that the members agree on, ms since 1970: what JSON Web Tokens name.
    pub(crate) wall_ms: u64,
    /// The cluster's steady clock, ms since 1970: what simple tokens name.
    pub(crate) cluster_ms: u64,
}

impl Moment {
    /// This one.
    pub(crate) fn now(backend: &Backend) -> Self {
        let (steady, clock) = (Instant::now(), backend.cluster_clock());
        let wall_ns = clock.now_ns(steady);
        // Members of older releases judge simple tokens by the time of day.
        let is_shared = backend.reader().feature_level() >= FeatureLevel::V0_3;
        let cluster_ns = if is_shared { clock.steady_ns(steady) } else { wall_ns };

        let milliseconds = |ns: i64| u64::try_from(ns / 1_000_000).unwrap_or(0);
        Self { steady, wall_ms: milliseconds(wall_ns), cluster_ms: milliseconds(cluster_ns) }
    }
}
