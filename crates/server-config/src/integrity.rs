//! The settings for corruption checks and the quota: the interval of comparisons, the scrub rate, and how the NOSPACE alarm
//! ends.
//!
//! This module combines etcd's flags for corruption checks with Quorate's own. The result is part of [`super::Config`].

use super::features::Features;
use super::flag_values::FlagValues;
use std::time::Duration;

/// The settings for corruption checks and the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntegritySettings {
    /// `--corrupt-check-time`, or else `--quorate-digest-interval`. With the feature gate CompactHashCheck it is at most
    /// `--compact-hash-check-time`. Zero disables the comparison.
    pub digest_interval: Duration,
    /// `--quorate-scrub-rate`. 0 disables the scrub.
    pub scrub_bytes_per_second: u64,
    /// The feature gate InitialCorruptCheck, which verifies all records before the member serves clients.
    pub initial_check: bool,
    /// `--quorate-sticky-nospace`.
    pub sticky_nospace: bool,
}

pub(super) fn resolve(flags: &FlagValues<'_>, features: &Features) -> IntegritySettings {
    let configured =
        flags.positive_duration("corrupt-check-time").or(flags.positive_duration("quorate-digest-interval"));
    let at_compactions =
        flags.positive_duration("compact-hash-check-time").filter(|_| features.is_enabled("CompactHashCheck"));
    IntegritySettings {
        digest_interval: configured.into_iter().chain(at_compactions).min().unwrap_or_default(),
        scrub_bytes_per_second: flags.unsigned("quorate-scrub-rate").saturating_mul(1 << 20),
        initial_check: features.is_enabled("InitialCorruptCheck"),
        sticky_nospace: flags.boolean("quorate-sticky-nospace"),
    }
}
