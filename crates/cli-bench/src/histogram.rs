//! A log-linear histogram of latencies in nanoseconds.
//!
//! Invariant: a bucket is never wider than 1/128 of its lowest value, so every percentile is exact to 0.8 %. The
//! minimum, the maximum and the sum are exact.

/// The number of significant digits. With two, a bucket is at most 1/128 as wide as its lowest value.
const DIGITS: u8 = 2;

/// The largest value that a bucket can hold, about 73 minutes; larger ones are counted as this one. It bounds a
/// histogram to 37 KiB.
pub(crate) const VALUE_NS_MAX: u64 = (1 << 42) - 1;

/// The percentiles of every report: the name and the thousandths of all values at or below it.
const PERCENTILES: [(&str, u64); 4] = [("p50", 500), ("p90", 900), ("p99", 990), ("p99.9", 999)];

/// Counts of latencies, see the head of the file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Histogram {
    counts: hdrhistogram::Histogram<u64>,
    sum_ns: u128,
    max_ns: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        let counts = hdrhistogram::Histogram::new_with_max(VALUE_NS_MAX, DIGITS).expect("valid bounds");
        Self { counts, sum_ns: 0, max_ns: 0 }
    }
}

/// One line of the readable histogram: the values above the line before and up to `up_to_ns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) up_to_ns: u64,
    pub(crate) count: u64,
}

/// The upper bounds of the readable rows: 1, 2 and 5 of every power of ten, from one microsecond.
fn row_bound_ns(number: u32) -> u64 {
    [1_000, 2_000, 5_000][(number % 3) as usize] * 10u64.pow(number / 3)
}

impl Histogram {
    /// Counts one latency.
    pub(crate) fn record(&mut self, value_ns: u64) {
        let value_ns = value_ns.min(VALUE_NS_MAX);
        self.counts.saturating_record(value_ns);
        self.sum_ns += u128::from(value_ns);
        self.max_ns = self.max_ns.max(value_ns);
    }

    /// Adds all that `other` counted.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.counts.add(&other.counts).expect("the same bounds");
        self.sum_ns += other.sum_ns;
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    /// How many values were counted.
    pub(crate) fn count(&self) -> u64 {
        self.counts.len()
    }

    /// The largest value, exact up to [`VALUE_NS_MAX`]; 0 when empty.
    pub(crate) fn max_ns(&self) -> u64 {
        self.max_ns
    }

    /// The mean, rounded down; 0 when empty.
    pub(crate) fn mean_ns(&self) -> u64 {
        (self.sum_ns / u128::from(self.count().max(1))) as u64
    }

    /// The smallest bucket bound with at least `thousandths` of all values at or below it; 0 when empty.
    pub(crate) fn percentile_ns(&self, thousandths: u64) -> u64 {
        assert!(thousandths <= 1000, "a percentile is a part of the whole");
        self.counts.value_at_quantile(thousandths as f64 / 1_000.0).min(self.max_ns)
    }

    /// The times of every report, by name: the mean, the percentiles and the largest value, in nanoseconds.
    pub(crate) fn summary(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let percentiles = PERCENTILES.map(|(name, thousandths)| (name, self.percentile_ns(thousandths)));
        [("mean", self.mean_ns())].into_iter().chain(percentiles).chain([("max", self.max_ns)])
    }

    /// The counts in bounds that people count in (1, 2, 5, 10 … microseconds), from the first row in use to the last.
    /// A bucket that lies across a bound is counted below it.
    pub(crate) fn rows(&self) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        let mut number = 0;
        for bucket in self.counts.iter_recorded() {
            while row_bound_ns(number) < self.counts.lowest_equivalent(bucket.value_iterated_to()) {
                number += 1;
                if !rows.is_empty() {
                    rows.push(Row { up_to_ns: row_bound_ns(number), count: 0 });
                }
            }
            if rows.is_empty() {
                rows.push(Row { up_to_ns: row_bound_ns(number), count: 0 });
            }
            rows.last_mut().expect("a row was pushed above").count += bucket.count_at_value();
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_one_bucket_of_the_sorted_values() {
        let mut state = 0x5eed_u64;
        let mut histogram = Histogram::default();
        let mut values = Vec::new();
        for _ in 0..10_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let value = (state >> 33) >> ((state >> 20) % 20);
            histogram.record(value);
            values.push(value);
        }
        values.sort_unstable();
        for thousandths in [1, 10, 250, 500, 900, 990, 999, 1000] {
            let exact = values[(values.len() as u64 * thousandths).div_ceil(1000) as usize - 1];
            let given = histogram.percentile_ns(thousandths);
            assert!(given >= exact && given - exact <= exact / 128, "{thousandths}: {given} for {exact}");
        }
        assert_eq!(histogram.max_ns(), *values.last().unwrap());
        assert_eq!(histogram.mean_ns(), values.iter().sum::<u64>() / values.len() as u64);
    }

    #[test]
    fn small_counts_have_the_percentiles_one_expects() {
        let mut histogram = Histogram::default();
        assert_eq!((histogram.percentile_ns(999), histogram.mean_ns(), histogram.max_ns()), (0, 0, 0));
        histogram.record(7);
        assert_eq!((histogram.percentile_ns(1), histogram.percentile_ns(500), histogram.percentile_ns(999)), (7, 7, 7));
        for value in [1, 2, 3, 4, 5, 6, 8, 9, 10] {
            histogram.record(value);
        }
        assert_eq!(
            (histogram.percentile_ns(500), histogram.percentile_ns(900), histogram.percentile_ns(990)),
            (5, 9, 10)
        );
    }

    #[test]
    fn a_merge_equals_counting_in_one_place() {
        let (mut left, mut right, mut whole) = (Histogram::default(), Histogram::default(), Histogram::default());
        for value in 0..1000u64 {
            let value = value * value * 77;
            if value % 3 == 0 {
                left.record(value)
            } else {
                right.record(value)
            }
            whole.record(value);
        }
        left.merge(&right);
        assert_eq!(left, whole);
    }

    #[test]
    fn values_beyond_the_last_bucket_are_held_by_it() {
        let mut histogram = Histogram::default();
        histogram.record(u64::MAX);
        assert_eq!((histogram.max_ns(), histogram.percentile_ns(500)), (VALUE_NS_MAX, VALUE_NS_MAX));
        assert_eq!(histogram.rows(), [Row { up_to_ns: 5_000_000_000_000, count: 1 }]);
    }

    #[test]
    fn rows_start_and_end_in_use_and_lose_nothing() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.rows(), []);
        for value in [150_000, 160_000, 1_900_000, 200] {
            histogram.record(value);
        }
        let rows = histogram.rows();
        assert_eq!(rows.first(), Some(&Row { up_to_ns: 1_000, count: 1 }));
        assert_eq!(rows.last(), Some(&Row { up_to_ns: 2_000_000, count: 1 }));
        assert!(rows.contains(&Row { up_to_ns: 200_000, count: 2 }));
        assert!(rows.windows(2).all(|pair| pair[0].up_to_ns < pair[1].up_to_ns));
        assert_eq!(rows.iter().map(|row| row.count).sum::<u64>(), histogram.count());
    }
}
