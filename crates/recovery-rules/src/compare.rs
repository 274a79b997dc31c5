//! Says which of two sets of data is newer, or that they have diverged.
//!
//! Terms order two logs only if they come from the same sequence of elections. Members whose disks were rolled back elect
//! leaders of their own, and so reach a higher term with less data. Two checks detect that: a newer log must have every
//! committed entry of an older one, and both must have the same entries where they overlap.

use crate::member_report::{applied_index_of, identity};
use quorate_proto::quoratepb::{DataSummary, EntrySample, LogEntry};
use std::cmp::Ordering;

/// The maximum number of entries that a member is asked to sample.
pub const SAMPLES_MAX: usize = 16;

/// Returns the fingerprint of a committed entry.
pub fn sample(entry: &LogEntry) -> EntrySample {
    EntrySample { index: entry.index, term: entry.term, checksum: crc32c::crc32c(&entry.data) }
}

/// Returns the entries to compare. The last committed entry of each log is where it overlaps with all longer ones.
pub fn sample_indexes<'a>(summaries: impl IntoIterator<Item = &'a DataSummary>) -> Vec<u64> {
    let mut indexes: Vec<u64> = summaries.into_iter().map(applied_index_of).filter(|index| *index > 0).collect();
    indexes.sort_unstable_by(|one, other| other.cmp(one));
    indexes.dedup();
    indexes.truncate(SAMPLES_MAX);
    indexes
}

/// Returns which data is newer, or `None` if each may have changes that the other lacks.
pub fn compare(one: &DataSummary, other: &DataSummary) -> Option<Ordering> {
    if is_child(one, other) {
        return continues(one, other).then_some(Ordering::Greater);
    }
    if is_child(other, one) {
        return continues(other, one).then_some(Ordering::Less);
    }

    let differs = |own: &EntrySample| other.samples.iter().any(|others| others.index == own.index && others != own);
    if !identity(one).may_equal(identity(other)) || one.samples.iter().any(differs) {
        return None;
    }

    // As in an election, the term counts first: a longer log of an older term ends in entries that were never committed.
    let by_term = if one.term == 0 || other.term == 0 { Ordering::Equal } else { one.term.cmp(&other.term) };
    let order = by_term.then(one.index.cmp(&other.index));
    let (newer, older) = if order.is_ge() { (one, other) } else { (other, one) };
    (newer.index >= applied_index_of(older) && !lacks_proof(newer, older)).then_some(order)
}

/// Whether a member seems to be ahead of a backup, but may have diverged from it. Normally, the member proves that it continues
/// the backup: either it knows that its own cluster uploaded the backup's last entry, or that entry is still in its log. Neither
/// holds if it received a snapshot from members that were rolled back.
fn lacks_proof(member: &DataSummary, backup: &DataSummary) -> bool {
    let has_end = |data_summary: &DataSummary| data_summary.samples.iter().any(|sample| sample.index == backup.index);
    let is_beyond_upload =
        (1..backup.index).contains(&member.uploaded_index) && backup.index <= applied_index_of(member);
    is_continuous_backup(backup) && is_beyond_upload && has_end(backup) && !has_end(member)
}

/// Only the summary of a continuous backup has a time. Those of members and snapshot files have none.
pub(crate) fn is_continuous_backup(data: &DataSummary) -> bool {
    data.unix_s != 0
}

fn is_child(child: &DataSummary, parent: &DataSummary) -> bool {
    let parent_id = child.timeline.map_or(0, |timeline| timeline.parent);
    parent_id != 0 && parent.timeline.is_some_and(|timeline| timeline.id == parent_id)
}

/// Whether a child has all that its parent has. That is known only of a member whose new timeline is not in the backup yet. A child
/// in the backup may be a copy's, and a member of the parent may have gone on, or have been rolled back.
fn continues(child: &DataSummary, parent: &DataSummary) -> bool {
    !is_continuous_backup(child)
        && is_continuous_backup(parent)
        && child.timeline.is_some_and(|timeline| parent.revision <= timeline.parted_revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::Timeline;
    use std::cmp::Ordering::{Equal, Greater, Less};

    fn data_summary(id: u64, parent: u64, term: u64, index: u64) -> DataSummary {
        let timeline = Some(Timeline { id, parent, id_entry_index: 3, parted_revision: 30, ..Timeline::default() });
        DataSummary { timeline, term, index, revision: 30, ..DataSummary::default() }
    }

    #[test]
    fn data_is_newer_only_if_it_has_every_committed_entry_of_the_other() {
        let sampled = |checksum, data_summary| DataSummary {
            samples: vec![EntrySample { index: 40, term: 2, checksum }],
            ..data_summary
        };
        let own = sampled(1, DataSummary { unapplied: 10, ..data_summary(7, 0, 2, 50) });
        for (other, wanted) in [
            (data_summary(7, 0, 2, 50), Some(Equal)),
            (data_summary(7, 0, 2, 51), Some(Greater)),
            (data_summary(7, 0, 2, 20), Some(Less)),
            (data_summary(7, 0, 3, 40), Some(Greater)),
            (sampled(1, data_summary(7, 0, 3, 90)), Some(Greater)),
            // These two were rolled back.
            (data_summary(7, 0, 3, 39), None),
            (sampled(2, data_summary(7, 0, 3, 90)), None),
            (data_summary(8, 0, 9, 99), None),
        ] {
            assert_eq!(
                (compare(&other, &own), compare(&own, &other)),
                (wanted, wanted.map(Ordering::reverse)),
                "{other:?}"
            );
        }
    }

    #[test]
    fn a_member_covers_a_backup_only_if_it_has_the_last_entry_or_has_uploaded_it() {
        let samples = vec![EntrySample { index: 40, term: 2, checksum: 1 }];
        let backup = DataSummary { unix_s: 100, samples: samples.clone(), ..data_summary(7, 0, 2, 40) };
        let order = |uploaded_index, samples| {
            compare(&DataSummary { uploaded_index, samples, ..data_summary(7, 0, 3, 90) }, &backup)
        };
        assert_eq!(
            [order(30, samples), order(40, Vec::new()), order(30, Vec::new())],
            [Some(Greater), Some(Greater), None]
        );
    }

    #[test]
    fn a_child_replaces_only_its_parents_backup_and_only_up_to_where_they_parted() {
        let (parent, child) = (data_summary(7, 0, 2, 50), data_summary(8, 7, 9, 5));
        let backup = |data_summary: &DataSummary| DataSummary { unix_s: 100, ..data_summary.clone() };
        assert_eq!(compare(&child, &backup(&parent)), Some(Greater));
        assert_eq!(compare(&child, &DataSummary { revision: 31, ..backup(&parent) }), None);
        assert_eq!((compare(&child, &parent), compare(&backup(&child), &parent)), (None, None));
    }
}
