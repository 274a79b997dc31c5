//! Sorts a range response exactly as etcd does, including the order of equal elements.
//!
//! etcd uses Go's `sort.Sort`, which is not stable: the order of two keys with, say, the same version depends on the
//! algorithm. Clients compare the responses of different servers, so this module produces the same permutation. The
//! algorithm is pattern-defeating quicksort (Orson Peters, arXiv:2106.05123) with the parameters that Go's
//! documentation and behaviour show. `testdata/tie_order.txt` holds permutations that a Go program printed.

use std::cmp::Ordering;

/// Up to this many elements insertion sort is used.
const INSERTION_MAX: usize = 12;
/// The minimum length of a slice whose pivot is a pseudo-median of nine elements.
const NINTHER_MIN: usize = 50;
/// The number of swaps during pivot selection that indicates descending order.
const SWAPS_MAX: usize = 4 * 3;
/// The most misplaced elements that `repair` moves in a nearly sorted slice.
const PARTIAL_STEPS_MAX: usize = 5;
/// The minimum length of a slice in which `repair` moves elements.
const PARTIAL_LENGTH_MIN: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hint {
    Unknown,
    Increasing,
    Decreasing,
}

/// Sorts as Go's `sort.Sort` would with `less`.
pub(crate) fn sort<T>(data: &mut [T], less: &mut dyn FnMut(&T, &T) -> bool) {
    let length = data.len();
    let limit = (usize::BITS - length.leading_zeros()) as usize;
    Sorter { data, less }.quick(0, length, limit);
}

/// Sorts by a key, ascending or descending (Go: `sort.Sort`, `sort.Sort(sort.Reverse(..))`).
pub(crate) fn sort_by<T>(data: &mut [T], descending: bool, compare: &dyn Fn(&T, &T) -> Ordering) {
    if descending {
        sort(data, &mut |left, right| compare(right, left).is_lt());
    } else {
        sort(data, &mut |left, right| compare(left, right).is_lt());
    }
}

struct Sorter<'a, T> {
    data: &'a mut [T],
    less: &'a mut dyn FnMut(&T, &T) -> bool,
}

impl<T> Sorter<'_, T> {
    fn less(&mut self, left: usize, right: usize) -> bool {
        (self.less)(&self.data[left], &self.data[right])
    }

    fn insertion(&mut self, from: usize, to: usize) {
        for next in from + 1..to {
            self.swap_while_less((from + 1..=next).rev());
        }
    }

    /// Swaps the element at each of `places` with its predecessor, and stops at the first pair that is in order.
    fn swap_while_less(&mut self, places: impl Iterator<Item = usize>) {
        for place in places {
            if !self.less(place, place - 1) {
                return;
            }
            self.data.swap(place, place - 1);
        }
    }

    fn sift_down(&mut self, low: usize, high: usize, first: usize) {
        let mut root = low;
        loop {
            let mut child = 2 * root + 1;
            if child >= high {
                return;
            }
            if child + 1 < high && self.less(first + child, first + child + 1) {
                child += 1;
            }
            if !self.less(first + root, first + child) {
                return;
            }
            self.data.swap(first + root, first + child);
            root = child;
        }
    }

    fn heap(&mut self, from: usize, to: usize) {
        let length = to - from;
        if length > 1 {
            for root in (0..=(length - 1) / 2).rev() {
                self.sift_down(root, length, from);
            }
        }
        for last in (0..length).rev() {
            self.data.swap(from, from + last);
            self.sift_down(0, last, from);
        }
    }

    fn quick(&mut self, mut from: usize, mut to: usize, mut limit: usize) {
        let (mut was_balanced, mut was_partitioned) = (true, true);
        loop {
            let length = to - from;
            if length <= INSERTION_MAX {
                return self.insertion(from, to);
            }
            if limit == 0 {
                return self.heap(from, to);
            }

            if !was_balanced {
                self.break_patterns(from, to);
                limit -= 1;
            }
            let (mut pivot, mut hint) = self.choose_pivot(from, to);
            if hint == Hint::Decreasing {
                self.data[from..to].reverse();
                pivot = (to - 1) - (pivot - from);
                hint = Hint::Increasing;
            }
            if was_balanced && was_partitioned && hint == Hint::Increasing && self.repair(from, to) {
                return;
            }

            if from > 0 && !self.less(from - 1, pivot) {
                from = self.partition_equal(from, to, pivot);
                continue;
            }

            let (middle, already) = self.partition(from, to, pivot);
            was_partitioned = already;
            let (left, right) = (middle - from, to - middle);
            let balance = length / 8;
            if left < right {
                was_balanced = left >= balance;
                self.quick(from, middle, limit);
                from = middle + 1;
            } else {
                was_balanced = right >= balance;
                self.quick(middle + 1, to, limit);
                to = middle;
            }
        }
    }

    /// Moves the elements that are less than the pivot before it. Returns the pivot's index, and whether the slice was
    /// already partitioned.
    fn partition(&mut self, from: usize, to: usize, pivot: usize) -> (usize, bool) {
        let (behind, has_moved) = self.split(from, to, pivot, |sorter, at| sorter.less(at, from));
        self.data.swap(behind - 1, from);
        (behind - 1, !has_moved)
    }

    /// Partitions into elements equal to the pivot and greater elements. Returns the index of the first greater one.
    fn partition_equal(&mut self, from: usize, to: usize, pivot: usize) -> usize {
        self.split(from, to, pivot, |sorter, at| !sorter.less(from, at)).0
    }

    /// Moves the pivot to `from`, followed by the elements that satisfy `goes_first`. Returns the index at which the
    /// other elements start, and whether any elements were swapped.
    fn split(
        &mut self,
        from: usize,
        to: usize,
        pivot: usize,
        goes_first: impl Fn(&mut Self, usize) -> bool,
    ) -> (usize, bool) {
        self.data.swap(from, pivot);
        let (mut low, mut high, mut has_moved) = (from + 1, to - 1, false);
        loop {
            while low <= high && goes_first(self, low) {
                low += 1;
            }
            while low <= high && !goes_first(self, high) {
                high -= 1;
            }
            if low > high {
                return (low, has_moved);
            }
            self.data.swap(low, high);
            (low, high, has_moved) = (low + 1, high - 1, true);
        }
    }

    /// Tries to sort a nearly sorted slice by partial insertion sort. Returns whether the slice is sorted.
    fn repair(&mut self, from: usize, to: usize) -> bool {
        let mut at = from + 1;
        for _ in 0..PARTIAL_STEPS_MAX {
            while at < to && !self.less(at, at - 1) {
                at += 1;
            }
            if at == to {
                return true;
            }
            if to - from < PARTIAL_LENGTH_MIN {
                return false;
            }
            self.data.swap(at, at - 1);
            self.swap_while_less((from + 1..at).rev());
            self.swap_while_less(at + 1..to);
        }
        false
    }

    /// Scatters three elements to break patterns that cause unbalanced partitions. The length is the only random seed.
    fn break_patterns(&mut self, from: usize, to: usize) {
        let length = to - from;
        if length < 8 {
            return;
        }

        let mut random = length as u64;
        let modulus = 1usize << (usize::BITS - length.leading_zeros());
        let middle = from + (length / 4) * 2;
        for offset in 0..3 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let mut other = (random as usize) & (modulus - 1);
            if other >= length {
                other -= length;
            }
            self.data.swap(middle - 1 + offset, from + other);
        }
    }

    fn choose_pivot(&mut self, from: usize, to: usize) -> (usize, Hint) {
        let length = to - from;
        let mut swaps = 0;
        let (mut low, mut middle, mut high) = (from + length / 4, from + length / 4 * 2, from + length / 4 * 3);
        if length >= 8 {
            if length >= NINTHER_MIN {
                low = self.median(low - 1, low, low + 1, &mut swaps);
                middle = self.median(middle - 1, middle, middle + 1, &mut swaps);
                high = self.median(high - 1, high, high + 1, &mut swaps);
            }
            middle = self.median(low, middle, high, &mut swaps);
        }
        match swaps {
            0 => (middle, Hint::Increasing),
            SWAPS_MAX => (middle, Hint::Decreasing),
            _ => (middle, Hint::Unknown),
        }
    }

    fn order(&mut self, low: usize, high: usize, swaps: &mut usize) -> (usize, usize) {
        if self.less(high, low) {
            *swaps += 1;
            return (high, low);
        }
        (low, high)
    }

    fn median(&mut self, low: usize, middle: usize, high: usize, swaps: &mut usize) -> usize {
        let (low, middle) = self.order(low, middle, swaps);
        let (middle, _) = self.order(middle, high, swaps);
        let (_, middle) = self.order(low, middle, swaps);
        middle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line has the direction, the keys, a `|`, and the original index of each element after Go's `sort.Sort`.
    #[test]
    fn gives_the_permutations_of_go() {
        let script = include_str!("../../testdata/tie_order.txt");
        let mut cases = 0;
        for line in script.lines().filter(|line| !line.starts_with('#')) {
            let (direction, rest) = line.split_once(' ').unwrap();
            let (keys, want) = rest.split_once('|').unwrap();
            let numbers = |text: &str| -> Vec<u32> { text.split_whitespace().map(|n| n.parse().unwrap()).collect() };
            let mut elements: Vec<(u32, u32)> =
                numbers(keys).into_iter().enumerate().map(|(place, key)| (key, place as u32)).collect();
            sort_by(&mut elements, direction == "descend", &|left, right| left.0.cmp(&right.0));
            let got: Vec<u32> = elements.iter().map(|element| element.1).collect();
            assert_eq!(got, numbers(want), "{direction} {keys}");
            cases += 1;
        }
        assert!(cases > 300);
    }
}
