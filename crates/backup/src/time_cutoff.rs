//! Finds the last object that is known to be earlier than a given time, from the timestamps in the objects' names.
//!
//! The order of the log is reliable, but a clock may be wrong. So timestamps count only while they rise, and the first
//! one that reaches the time ends the search. If the clocks passed the time twice, the search takes the earlier state.

use crate::catalog::StoredSeries;
use quorate_store::meta::times::SKEW_S_MAX;

/// How far a timestamp may lie beyond the requested time and still end the search, s.
///
/// A later timestamp may come from a clock that was ahead, and would otherwise hide every restore point up to its date. The
/// manifest records where the clocks really passed the time.
pub(crate) const NEAR_S_MAX: i64 = 300;

/// The log position in a lineage up to which every entry is earlier than the requested time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeCutoff {
    /// The directory of the series that contains the position.
    pub(crate) directory: String,
    /// Index of the last entry that is known to be earlier.
    pub(crate) index: u64,
    /// Index after which the clocks pass the time a second time; `u64::MAX` if they do not.
    pub(crate) last_index: u64,
    /// The latest time that the clocks had shown by then. A lower timestamp on a later entry comes from a clock that was
    /// behind.
    pub(crate) floor_s: i64,
    /// Whether later objects also have timestamps before the requested time.
    pub(crate) is_set_back: bool,
    /// Whether an earlier object has a timestamp after the requested time.
    pub(crate) follows_jump: bool,
}

/// Returns for each object its last index, its timestamp, and whether it has every change up to that timestamp.
pub(crate) fn stamps(series: &StoredSeries) -> Vec<(u64, i64, bool)> {
    let bases = series.bases.iter().map(|base| (base.index, base.unix_s, true));
    let mut stamps: Vec<_> =
        bases.chain(series.logs.iter().map(|log| (log.last, log.unix_s, log.revision != 0))).collect();
    stamps.sort_unstable();
    stamps
}

/// Finds the cutoff for the second `wanted_s` in the series of one lineage, oldest first. Returns `None` if no object is known
/// to be earlier.
pub(crate) fn find<'a>(lineage: impl Iterator<Item = &'a StoredSeries>, wanted_s: i64) -> Option<TimeCutoff> {
    let mut found: Option<TimeCutoff> = None;
    let (mut floor_s, mut has_passed, mut has_jumped) = (i64::MIN, false, false);
    for series in lineage {
        let spans = series.manifest.iter().flat_map(|manifest| &manifest.repeated_spans);
        let last_index =
            spans.filter(|span| span.from_s < wanted_s && wanted_s <= span.to_s).map(|span| span.index).min();
        let is_of_first_passage = |&(index, ..): &(u64, i64, bool)| last_index.is_none_or(|last| index <= last);

        for (index, stamp_s, is_complete) in stamps(series).into_iter().filter(is_of_first_passage) {
            let is_rising = stamp_s.saturating_add(SKEW_S_MAX) >= floor_s;
            if stamp_s >= wanted_s {
                // An object that waited for its upload says nothing about the time of its entries.
                has_passed |= is_complete && stamp_s - wanted_s <= NEAR_S_MAX;
                has_jumped |= is_complete;
            } else if is_rising && !has_passed {
                floor_s = if is_complete { floor_s.max(stamp_s) } else { floor_s };
                found = Some(TimeCutoff {
                    directory: series.directory.clone(),
                    index,
                    last_index: u64::MAX,
                    floor_s,
                    is_set_back: false,
                    follows_jump: has_jumped,
                });
            } else if let Some(found) = &mut found {
                // A clock that fell far behind after the time had passed leaves no doubt about that time.
                found.is_set_back |= !has_passed || is_rising && stamp_s + 1 < wanted_s;
            }
        }

        if let Some(last_index) = last_index {
            let limit =
                |found: TimeCutoff| TimeCutoff { last_index, is_set_back: found.is_set_back || !has_passed, ..found };
            return found.map(|found| if found.directory == series.directory { limit(found) } else { found });
        }
    }
    found
}
