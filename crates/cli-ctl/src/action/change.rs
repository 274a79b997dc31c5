//! A planned write of one key, which is made only if the key is still as it was read. `rollback` and `config apply`
//! make these.

use std::io::IsTerminal;

use bytes::Bytes;
use quorate_go_compat::flags::{Flag, Kind, Values};
use quorate_go_compat::quote;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::mvccpb::KeyValue;

use super::make_mirror::put_or_delete;

/// The most bytes of a value that are shown.
const PREVIEW_BYTES_MAX: usize = 64;

pub(crate) const SHOW_VALUES: Flag =
    Flag::new("show-values", Kind::Bool, "print the values, which is the default on a terminal");

/// Returns whether changes are printed with their values. Any value may be a secret, and a pipeline keeps its output in a log.
pub(super) fn shows_values(values: &Values) -> bool {
    if values.is_given(SHOW_VALUES.name) { values.is_set(SHOW_VALUES.name) } else { std::io::stdout().is_terminal() }
}

/// A key whose value differs from the desired one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The desired value, or `None` if the key must be deleted.
    pub(super) wanted: Option<Bytes>,
    /// The current value as it is printed, or `None` if the key does not exist.
    pub(super) current_preview: Option<String>,
    /// The key's `mod_revision`, or 0 if the key does not exist.
    pub(super) revision: i64,
}

impl Change {
    pub(super) fn new(key: Bytes, wanted: Option<Bytes>, current: Option<&KeyValue>) -> Self {
        Self {
            key,
            wanted,
            current_preview: current.map(|kv| preview(&kv.value)),
            revision: current.map_or(0, |kv| kv.mod_revision),
        }
    }

    /// Describes the change. `creation` is the verb for a key that does not exist.
    pub(super) fn line(&self, creation: &str, shows_values: bool) -> String {
        let (verb, key, values) = (self.verb(creation), quote(&self.key), self.values());
        if shows_values { format!("{verb:7} {key}: {values}\n") } else { format!("{verb:7} {key}\n") }
    }

    pub(super) fn verb<'a>(&self, creation: &'a str) -> &'a str {
        match (&self.wanted, &self.current_preview) {
            (Some(_), Some(_)) => "change",
            (Some(_), None) => creation,
            (None, _) => "delete",
        }
    }

    /// Returns the beginnings of the current and the desired value, as far as they exist.
    pub(super) fn values(&self) -> String {
        let values = [self.current_preview.clone(), self.wanted.as_deref().map(preview)];
        values.into_iter().flatten().collect::<Vec<_>>().join(" -> ")
    }

    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.wanted.as_ref().map_or(0, Bytes::len)
    }

    fn condition(&self) -> pb::Compare {
        pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: self.key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.revision)),
            ..Default::default()
        }
    }
}

/// Returns a transaction that makes all changes, or none if another client has written one of the keys.
pub(super) fn transaction(changes: &[Change]) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: changes.iter().map(Change::condition).collect(),
        success: changes.iter().map(|change| put_or_delete(change.key.clone(), change.wanted.clone())).collect(),
        ..Default::default()
    }
}

/// Quotes a value on one line, and truncates a long one.
fn preview(value: &[u8]) -> String {
    match value.get(..PREVIEW_BYTES_MAX) {
        Some(start) if value.len() > PREVIEW_BYTES_MAX => format!("{}... ({} bytes)", quote(start), value.len()),
        _ => quote(value),
    }
}
