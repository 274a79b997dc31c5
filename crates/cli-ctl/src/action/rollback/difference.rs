//! Finds the selected keys that a rollback writes. Only their values are kept.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::mvccpb::KeyValue;

use super::comparison::{Comparison, Pair, State, VALUES_MAX};
use super::mistakes::{Mistakes, Undo};
use super::order::{self, Planned, Step};
use super::selection::Selection;
use crate::action::change::Change;
use crate::client::Client;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_kubernetes::objects::{Identity, is_being_deleted, is_replaced};

/// The changes of the selected keys since a point in time.
#[derive(Default)]
pub(super) struct Difference {
    changes: BTreeMap<Bytes, Planned>,
    /// Keys that differ, too, but are or were on a lease.
    pub(super) on_leases: BTreeSet<Bytes>,
    /// Keys that differ, too, but were written again since, with the first revisions that are known to have done so.
    pub(super) kept: BTreeMap<Bytes, Vec<i64>>,
    /// Those of the kept keys that are again as their mistake left them.
    pub(super) recurring: BTreeSet<Bytes>,
}

impl Difference {
    /// Adds the keys of one selection that differ between two points in time.
    pub(super) async fn compare(
        &mut self,
        client: &mut Client,
        selection: &Selection,
        earlier: &mut State,
        present: &mut State,
    ) -> Result<(), Failure> {
        let mut comparison = Comparison::start(client, selection.range(), earlier, present).await?;
        // Such a key sorts before all others that begin with the name.
        let is_name_a_key = comparison.peek().is_some_and(|key| key == selection.name);

        let mut is_any_selected = false;
        let mut is_wanted = |key: &[u8], may_differ| {
            let is_selected = selection.includes(key, is_name_a_key);
            is_any_selected |= is_selected;
            may_differ && (is_selected || selection.may_be_ambiguous())
        };
        while let Some(pairs) = comparison.next(client, &mut is_wanted).await? {
            for Pair { key, then, now } in pairs {
                let is_selected = selection.includes(&key, is_name_a_key);
                self.add(key, then, now, is_selected).map_err(|key| selection.ambiguity(&key))?;
            }
        }

        if !is_any_selected {
            eprintln!("{}", selection.emptiness("then or now"));
        }
        Ok(())
    }

    /// Adds the keys of one selection that are as their mistakes left them, and notes the others as kept.
    pub(super) async fn undo(
        &mut self,
        client: &mut Client,
        selection: &Selection,
        (undo, Mistakes(mistakes)): (&Undo, Mistakes),
        earlier: &mut State,
        present: &mut State,
    ) -> Result<(), Failure> {
        let mut is_name_a_key = mistakes.contains_key(&selection.name[..]);
        for state in [earlier, &mut *present] {
            is_name_a_key |= state.first_key(client, selection.range()).await?.is_some_and(|key| key == selection.name);
        }
        let is_selected = |key: &[u8]| selection.includes(key, is_name_a_key);
        if !mistakes.keys().any(|key| is_selected(key)) {
            eprintln!("{}", selection.emptiness("among the keys that the revisions of --undo wrote"));
        }

        let mut mistakes = mistakes
            .into_iter()
            .filter(|(key, mistake)| mistake.has_effect() && (is_selected(key) || selection.may_be_ambiguous()))
            .peekable();
        while mistakes.peek().is_some() {
            let (keys, batch): (Vec<_>, Vec<_>) = mistakes.by_ref().take(VALUES_MAX).unzip();
            let entries = present.values(client, &keys).await?;
            for ((key, mistake), now) in keys.into_iter().zip(batch).zip(entries) {
                let is_selected = is_selected(&key);
                let is_as_left = mistake.has_left(now.as_ref());
                if !is_as_left || mistake.is_superseded(undo) {
                    if is_selected && content(&now) != content(&mistake.then) {
                        self.recurring.extend(is_as_left.then(|| key.clone()));
                        self.kept.insert(key, mistake.later);
                    }
                } else if mistake.is_leased {
                    // A key that had a lease is left alone, even if it has none by now.
                    self.on_leases.extend(is_selected.then_some(key));
                } else {
                    self.add(key, mistake.then, now, is_selected).map_err(|key| selection.ambiguity(&key))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the key as an error if it would have to be written, but is not selected.
    fn add(
        &mut self,
        key: Bytes,
        then: Option<KeyValue>,
        now: Option<KeyValue>,
        is_selected: bool,
    ) -> Result<(), Bytes> {
        if content(&then) == content(&now) {
            return Ok(());
        }
        if then.iter().chain(&now).any(|kv| kv.lease != 0) {
            self.on_leases.extend(is_selected.then_some(key));
            return Ok(());
        }
        if !is_selected {
            return Err(key);
        }

        let created = then.as_ref().or(now.as_ref()).map_or(0, |kv| kv.create_revision);
        let replaces = then.as_ref().zip(now.as_ref()).is_some_and(|(then, now)| is_replaced(then, now));
        let wanted = then.as_ref().map(|kv| Bytes::copy_from_slice(&kv.value));
        let change = Change::new(key.clone(), wanted, now.as_ref());
        let present_bytes = now.as_ref().map_or(0, |kv| key.len() + kv.value.len());
        let [then, now] = [then, now].map(|kv| Identity::of(&key, &kv?.value));
        self.changes.insert(key, Planned { change, created, present_bytes, then, now, replaces });
        Ok(())
    }

    /// Returns the changes in the order of their keys.
    pub(super) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.changes.values().map(|planned| &planned.change)
    }

    pub(super) fn planned(&self) -> impl Iterator<Item = &Planned> {
        self.changes.values()
    }

    pub(super) fn present_bytes(&self, key: &[u8]) -> usize {
        self.changes.get(key).map_or(0, |planned| planned.present_bytes)
    }

    /// Returns the keys of the missing Kubernetes objects that come back. Each may have owned objects outside the selection.
    pub(super) fn returning(&self) -> impl Iterator<Item = &Bytes> {
        let is_missing = |planned: &&Planned| planned.change.revision == 0 && planned.then.is_some();
        self.planned().filter(is_missing).map(|planned| &planned.change.key)
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        order::steps(self.changes.values().collect())
    }
}

/// Returns the value, and whether the key has a lease.
fn content(entry: &Option<KeyValue>) -> Option<(&Bytes, bool)> {
    entry.as_ref().map(|kv| (&kv.value, kv.lease != 0))
}

/// Returns the keys that were deleted after these changes had written them, at the given revisions.
pub(super) async fn vanished(
    client: &mut Client,
    written: &[&Change],
    revisions: &[i64],
) -> Result<Vec<Bytes>, CallError> {
    let mut vanished = Vec::new();
    for changes in written.chunks(VALUES_MAX) {
        let keys: Vec<Bytes> = changes.iter().map(|change| change.key.clone()).collect();
        for (change, now) in changes.iter().zip(State::Cluster { revision: 0 }.values(client, &keys).await?) {
            // A controller may already have created another object under the same name.
            let is_same =
                |kv: &KeyValue| kv.create_revision <= change.revision || revisions.contains(&kv.create_revision);
            if !now.is_some_and(|kv| is_same(&kv) && !is_being_deleted(&kv.value)) {
                vanished.push(change.key.clone());
            }
        }
    }
    Ok(vanished)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(value: &str, lease: i64, create_revision: i64) -> Option<KeyValue> {
        Some(KeyValue { value: value.to_owned().into(), lease, create_revision, mod_revision: 7, ..Default::default() })
    }

    fn difference<const N: usize>(keys: [(&'static str, Option<KeyValue>, Option<KeyValue>); N]) -> Difference {
        let mut difference = Difference::default();
        for (key, then, now) in keys {
            difference.add(key.into(), then, now, true).expect("selected");
        }
        difference
    }

    #[test]
    fn only_what_differs_is_changed_and_nothing_on_a_lease() {
        let difference = difference([
            ("same", kv("1", 0, 1), kv("1", 0, 1)),
            ("gone", kv("1", 0, 1), None),
            ("new", None, kv("a\n\x1b[2J", 0, 1)),
            ("other", kv("1", 0, 1), kv("2", 0, 1)),
            ("worker", None, kv("", 5, 1)),
            ("worker-2", kv("x", 5, 1), None),
        ]);
        let lines: Vec<String> = difference.changes().map(|change| change.line("restore", true)).collect();
        assert_eq!(
            lines,
            ["restore \"gone\": \"1\"\n", "delete  \"new\": \"a\\n\\x1b[2J\"\n", "change  \"other\": \"2\" -> \"1\"\n"]
        );
        assert_eq!(difference.on_leases.len(), 2);
        assert_eq!(difference.changes().map(|change| change.revision).collect::<Vec<_>>(), [0, 7, 7]);
    }

    fn owned(uid: &str, owner: &str, created: i64) -> Option<KeyValue> {
        let owner = format!(r#"{{"kind":"Secret","name":"{owner}","uid":"{owner}"}}"#);
        kv(
            &format!(r#"{{"apiVersion":"v1","kind":"K","metadata":{{"uid":"{uid}","ownerReferences":[{owner}]}}}}"#),
            0,
            created,
        )
    }

    fn object(uid: &str, created: i64) -> Option<KeyValue> {
        kv(&format!(r#"{{"apiVersion":"v1","kind":"K","metadata":{{"uid":"{uid}"}}}}"#), 0, created)
    }

    /// Shows the keys of each step, with a minus before those that are deleted.
    fn steps(difference: &Difference) -> Vec<String> {
        let name = |change: &Change| {
            format!("{}{}", if change.wanted.is_none() { "-" } else { "" }, String::from_utf8_lossy(&change.key))
        };
        difference.steps().iter().map(|step| step.iter().map(name).collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn owners_come_before_their_dependents_and_a_missing_namespace_last() {
        let difference = difference([
            ("r/namespaces/gone", kv("", 0, 1), None),
            ("r/namespaces/terminating", kv("active", 0, 9), kv("terminating", 0, 9)),
            ("new", None, kv("", 0, 2)),
            ("adopted", owned("a", "s", 3), None),
            ("set", owned("s", "d", 4), None),
            ("deployment", object("d", 5), None),
            ("cycle-1", owned("1", "2", 6), None),
            ("cycle-2", owned("2", "1", 7), None),
        ]);
        let first = "r/namespaces/terminating deployment set cycle-2";
        assert_eq!(steps(&difference), [first, "adopted cycle-1 -new", "r/namespaces/gone"]);
    }

    #[test]
    fn a_volume_never_precedes_a_claim() {
        let difference = difference([
            ("persistentvolumes/v", object("v", 1), None),
            ("set", owned("s", "elsewhere", 2), None),
            ("persistentvolumeclaims/n/c", owned("c", "s", 3), None),
        ]);
        assert_eq!(steps(&difference), ["set", "persistentvolumeclaims/n/c persistentvolumes/v"]);
    }

    #[test]
    fn without_dependents_there_is_one_step() {
        let difference = difference([
            ("r/namespaces/a", object("n", 1), None),
            ("new", None, kv("", 0, 2)),
            ("b", object("b", 3), None),
        ]);
        assert_eq!(steps(&difference), ["b -new r/namespaces/a"]);
    }

    #[test]
    fn an_encrypted_object_follows_its_possible_owners_and_precedes_its_dependents() {
        let difference = difference([
            ("pods/n/p", kv("k8s:enc:", 0, 1), None),
            ("map", owned("m", "s", 2), None),
            ("secrets/n/s", kv("k8s:enc:", 0, 3), None),
            ("certificate", owned("c", "elsewhere", 4), None),
        ]);
        assert_eq!(steps(&difference), ["certificate", "secrets/n/s", "map", "pods/n/p"]);
    }

    #[test]
    fn an_object_that_was_created_again_is_overwritten_with_its_dependents() {
        let difference = difference([
            ("r/namespaces/a", object("n1", 1), object("n2", 5)),
            ("set", owned("s1", "elsewhere", 2), object("s2", 6)),
            ("claim", owned("c", "s1", 3), owned("c", "s2", 3)),
            ("old", owned("p1", "s1", 4), None),
            ("new", None, owned("p2", "s2", 7)),
        ]);
        assert_eq!(steps(&difference), ["r/namespaces/a set claim old -new"]);
    }

    #[test]
    fn objects_that_exist_share_a_step_that_does_not_precede_their_owners() {
        let difference = difference([
            ("top", object("t1", 1), object("t2", 8)),
            ("upper", owned("u", "t1", 2), None),
            ("lower", owned("l", "u", 3), None),
            ("claim", owned("c", "l", 4), owned("c", "t2", 4)),
            ("set", owned("s", "elsewhere", 5), None),
            ("pod", owned("p", "s", 6), None),
        ]);
        assert_eq!(steps(&difference), ["set", "pod", "top upper lower claim"]);
    }
}
