//! Adds up the keys, bytes and history of each directory or key below a prefix.
//!
//! The walk releases the lock between turns, so under writes the figures are not those of one revision.

use crate::kv::range::KeyRange;
use crate::mvcc::state::{Core, TURN_WORK, key_work};
use crate::storage::key_index::Versions;
use bytes::Bytes;
use quorate_proto::quoratepb::usage_request::Order;
use quorate_proto::quoratepb::{PrefixUsage, UsageRequest, UsageResponse};
use std::cmp::Reverse;
use std::ops::ControlFlow;

/// The most entries in a response.
const ENTRIES_MAX: usize = 500;
/// A slash that comes later than this in a key makes no directory, and a longer key is truncated. This bounds the size of a response.
const NAME_BYTES_MAX: usize = 1_024;

/// The figures that a walk has gathered.
#[derive(Default)]
struct Directories {
    order: Order,
    /// The largest directories or keys so far. The last entry is the directory that the walk is in.
    largest: Vec<PrefixUsage>,
    /// The keys that are in no directory.
    loose: PrefixUsage,
    total: PrefixUsage,
    omitted: u64,
}

pub(super) fn usage(core: &Core, request: &UsageRequest) -> UsageResponse {
    let prefix = &request.prefix;
    let mut directories = Directories { order: request.order(), ..Directories::default() };
    let mut range = KeyRange::of_prefix(prefix);
    loop {
        let (mut work, mut resume) = (0, None);
        core.state.read().index.walk(&range, &mut |key, versions| {
            if work >= TURN_WORK {
                resume = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            work += key_work(key) + versions.len() as u64;
            match request.keys {
                true => directories.add_key(key, &usage_of(key, versions)),
                false => directories.add(directory_of(key, prefix.len()), &usage_of(key, versions)),
            }
            ControlFlow::Continue(())
        });

        let Some(next) = resume else { return directories.finish(request) };
        range.start = next;
    }
}

/// Returns the start of a key up to the first slash after the prefix. A slash right after the prefix is skipped, so that the
/// directories below "" and "/app" are "/app/" and "/app/jobs/".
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

fn weight(order: Order, usage: &PrefixUsage) -> u64 {
    match order {
        Order::Space => usage.bytes + usage.old_bytes,
        Order::Bytes => usage.bytes,
        Order::Versions => usage.old_versions,
    }
}

impl Directories {
    /// Adds one key. The keys of a directory come in a row, so only the last entry can still grow.
    fn add(&mut self, directory: Option<&[u8]>, key: &PrefixUsage) {
        add(&mut self.total, key);
        let Some(directory) = directory else { return add(&mut self.loose, key) };

        match self.largest.last_mut() {
            Some(last) if last.prefix == directory => add(last, key),
            _ => self.push(directory, key),
        }
    }

    /// Adds one key as an entry of its own. Most keys of a large store cannot make the list, and are not copied.
    fn add_key(&mut self, name: &[u8], key: &PrefixUsage) {
        add(&mut self.total, key);

        // After the first cut, the list begins with `ENTRIES_MAX` sorted entries.
        if self.omitted > 0 && weight(self.order, key) <= weight(self.order, &self.largest[ENTRIES_MAX - 1]) {
            self.omitted += 1;
        } else {
            self.push(&name[..name.len().min(NAME_BYTES_MAX)], key);
        }
    }

    fn push(&mut self, name: &[u8], usage: &PrefixUsage) {
        if self.largest.len() >= 2 * ENTRIES_MAX {
            self.keep_largest();
        }
        self.largest.push(PrefixUsage { prefix: Bytes::copy_from_slice(name), ..*usage });
    }

    fn keep_largest(&mut self) {
        self.largest.sort_by_key(|entry| Reverse(weight(self.order, entry)));
        self.omitted += self.largest.len().saturating_sub(ENTRIES_MAX) as u64;
        self.largest.truncate(ENTRIES_MAX);
    }

    fn finish(mut self, UsageRequest { prefix, keys, .. }: &UsageRequest) -> UsageResponse {
        if self.loose.keys + self.loose.old_versions > 0 {
            self.largest.push(PrefixUsage { prefix: prefix.clone(), ..self.loose });
        }
        self.keep_largest();

        let total = Some(PrefixUsage { prefix: prefix.clone(), ..self.total });
        let Self { largest: entries, omitted, order, .. } = self;
        UsageResponse { header: None, entries, total, omitted, keys: *keys, order: order as i32 }
    }
}
