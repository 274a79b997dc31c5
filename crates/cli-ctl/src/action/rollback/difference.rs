//! Compares the selected keys at two points in time, and orders the writes that undo the difference.
//!
//! The comparison lists keys without their values, and reads a few values at a time. Only values that will be written are kept.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;

use bytes::Bytes;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{request_op::Request, response_op::Response};
use quorate_proto::mvccpb::KeyValue;

use super::kubernetes::{Metadata, is_namespace, may_have_owner};
use super::selection::Selection;
use crate::action::change::Change;
use crate::action::pages::Pages;
use crate::action::server_error;
use crate::client::Client;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::restored::Restored;
use quorate_go_compat::quote;

/// The most values that are read at once. With the default limit of a request, they take at most 24 MiB.
const VALUES_MAX: usize = 16;

/// All keys at one point in time.
pub(super) enum State {
    /// The cluster's history. If the revision is 0, the first read fixes it.
    Cluster { revision: i64 },
    /// A store that was restored from a backup.
    Backup(Box<Restored>),
}

impl State {
    /// Reads the next key without its value. A page may take any time, but a cluster that does not serve is an error.
    async fn next_key(&mut self, pages: &mut Pages, client: &mut Client) -> Result<Option<KeyValue>, Failure> {
        let fetch = async |range| self.range(client, pb::RangeRequest { keys_only: true, ..range }).await;
        pages.next_with(fetch).await.map_err(explain)
    }

    async fn range(&mut self, client: &mut Client, range: pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
        match self {
            Self::Cluster { revision } => {
                let reply = client.call_without_deadline(pb::RangeRequest { revision: *revision, ..range }).await?;
                if *revision == 0 {
                    *revision = reply.header.unwrap_or_default().revision;
                }
                Ok(reply)
            }
            Self::Backup(restored) => {
                restored.range(&range).map_err(|error| CallError { code: Code::DataLoss, message: error.to_string() })
            }
        }
    }

    /// Reads keys with their values. The result has one entry for each key.
    async fn values(&mut self, client: &mut Client, keys: &[Bytes]) -> Result<Vec<Option<KeyValue>>, CallError> {
        let get = |key: &Bytes, revision| pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
        if let Self::Cluster { revision } = *self {
            let read = |key| pb::RequestOp { request: Some(Request::RequestRange(get(key, revision))) };
            let value = |reply: pb::ResponseOp| match reply.response {
                Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
                _ => None,
            };
            let request = pb::TxnRequest { success: keys.iter().map(read).collect(), ..Default::default() };
            match client.call_idempotent(request, None).await {
                Ok(reply) => return Ok(reply.responses.into_iter().map(value).collect()),
                // A server with lower limits still answers single reads.
                Err(error) if server_error::is_request_too_large(&error) => {}
                Err(error) => return Err(error),
            }
        }

        let mut values = Vec::new();
        for key in keys {
            values.push(self.range(client, get(key, 0)).await?.kvs.pop());
        }
        Ok(values)
    }
}

fn explain(error: CallError) -> Failure {
    match error.is_compacted() {
        true => Failure::failed(format!("{error}: only a backup still has these keys (--backup=URL)")),
        false => error.into(),
    }
}

/// The changes of the selected keys since a point in time.
#[derive(Default)]
pub(super) struct Difference {
    /// Each change by its key, with the revision that created the key.
    changes: BTreeMap<Bytes, (Change, i64)>,
    /// Keys that differ, too, but are or were on a lease.
    pub(super) on_leases: BTreeSet<Bytes>,
}

impl Difference {
    /// Adds the changes of one selection.
    pub(super) async fn read(
        &mut self,
        client: &mut Client,
        selection: &Selection,
        earlier: &mut State,
        newest: &mut State,
    ) -> Result<(), Failure> {
        let (mut earlier_pages, mut newest_pages) =
            (Pages::of_range(selection.range(), 0), Pages::of_range(selection.range(), 0));
        let mut then = earlier.next_key(&mut earlier_pages, client).await?;
        let mut now = newest.next_key(&mut newest_pages, client).await?;
        // Such a key sorts before all others that begin with the name.
        let is_name_a_key = then.iter().chain(&now).any(|kv| kv.key == selection.name);
        // A backup may be that of another timeline, in which the same revision wrote another value.
        let is_same_timeline = matches!(earlier, State::Cluster { .. });

        let (mut candidates, mut is_any_selected) = (Vec::new(), false);
        while let Some(key) = then.iter().chain(&now).map(|kv| kv.key.clone()).min() {
            let (mut before, mut after) = (None, None);
            if then.as_ref().is_some_and(|kv| kv.key == key) {
                before = mem::replace(&mut then, earlier.next_key(&mut earlier_pages, client).await?);
            }
            if now.as_ref().is_some_and(|kv| kv.key == key) {
                after = mem::replace(&mut now, newest.next_key(&mut newest_pages, client).await?);
            }

            let is_unchanged = is_same_timeline && before.map(|kv| kv.mod_revision) == after.map(|kv| kv.mod_revision);
            let is_selected = selection.includes(&key, is_name_a_key);
            is_any_selected |= is_selected;
            if !is_unchanged && (is_selected || selection.may_be_ambiguous()) {
                // A slice would keep its whole response in memory.
                candidates.push(Bytes::copy_from_slice(&key));
            }

            let is_last = then.is_none() && now.is_none();
            if candidates.len() == VALUES_MAX || is_last && !candidates.is_empty() {
                let old = earlier.values(client, &candidates).await.map_err(explain)?;
                let new = newest.values(client, &candidates).await.map_err(explain)?;
                for (key, (old, new)) in candidates.drain(..).zip(old.into_iter().zip(new)) {
                    let is_selected = selection.includes(&key, is_name_a_key);
                    self.add(key, old, new, is_selected).map_err(|key| selection.ambiguity(&key))?;
                }
            }
        }

        if !is_any_selected {
            let hint = if selection.name.contains(&b'*') { " A * is a wildcard only with --pattern." } else { "" };
            eprintln!("Nothing is selected by {}, then or now.{hint}", quote(&selection.name));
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
        if then.as_ref().map(|kv| &kv.value) == now.as_ref().map(|kv| &kv.value) {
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
        let wanted = then.map(|kv| Bytes::copy_from_slice(&kv.value));
        self.changes.insert(key.clone(), (Change::new(key, wanted, now.as_ref()), created));
        Ok(())
    }

    /// Returns the changes in the order of their keys.
    pub(super) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.changes.values().map(|(change, _)| change)
    }

    /// Returns the changes in an order that is safe if readers see only a first part of them.
    ///
    /// Keys come back in the order of their creation, since a key rarely refers to a later one. No key is deleted before that.
    pub(super) fn in_write_order(&self) -> Vec<Change> {
        let metadata = |change: &Change| Metadata::of(change.wanted.as_ref()?);
        let mut changes: Vec<_> =
            self.changes.values().map(|(change, created)| (change, *created, metadata(change))).collect();
        changes.sort_by_key(|&(change, created, _)| (stage(change), created));

        // Kubernetes' garbage collector deletes an object whose owner is missing, and an owner may have adopted older objects.
        // A depth-first search therefore puts each owner before its first dependent.
        let mut unplaced: HashMap<&str, usize> = HashMap::new();
        unplaced.extend(
            changes
                .iter()
                .enumerate()
                .filter_map(|(position, (.., metadata))| Some((&*metadata.as_ref()?.uid, position))),
        );
        let (mut ordered, mut is_placed) = (Vec::new(), vec![false; changes.len()]);
        let mut pending: Vec<usize> = (0..changes.len()).rev().collect();
        while let Some(&position) = pending.last() {
            let (change, _, metadata) = &changes[position];
            let mut owners = metadata.iter().flat_map(|metadata| &metadata.owner_references);
            if let Some(owner) = owners.find_map(|owner| unplaced.remove(&*owner.uid)) {
                pending.push(owner);
                continue;
            }
            if !mem::replace(&mut is_placed[position], true) {
                ordered.push((*change).clone());
            }
            pending.pop();
        }
        ordered
    }
}

/// Splits ordered changes before the missing namespaces, if controllers could otherwise replace objects that are being restored.
///
/// One transaction does not prevent that. A controller watches each resource separately, and may see an owner before its dependents.
pub(super) fn split_off_namespaces(changes: &[Change]) -> (&[Change], &[Change]) {
    let has_dependents = changes.iter().filter_map(|change| change.wanted.as_deref()).any(may_have_owner);
    let first = changes.iter().position(|change| has_dependents && stage(change) == Stage::MissingNamespace);
    changes.split_at(first.unwrap_or(changes.len()))
}

/// The parts of a rollback, in the order in which they are written.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Kubernetes deletes whatever appears in a namespace that is still terminating.
    ExistingNamespace,
    Put,
    Delete,
    /// An API server creates nothing in a missing namespace, so controllers cannot replace objects that are not back yet.
    MissingNamespace,
}

fn stage(change: &Change) -> Stage {
    match (&change.wanted, is_namespace(&change.key)) {
        (None, _) => Stage::Delete,
        (Some(_), false) => Stage::Put,
        (Some(_), true) if change.revision == 0 => Stage::MissingNamespace,
        (Some(_), true) => Stage::ExistingNamespace,
    }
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

    #[test]
    fn owners_come_before_their_dependents_and_a_missing_namespace_last() {
        let owned = |uid: &str, owner: &str, created| {
            kv(&format!(r#"{{"metadata":{{"uid":"{uid}","ownerReferences":[{{"uid":"{owner}"}}]}}}}"#), 0, created)
        };
        let difference = difference([
            ("r/namespaces/gone", kv("", 0, 1), None),
            ("r/namespaces/terminating", kv("active", 0, 9), kv("terminating", 0, 9)),
            ("new", None, kv("", 0, 2)),
            ("adopted", owned("a", "s", 3), None),
            ("encrypted", kv("k8s:enc:", 0, 4), None),
            ("set", owned("s", "elsewhere", 5), None),
            ("cycle-1", owned("1", "2", 6), None),
            ("cycle-2", owned("2", "1", 7), None),
        ]);
        let changes = difference.in_write_order();
        assert_eq!(split_off_namespaces(&changes).1, &changes[7..]);
        assert_eq!(split_off_namespaces(&changes[6..]).1, [], "without dependents, one transaction is safe");
        let keys: Vec<Bytes> = changes.into_iter().map(|change| change.key).collect();
        let expected = [
            "r/namespaces/terminating",
            "set",
            "adopted",
            "encrypted",
            "cycle-1",
            "cycle-2",
            "new",
            "r/namespaces/gone",
        ];
        assert_eq!(keys, expected);
    }
}
