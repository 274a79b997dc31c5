//! The settings for corruption checks and the quota: the interval of comparisons, the scrub rate, and how the NOSPACE alarm
//! ends.
//!
//! This module combines etcd's flags for corruption checks with Quorate's own. The result is part of [`super::Config`].

use super::features::Features;
use super::given::Lookup;
use std::time::Duration;

/// The settings for corruption checks and the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntegritySettings {
    /// `--corrupt-check-time`, or else `--quorate-digest-interval`; at most `--compact-hash-check-time` with the feature
    /// gate CompactHashCheck. Zero: never.
    pub digest_interval: Duration,
    /// `--quorate-scrub-rate`; 0: nothing is read in the background.
    pub scrub_bytes_per_second: u64,
    /// The feature gate InitialCorruptCheck: everything is read before anybody is served.
    pub initial_check: bool,
    /// `--quorate-sticky-nospace`.
    pub sticky_nospace: bool,
}

pub(super) fn resolve(given: &Lookup<'_>, features: &Features) -> IntegritySettings {
    let asked = given.above_zero("corrupt-check-time").or(given.above_zero("quorate-digest-interval"));
    let at_compactions =
        given.above_zero("compact-hash-check-time").filter(|_| features.is_enabled("CompactHashCheck"));
    IntegritySettings {
        digest_interval: asked.into_iter().chain(at_compactions).min().unwrap_or_default(),
        scrub_bytes_per_second: given.unsigned("quorate-scrub-rate").saturating_mul(1 << 20),
        initial_check: features.is_enabled("InitialCorruptCheck"),
        sticky_nospace: given.switch("quorate-sticky-nospace"),
    }
}
