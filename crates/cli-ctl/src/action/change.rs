//! A planned write of one key, which is made only if the key is still as it was read. `rollback` and `config apply`
//! make these.

use bytes::Bytes;
use quorate_go_compat::quote;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::mvccpb::KeyValue;

use super::make_mirror::put_or_delete;

/// The most bytes of a value that are shown.
const SHOWN_BYTES: usize = 64;

/// One key that is not as it should be.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The value that it should have; `None`: it should not exist.
    pub(super) wanted: Option<Bytes>,
    /// Its value now, as it is shown; `None`: there is no such key.
    pub(super) shown_now: Option<String>,
    /// Its newest revision; 0: there is no such key.
    pub(super) revision: i64,
}

impl Change {
    pub(super) fn new(key: Bytes, wanted: Option<Bytes>, now: Option<&KeyValue>) -> Self {
        Self { key, wanted, shown_now: now.map(|kv| shown(&kv.value)), revision: now.map_or(0, |kv| kv.mod_revision) }
    }

    /// Describes the change. `creation` is the verb for a key that does not exist.
    pub(super) fn line(&self, creation: &str) -> String {
        let key = quote(&self.key);
        match (&self.wanted, &self.shown_now) {
            (Some(wanted), Some(now)) => format!("change  {key}: {now} -> {}\n", shown(wanted)),
            (Some(wanted), None) => format!("{creation:7} {key}: {}\n", shown(wanted)),
            (None, now) => format!("delete  {key}: {}\n", now.as_deref().unwrap_or_default()),
        }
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

/// A value on one line, cut when it is long.
fn shown(value: &[u8]) -> String {
    match value.get(..SHOWN_BYTES) {
        Some(start) if value.len() > SHOWN_BYTES => format!("{}... ({} bytes)", quote(start), value.len()),
        _ => quote(value),
    }
}
