//! Promotions of learners that were refused, by etcd's reasons.
//!
//! Invariant: the reasons are a fixed few, so that no caller can make the page grow.

use super::Counter;

/// Pairs of the error message that the caller gets, and the reason in etcd's metric.
const REASONS: [(&str, &str); 4] = [
    (
        "etcdserver: can only promote a learner member which is in sync with leader",
        "etcdserver: can only promote a learner member which is in sync with leader",
    ),
    ("etcdserver: can only promote a learner member", "membership: can only promote a learner member"),
    ("etcdserver: member not found", "membership: ID not found"),
    (
        "etcdserver: re-configuration failed due to not enough started members",
        "etcdserver: re-configuration failed due to not enough started members",
    ),
];

/// The reason for every failure that has nothing to do with the learner, such as a cluster without a leader.
const OTHER: &str = "other";

#[derive(Debug, Default)]
pub struct RefusedPromotions {
    known: [Counter; REASONS.len()],
    other: Counter,
}

impl RefusedPromotions {
    /// Counts a promotion that was refused with this error message.
    pub fn count(&self, message: &str) {
        let counter = REASONS.iter().position(|(told, _)| *told == message).map_or(&self.other, |at| &self.known[at]);
        counter.increment();
    }

    /// Returns each reason that has occurred, with its count.
    pub fn occurring(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let names = REASONS.iter().map(|(_, name)| *name).chain([OTHER]);
        names.zip(self.known.iter().chain([&self.other]).map(Counter::get)).filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_etcds() {
        let refused = RefusedPromotions::default();
        assert_eq!(refused.occurring().count(), 0);
        for message in ["etcdserver: member not found", "etcdserver: no leader", "etcdserver: member not found"] {
            refused.count(message);
        }
        let occurred: Vec<_> = refused.occurring().collect();
        assert_eq!(occurred, [("membership: ID not found", 2), ("other", 1)]);
    }
}
