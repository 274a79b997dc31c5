//! Records that are broken here and wanted from other members.

use crate::storage::key_index::Version;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A record's place in history.
pub(crate) type RecordPosition = (i64, u32);

/// What is wanted.
#[derive(Default)]
pub(crate) struct Damage {
    pub(crate) wanted: BTreeMap<RecordPosition, Wanted>,
}

/// A broken record, as the index knows it.
pub(crate) struct Wanted {
    pub(crate) key: Bytes,
    pub(crate) version: Version,
    /// What a member told, when the broken bytes could not say whether it is right.
    pub(crate) told: Option<(u64, Bytes)>,
}
