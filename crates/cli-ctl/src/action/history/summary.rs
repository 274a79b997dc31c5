//! What one revision wrote below a prefix, and lists of such summaries with a bound in bytes.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use bytes::Bytes;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::{Format, write_out};
use quorate_go_compat::{counted, escape, quote};
use quorate_proto::mvccpb::{Event, event::EventType};
use quorate_proto::quoratepb::KeyVersion;

use super::{author_json, print_line};

/// How many keys of a revision are named.
const KEYS_MAX: usize = 3;
/// About three million revisions with short keys.
const LIST_BYTES_MAX: usize = 1 << 30;

/// The puts and deletions of one revision below the prefix.
#[derive(Default)]
pub(super) struct Summary {
    /// The revision and its author, without a value.
    pub(super) origin: KeyVersion,
    puts: u64,
    deletions: u64,
    pub(super) first_keys: Vec<Bytes>,
}

impl Summary {
    /// Returns what a backup and a cluster must agree on.
    pub(super) fn outline(&self) -> (i64, i64, u64, u64) {
        (self.origin.revision, self.origin.unix_s, self.puts, self.deletions)
    }

    /// Returns about how much memory it needs.
    pub(super) fn bytes(&self) -> usize {
        let keys: usize = self.first_keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum();
        size_of::<Self>() + self.origin.user.len() + self.origin.address.len() + keys
    }

    pub(super) fn print(&self, format: Format) -> Result<(), Failure> {
        if format == Format::Json {
            let mut object = author_json(&self.origin);
            (object["put"], object["deleted"]) = (self.puts.into(), self.deletions.into());
            object["first_keys"] = self.first_keys.iter().map(|key| escape(key)).collect();
            return write_out(format!("{object}\n").as_bytes());
        }

        let count = |(verb, count)| (count > 0).then(|| format!("{verb} {}", counted(count, "key")));
        let counts: Vec<String> =
            [("put", self.puts), ("deleted", self.deletions)].into_iter().filter_map(count).collect();
        let keys: Vec<String> = self.first_keys.iter().map(|key| quote(key)).collect();
        let more = if self.puts + self.deletions > KEYS_MAX as u64 { ", ..." } else { "" };
        print_line(&self.origin, &format!("{}: {}{more}", counts.join(" and "), keys.join(", ")))
    }
}

/// The bytes of a list of summaries.
#[derive(Default)]
pub(super) struct Size(usize);

impl Size {
    pub(super) fn add(&mut self, bytes: usize) {
        self.0 += bytes;
    }

    fn fits(&self) -> bool {
        self.0 <= LIST_BYTES_MAX
    }

    pub(super) fn ensure_fits(&self) -> Result<()> {
        let gib = LIST_BYTES_MAX >> 30;
        ensure!(self.fits(), "the list needs more than {gib} GiB of memory. Give a longer prefix, or a later --since");
        Ok(())
    }
}

/// Collects events into the summaries of their revisions.
#[derive(Default)]
pub(super) struct Summaries {
    by_revision: BTreeMap<i64, Summary>,
    size: Size,
}

impl Summaries {
    /// Counts an event. Its `origin` may be empty. Above the bound, nothing is kept any more, and [`Self::finish`] fails.
    pub(super) fn record(&mut self, event: Event, origin: KeyVersion) {
        if !self.size.fits() {
            return;
        }
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.unwrap_or_default();
        let counted = self.by_revision.get(&kv.mod_revision).map_or(0, Summary::bytes);

        let origin = KeyVersion { revision: kv.mod_revision, value: Bytes::new(), ..origin };
        let summary =
            self.by_revision.entry(kv.mod_revision).or_insert_with(|| Summary { origin, ..Default::default() });
        *(if is_put { &mut summary.puts } else { &mut summary.deletions }) += 1;
        // A slice would keep its whole response in memory.
        summary.first_keys.extend((summary.first_keys.len() < KEYS_MAX).then(|| Bytes::copy_from_slice(&kv.key)));
        self.size.add(summary.bytes() - counted);
    }

    pub(super) fn finish(self) -> Result<BTreeMap<i64, Summary>> {
        self.size.ensure_fits().map(|()| self.by_revision)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::mvccpb::KeyValue;

    use super::*;

    fn with_room_for_two_keys(revisions: &[i64]) -> Summaries {
        let mut summaries = Summaries { size: Size(LIST_BYTES_MAX - 25_000), ..Default::default() };
        for &mod_revision in revisions {
            let kv = KeyValue { key: vec![b'k'; 10_000].into(), mod_revision, ..Default::default() };
            summaries.record(Event { kv: Some(kv), ..Default::default() }, KeyVersion::default());
        }
        summaries
    }

    #[test]
    fn a_list_above_its_bound_stops_growing_and_is_an_error() {
        assert_eq!(with_room_for_two_keys(&[2, 3]).finish().unwrap().len(), 2);
        assert_eq!(with_room_for_two_keys(&[2, 2]).finish().unwrap()[&2].puts, 2);

        let full = with_room_for_two_keys(&[2, 3, 4, 5, 6]);
        assert_eq!(full.by_revision.len(), 3);
        assert!(full.finish().err().unwrap().to_string().contains("Give a longer prefix"));
    }
}
