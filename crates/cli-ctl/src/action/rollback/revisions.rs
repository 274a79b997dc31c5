//! The revisions that `--undo` names.

use std::ops::RangeInclusive;

use quorate_cli_common::failure::Failure;

/// At least one revision, in ascending ranges that do not overlap.
pub(super) struct Revisions(Vec<RangeInclusive<i64>>);

impl Revisions {
    /// Reads the values of the flag. Each is a list of revisions and ranges, in any order.
    pub(super) fn read<'a>(values: impl Iterator<Item = &'a str>) -> Result<Self, Failure> {
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            let (first, last): (i64, i64) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
            // Revision 1 is the empty store, and no write.
            (1 < first && first <= last).then_some(first..=last)
        };
        let ranges: Option<Vec<_>> = values.flat_map(|value| value.split(',')).map(range).collect();
        let Some(mut ranges) = ranges.filter(|ranges| !ranges.is_empty()) else {
            return Err(Failure::arguments(
                "--undo takes the revision of a write, such as 972, or several, such as 972,975,980-984",
            ));
        };

        ranges.sort_by_key(|range| *range.start());
        ranges.dedup_by(|later, earlier| {
            let overlaps = later.start() <= earlier.end();
            if overlaps {
                *earlier = *earlier.start()..=*earlier.end().max(later.end());
            }
            overlaps
        });
        Ok(Self(ranges))
    }

    pub(super) fn first(&self) -> i64 {
        *self.0[0].start()
    }

    pub(super) fn last(&self) -> i64 {
        *self.0[self.0.len() - 1].end()
    }

    pub(super) fn contains(&self, revision: i64) -> bool {
        let position = self.0.partition_point(|range| *range.end() < revision);
        self.0.get(position).is_some_and(|range| range.contains(&revision))
    }
}

/// Returns the value of `--undo` for ascending revisions.
pub(crate) fn undo_list(revisions: &[i64]) -> String {
    let text = |run: &[i64]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    revisions.chunk_by(|earlier, later| earlier + 1 == *later).map(text).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_may_overlap_and_come_in_any_order() {
        let revisions = Revisions::read(["12, 4-9,5-6", "2,9-10"].into_iter()).unwrap();
        let contained: Vec<i64> = (0..20).filter(|&revision| revisions.contains(revision)).collect();
        assert_eq!((undo_list(&contained).as_str(), revisions.first(), revisions.last()), ("2,4-10,12", 2, 12));
    }
}
