//! Decides from the events of a range of keys which of them `--undo` resets, and to what. It does no I/O.
//!
//! A key is reset if nobody has written it since the undone revisions. A later write that leaves the key as they did may be a good
//! one, or an earlier rollback. The events do not tell which, so only `--compare-values` resets such a key.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};

use super::revisions::Revisions;

/// How many later revisions of a key the plan shows. One more is remembered, which tells that the list goes on.
pub(super) const LATER_MAX: usize = 5;

/// The values of the flags `--undo` and `--compare-values`.
pub(super) struct Undo {
    pub(super) revisions: Revisions,
    pub(super) compares_values: bool,
}

/// The change that the undone revisions made to one key, and the writes after it.
pub(super) struct Mistake {
    /// The revision that has the key as it was before.
    pub(super) before: i64,
    /// The key at that revision. Only the events of a backup bring it along.
    pub(super) then: Option<KeyValue>,
    /// Whether the undone revisions left the key on a lease.
    pub(super) is_leased: bool,
    /// The first revisions that wrote the key afterwards.
    pub(super) later: Vec<i64>,
    /// The digests of the value that the undone revisions left, and of the newest one. A mistake may have filled the store, so
    /// its values are not kept.
    left: Option<u64>,
    newest: Option<u64>,
}

impl Mistake {
    /// Returns whether the key, which is now `present`, has the value that the undone revisions left, or is missing as they left it.
    pub(super) fn has_left(&self, present: Option<&KeyValue>) -> bool {
        present.map(digest) == self.left
    }

    /// Returns whether the writes after the undone revisions protect the key, whatever its value.
    pub(super) fn is_superseded(&self, undo: &Undo) -> bool {
        !undo.compares_values && !self.later.is_empty()
    }

    /// Returns whether the undone revisions made a difference to the key.
    pub(super) fn has_effect(&self) -> bool {
        self.then.as_ref().map(digest) != self.left
    }
}

/// The keys that the undone revisions wrote.
#[derive(Default)]
pub(super) struct Mistakes(pub(super) BTreeMap<Bytes, Mistake>);

impl Mistakes {
    /// Takes in an event. Those of one key must come in the order of their revisions.
    pub(super) fn record(&mut self, undo: &Undo, event: Event) {
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.unwrap_or_default();
        let (revision, known) = (kv.mod_revision, self.0.get_mut(&kv.key));
        let value = || is_put.then(|| digest(&kv));

        match (undo.revisions.contains(revision), known) {
            (false, None) => {}
            (false, Some(mistake)) => {
                mistake.newest = value();
                // A transaction can write a key twice.
                if mistake.later.len() <= LATER_MAX && mistake.later.last() != Some(&revision) {
                    mistake.later.push(revision);
                }
            }
            (true, Some(mistake)) if mistake.newest == mistake.left && !mistake.is_superseded(undo) => {
                let left = value();
                (mistake.left, mistake.newest, mistake.is_leased) = (left, left, kv.lease != 0);
                mistake.later.clear();
            }
            // This changes nothing, so the other write before it still keeps the key, and the plan must say so.
            (true, Some(mistake)) if mistake.newest == value() => {}
            // Another write may have followed an earlier mistake. The key then returns to that write.
            (true, _) => {
                let (left, before, then, is_leased) = (value(), revision - 1, event.prev_kv, kv.lease != 0);
                let mistake = Mistake { before, then, is_leased, later: Vec::new(), left, newest: left };
                // A slice would keep its whole response in memory.
                self.0.insert(Bytes::copy_from_slice(&kv.key), mistake);
            }
        }
    }
}

/// A write that only gives the key a lease, or takes that away, changes it too.
fn digest(kv: &KeyValue) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((&kv.value, kv.lease != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the write to which a key returns, or `None` if it is kept. Each word is a value, or `-` for a deletion. The words
    /// that end with `!` are undone.
    fn undo(writes: &'static str, compares_values: bool) -> Option<&'static str> {
        let writes: Vec<&str> = writes.split(' ').collect();
        let revisions = (2_i64..).zip(&writes).filter(|(_, write)| write.ends_with('!'));
        let list: Vec<String> = revisions.map(|(revision, _)| revision.to_string()).collect();
        let undo = Undo { revisions: Revisions::read(list.iter().map(String::as_str)).unwrap(), compares_values };

        let (mut mistakes, mut present) = (Mistakes::default(), None);
        for (mod_revision, write) in (2..).zip(&writes) {
            let value = write.trim_end_matches('!');
            let kv = KeyValue { key: "k".into(), value: value.into(), mod_revision, ..Default::default() };
            let kind = if value == "-" { EventType::Delete } else { EventType::Put };
            present = (kind == EventType::Put).then(|| kv.clone());
            mistakes.record(&undo, Event { r#type: kind as i32, kv: Some(kv), prev_kv: None });
        }
        let mistake = &mistakes.0[&b"k"[..]];
        (mistake.has_left(present.as_ref()) && !mistake.is_superseded(&undo))
            .then(|| writes[mistake.before as usize - 2])
    }

    #[test]
    fn a_key_returns_to_its_last_good_write_unless_one_has_followed() {
        for (writes, expected) in [
            ("old -!", Some("old")),
            ("old bad! worse! -!", Some("old")),
            ("old bad! good", None),
            ("old bad! -", None),
            ("old bad! missed missed!", None),
            ("old bad! good bad!", Some("good")),
            ("old bad! - bad!", Some("-")),
            ("old -! good -!", Some("good")),
        ] {
            assert_eq!([false, true].map(|compares_values| undo(writes, compares_values)), [expected; 2], "{writes}");
        }
    }

    #[test]
    fn later_writes_that_cancel_out_count_unless_values_are_compared() {
        for (writes, by_default) in [
            ("old -! other -", None),
            ("old bad! bad", None),
            ("old bad! other bad", None),
            ("old bad! other bad worse!", Some("bad")),
        ] {
            assert_eq!((undo(writes, false), undo(writes, true)), (by_default, Some("old")), "{writes}");
        }
    }
}
