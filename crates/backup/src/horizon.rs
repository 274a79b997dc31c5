//! Finds the last object that is known to be earlier than a time, by the stamps in the names.
//!
//! The log gives the order, and a stamp is only a clock's word. So a stamp counts only while the stamps rise, and the first one that
//! reaches the time ends the search. Where clocks passed the time twice, the earlier state is taken.

use crate::catalog::Run;
use quorate_store::meta::times::SKEW_S_MAX;

/// A stamp that is further beyond the time may come from a clock that was ahead, so the search goes on behind it, s. Otherwise one
/// such stamp would hide every moment up to its date. The manifest tells where the clocks have really passed the time.
pub(crate) const NEAR_S_MAX: i64 = 300;

/// The place in a lineage up to which every entry is earlier than a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// The order.
    pub(crate) folder: String,
    /// The last such entry.
    pub(crate) index: u64,
    /// Behind this entry, the clocks pass the time again.
    pub(crate) last_index: u64,
    /// The latest time that the clocks had shown by then. A lower stamp on a later entry comes from a clock that was behind.
    pub(crate) floor_s: i64,
    /// Whether later objects claim to be earlier than the time, too.
    pub(crate) is_set_back: bool,
    /// Whether an earlier object claims to be later than the time.
    pub(crate) follows_jump: bool,
}

/// An object's last entry, its stamp, and whether it has every change up to that stamp.
pub(crate) fn stamps(run: &Run) -> Vec<(u64, i64, bool)> {
    let bases = run.bases.iter().map(|base| (base.index, base.unix_s, true));
    let mut stamps: Vec<_> =
        bases.chain(run.logs.iter().map(|log| (log.last, log.unix_s, log.revision != 0))).collect();
    stamps.sort_unstable();
    stamps
}

/// The horizon of the second `wanted_s` in the orders of one lineage, oldest first. `None`: nothing is known to be earlier.
pub(crate) fn find<'a>(runs: impl Iterator<Item = &'a Run>, wanted_s: i64) -> Option<Horizon> {
    let mut found: Option<Horizon> = None;
    let (mut floor_s, mut has_passed, mut has_jumped) = (i64::MIN, false, false);
    for run in runs {
        let spans = run.manifest.iter().flat_map(|manifest| &manifest.repeated_spans);
        let last_index =
            spans.filter(|span| span.from_s < wanted_s && wanted_s <= span.to_s).map(|span| span.index).min();
        let is_of_first_passage = |&(index, ..): &(u64, i64, bool)| last_index.is_none_or(|last| index <= last);

        for (index, stamp_s, is_complete) in stamps(run).into_iter().filter(is_of_first_passage) {
            let is_rising = stamp_s.saturating_add(SKEW_S_MAX) >= floor_s;
            if stamp_s >= wanted_s {
                // An object that waited for its upload says nothing about the time of its entries.
                has_passed |= is_complete && stamp_s - wanted_s <= NEAR_S_MAX;
                has_jumped |= is_complete;
            } else if is_rising && !has_passed {
                floor_s = if is_complete { floor_s.max(stamp_s) } else { floor_s };
                found = Some(Horizon {
                    folder: run.folder.clone(),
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
            let limit = |found: Horizon| Horizon { last_index, is_set_back: found.is_set_back || !has_passed, ..found };
            return found.map(|found| if found.folder == run.folder { limit(found) } else { found });
        }
    }
    found
}
