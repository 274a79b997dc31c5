//! The objects of a Kubernetes cluster: their keys, their values, and the order in which they are written.
//!
//! Invariant: the object that write number `n` changes depends only on `n` and the number of nodes.

use crate::payload::{below, mix};
use bytes::Bytes;
use quorate_store::kv::range::prefix_end;

/// Each API server has one connection to the store.
pub(crate) const API_SERVERS: usize = 3;
/// The most writes that are under way at a time.
pub(crate) const WRITERS: usize = 1024;

/// The order of the kinds repeats after a time in which each node writes each kind a whole number of times.
const CYCLE_S: u64 = 300;

/// Successive writes of a kind are this many objects apart. A prime above any number of objects visits them all in
/// turn.
const STRIDE: u64 = 1_000_000_007;

const OBJECTS_PER_NAMESPACE: u64 = 100;

/// The pods that one page of a list holds.
pub(crate) const PAGE_PODS: u64 = 500;

/// A value alternates between these words and random digits. That mixture compresses to about a third.
const WORDS: [&str; 16] = [
    "imagePullPolicy",
    "resourceVersion",
    "ownerReferences",
    "nodeSelectorTerms",
    "readinessProbe",
    "volumeMounts",
    "tolerationSeconds",
    "securityContext",
    "ephemeral-storage",
    "observedGeneration",
    "pod-template-hash",
    "holderIdentity",
    "creationTimestamp",
    "priorityClassName",
    "restartPolicy",
    "allocatable",
];

/// A kind of object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The object by which a node reports that it is alive. It is not a lease of the store.
    Lease,
    Node,
    Pod,
    /// Each write of an event creates a key.
    Event,
}

/// What a node adds to the load for one kind.
struct KindProfile {
    name: &'static str,
    stored: u64,
    value_bytes: usize,
    write_period_s: u64,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Lease, Self::Node, Self::Pod, Self::Event];

    /// The kinds that exist before the run, and that the API servers watch.
    pub(crate) const STORED: [Self; 3] = [Self::Lease, Self::Node, Self::Pod];

    fn profile(self) -> KindProfile {
        match self {
            Self::Lease => KindProfile { name: "lease", stored: 1, value_bytes: 450, write_period_s: 10 },
            Self::Node => KindProfile { name: "node", stored: 1, value_bytes: 8_000, write_period_s: 300 },
            Self::Pod => KindProfile { name: "pod", stored: 10, value_bytes: 5_000, write_period_s: 25 },
            Self::Event => KindProfile { name: "event", stored: 0, value_bytes: 700, write_period_s: 50 },
        }
    }

    fn writes_per_cycle(self) -> u64 {
        CYCLE_S / self.profile().write_period_s
    }
}

/// How many objects a cluster of this size has before the run.
pub(crate) fn stored_objects(nodes: u64) -> u64 {
    Kind::STORED.iter().map(|kind| kind.profile().stored * nodes).sum()
}

/// How many writes of all kinds a cluster of this size makes each second.
pub(crate) fn writes_per_second(nodes: u64) -> f64 {
    (Kind::ALL.map(Kind::writes_per_cycle).iter().sum::<u64>() * nodes) as f64 / CYCLE_S as f64
}

/// One object, by its number among those of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(crate) kind: Kind,
    pub(crate) number: u64,
}

/// Makes the keys and values of one cluster.
#[derive(Debug)]
pub(crate) struct Objects {
    nodes: u64,
    key_prefix: String,
    seed: u64,
    /// The writes of one cycle in their order, each with its number among the cycle's writes of the same kind.
    cycle: Vec<(Kind, u64)>,
}

impl Objects {
    pub(crate) fn new(nodes: u64, key_prefix: &str, seed: u64) -> Self {
        let writes_of = |kind: Kind| (0..kind.writes_per_cycle()).map(move |ordinal| (kind, ordinal));
        let mut cycle: Vec<_> = Kind::ALL.into_iter().flat_map(writes_of).collect();
        cycle.sort_by_key(|(kind, ordinal)| ordinal * kind.profile().write_period_s);
        Self { nodes, key_prefix: key_prefix.to_owned(), seed, cycle }
    }

    /// How many objects of the kind exist before the run.
    pub(crate) fn count(&self, kind: Kind) -> u64 {
        kind.profile().stored * self.nodes
    }

    /// All objects that exist before the run, kind by kind.
    pub(crate) fn stored(&self) -> impl Iterator<Item = Object> {
        Kind::STORED.into_iter().flat_map(|kind| (0..self.count(kind)).map(move |number| Object { kind, number }))
    }

    /// The object that write number `write` of the run changes or creates.
    pub(crate) fn written_by(&self, write: u64) -> Object {
        let length = self.cycle.len() as u64;
        let (kind, ordinal) = self.cycle[(write % length) as usize];
        let earlier = write / length * kind.writes_per_cycle() + ordinal;
        let number = match self.count(kind) {
            0 => earlier,
            count => earlier % count * STRIDE % count,
        };
        Object { kind, number }
    }

    /// The first pod of page number `page`. The page is full unless the cluster has too few pods.
    pub(crate) fn first_of_page(&self, page: u64) -> Object {
        let choices = self.count(Kind::Pod).saturating_sub(PAGE_PODS) + 1;
        Object { kind: Kind::Pod, number: below(mix(mix(self.seed) ^ page), choices) }
    }

    /// The first key of the kind, and the key after its last.
    pub(crate) fn range(&self, kind: Kind) -> (Bytes, Bytes) {
        let prefix = self.prefix(kind);
        let end = prefix_end(prefix.as_bytes());
        (prefix.into(), end.into())
    }

    /// The keys of a kind sort by their numbers.
    pub(crate) fn key(&self, Object { kind, number }: Object) -> String {
        let namespace = number / OBJECTS_PER_NAMESPACE;
        format!("{}team-{namespace:05}/{}-{number:07}", self.prefix(kind), kind.profile().name)
    }

    /// A value for the object. Each `version` gives other bytes.
    pub(crate) fn value(&self, Object { kind, number }: Object, version: u64) -> Vec<u8> {
        let length = kind.profile().value_bytes;
        let mut state =
            [kind as u64, number, version].into_iter().fold(mix(self.seed), |state, part| mix(state ^ part));
        let mut value = Vec::with_capacity(length + 32);
        while value.len() < length {
            state = mix(state.wrapping_add(STRIDE));
            value.extend_from_slice(WORDS[below(state, WORDS.len() as u64) as usize].as_bytes());
            value.extend((0..8).map(|digit| b"0123456789abcdef"[(state >> (4 * digit)) as usize % 16]));
        }
        value.truncate(length);
        value
    }

    fn prefix(&self, kind: Kind) -> String {
        format!("{}kubernetes/{}s/", self.key_prefix, kind.profile().name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};
    use std::io::Write;

    #[test]
    fn each_kind_is_written_at_its_rate_and_evenly() {
        let objects = Objects::new(30, "bench/", 0);
        let mut writes = BTreeMap::<Object, u64>::new();
        // In 1,500 s every object has a whole number of turns.
        for write in 0..(writes_per_second(30) * 1500.0).round() as u64 {
            *writes.entry(objects.written_by(write)).or_default() += 1;
        }

        for (kind, count, each) in
            [(Kind::Lease, 30, 150), (Kind::Node, 30, 5), (Kind::Pod, 300, 6), (Kind::Event, 900, 1)]
        {
            let found: Vec<_> = writes.iter().filter(|(object, _)| object.kind == kind).collect();
            assert_eq!(found.len(), count, "{kind:?}");
            assert!(found.iter().all(|(object, writes)| object.number < count as u64 && **writes == each), "{kind:?}");
        }
    }

    #[test]
    fn keys_are_sorted_and_lie_in_the_range_of_their_kind() {
        let objects = Objects::new(120, "bench/", 0);
        let keys: Vec<String> = objects.stored().map(|object| objects.key(object)).collect();
        assert_eq!(keys.len() as u64, stored_objects(120));
        assert_eq!(keys[keys.len() - 1], "bench/kubernetes/pods/team-00011/pod-0001199");
        assert!(keys.is_sorted_by(|before, after| before < after));

        for (kind, count) in [(Kind::Lease, 120), (Kind::Node, 120), (Kind::Pod, 1200), (Kind::Event, 0)] {
            let (first, end) = objects.range(kind);
            assert_eq!(keys.iter().filter(|key| (&first[..]..&end[..]).contains(&key.as_bytes())).count(), count);
        }
    }

    #[test]
    fn pages_are_full_if_there_are_enough_pods() {
        let firsts = |nodes| {
            let objects = Objects::new(nodes, "bench/", 0);
            (0..1000).map(|page| objects.first_of_page(page).number).collect::<BTreeSet<_>>()
        };
        assert_eq!(firsts(51), (0..=10).collect());
        assert_eq!(firsts(1), BTreeSet::from([0]));
    }

    #[test]
    fn values_differ_and_compress_to_about_a_third() {
        let objects = Objects::new(10, "bench/", 0);
        for (kind, length) in [(Kind::Lease, 450), (Kind::Node, 8_000), (Kind::Pod, 5_000), (Kind::Event, 700)] {
            let values: BTreeSet<_> =
                (0..25).map(|ordinal| objects.value(Object { kind, number: ordinal % 5 }, ordinal / 5)).collect();
            assert_eq!(values.len(), 25, "{kind:?}");
            assert!(values.iter().all(|value| value.len() == length), "{kind:?}");

            let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::default());
            values.iter().for_each(|value| encoder.write_all(value).unwrap());
            let ratio = (25 * length) as f64 / encoder.finish().unwrap().len() as f64;
            assert!((2.5..3.8).contains(&ratio), "{kind:?}: {ratio}");
        }
    }
}
