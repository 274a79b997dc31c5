//! Adds up the keys, bytes and history of each directory below a prefix.
//!
//! The walk releases the lock between turns, so under writes the figures are not those of one revision.

use crate::kv::range::KeyRange;
use crate::mvcc::state::{Core, TURN_WORK, key_work};
use crate::storage::key_index::Versions;
use bytes::Bytes;
use quorate_proto::quoratepb::{PrefixUsage, UsageResponse};
use std::cmp::Reverse;
use std::ops::ControlFlow;

/// The most directories in a response.
const ENTRIES_MAX: usize = 500;
/// A slash that comes later than this in a key makes no directory. This bounds the size of a response.
const NAME_BYTES_MAX: usize = 1_024;

/// The figures that a walk has gathered.
#[derive(Default)]
struct Directories {
    /// The largest directories so far. The last entry is the one that the walk is in.
    largest: Vec<PrefixUsage>,
    /// The keys that are in no directory.
    loose: PrefixUsage,
    total: PrefixUsage,
    omitted: u64,
}

pub(super) fn usage(core: &Core, prefix: &Bytes) -> UsageResponse {
    let mut directories = Directories::default();
    let mut range = KeyRange::of_prefix(prefix);
    loop {
        let (mut work, mut resume) = (0, None);
        core.state.read().index.walk(&range, &mut |key, versions| {
            if work >= TURN_WORK {
                resume = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            work += key_work(key) + versions.len() as u64;
            directories.add(directory_of(key, prefix.len()), &usage_of(key, versions));
            ControlFlow::Continue(())
        });

        let Some(next) = resume else { return directories.finish(prefix) };
        range.start = next;
    }
}

/// Returns the start of a key up to the first slash after the prefix. A slash right after the prefix is skipped, so that the
/// directories below "" and "/registry" are "/registry/" and "/registry/pods/".
fn directory_of(key: &[u8], prefix_bytes: usize) -> Option<&[u8]> {
    let rest = key.get(prefix_bytes + 1..key.len().min(NAME_BYTES_MAX))?;
    Some(&key[..prefix_bytes + 2 + rest.iter().position(|&byte| byte == b'/')?])
}

fn usage_of(key: &[u8], versions: Versions<'_>) -> PrefixUsage {
    let current = versions.last().filter(|version| !version.is_deletion());
    let old = 0..versions.len() - usize::from(current.is_some());
    PrefixUsage {
        prefix: Bytes::new(),
        keys: u64::from(current.is_some()),
        bytes: current.map_or(0, |version| version.stored_bytes(key)),
        old_versions: old.len() as u64,
        old_bytes: versions.range(old).map(|version| u64::from(version.location.length)).sum(),
    }
}

fn add(sum: &mut PrefixUsage, part: &PrefixUsage) {
    sum.keys += part.keys;
    sum.bytes += part.bytes;
    sum.old_versions += part.old_versions;
    sum.old_bytes += part.old_bytes;
}

impl Directories {
    /// Adds one key. The keys of a directory come in a row, so only the last entry can still grow.
    fn add(&mut self, directory: Option<&[u8]>, key: &PrefixUsage) {
        add(&mut self.total, key);
        let Some(directory) = directory else { return add(&mut self.loose, key) };

        match self.largest.last_mut() {
            Some(last) if last.prefix == directory => add(last, key),
            _ => {
                if self.largest.len() >= 2 * ENTRIES_MAX {
                    self.keep_largest();
                }
                self.largest.push(PrefixUsage { prefix: Bytes::copy_from_slice(directory), ..*key });
            }
        }
    }

    fn keep_largest(&mut self) {
        self.largest.sort_by_key(|entry| Reverse(entry.bytes + entry.old_bytes));
        self.omitted += self.largest.len().saturating_sub(ENTRIES_MAX) as u64;
        self.largest.truncate(ENTRIES_MAX);
    }

    fn finish(mut self, prefix: &Bytes) -> UsageResponse {
        if self.loose.keys + self.loose.old_versions > 0 {
            self.largest.push(PrefixUsage { prefix: prefix.clone(), ..self.loose });
        }
        self.keep_largest();

        let total = Some(PrefixUsage { prefix: prefix.clone(), ..self.total });
        UsageResponse { entries: self.largest, total, omitted: self.omitted, ..UsageResponse::default() }
    }
}
