//! Orders values that need not fit into memory together.
//!
//! The values are sorted by as long a beginning as fits. Those that are still equal are read again, and sorted by their
//! next part. Most values differ early, so one pass is the rule.

use crate::error::Error;
use bytes::Bytes;

/// Returns a rank for each value, which is lower for a lower value and equal for an equal one. `lengths` are at least
/// those of the values, and `read` returns the value at a position. About `bytes_max` of them are held at a time.
pub(super) fn ranks(
    lengths: &[u32],
    bytes_max: usize,
    read: impl Fn(usize) -> Result<Bytes, Error>,
) -> Result<Vec<i64>, Error> {
    let mut ranks = vec![0; lengths.len()];
    let mut ties = vec![(Vec::from_iter(0..lengths.len()), 0)];
    while let Some((tied, offset)) = ties.pop() {
        let all_fit = tied.iter().map(|&position| lengths[position] as usize).sum::<usize>() <= bytes_max;
        let width = if all_fit { usize::MAX } else { bytes_max.div_ceil(tied.len()) };
        let part = |position| {
            let rest = read(position)?.slice(offset..);
            // A slice would keep the whole value in memory.
            Ok((if all_fit { rest } else { Bytes::copy_from_slice(&rest[..width.min(rest.len())]) }, position))
        };
        let mut parts = tied.into_iter().map(part).collect::<Result<Vec<_>, Error>>()?;
        parts.sort_unstable();

        let mut lower = 0;
        for equal in parts.chunk_by(|left, right| left.0 == right.0) {
            equal.iter().for_each(|&(_, position)| ranks[position] += lower);
            lower += equal.len() as i64;
            if equal.len() > 1 && equal[0].0.len() == width {
                ties.push((equal.iter().map(|&(_, position)| position).collect(), offset + width));
            }
        }
    }
    Ok(ranks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rank_counts_the_lower_values_however_little_memory_there_is() {
        let values = ["same end", "", "same", "b", "same end", "same beginning", "a", "", "same e", "same ending"];
        let lengths = values.map(|value| value.len() as u32);
        let expected = values.map(|value| values.iter().filter(|&&other| other < value).count() as i64);
        for bytes_max in 1..80 {
            assert_eq!(ranks(&lengths, bytes_max, |position| Ok(values[position].into())).unwrap(), expected);
        }
    }
}
