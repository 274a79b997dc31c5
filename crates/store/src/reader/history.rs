//! Lists the versions of one key with their authors.

use super::StoreReader;
use crate::error::Error;
use crate::kv::range::KeyRange;
use crate::mvcc::state::{Core, decode_key_value};
use crate::storage::key_index::Version;
use crate::storage::revlog::Record;
use core::net::{IpAddr, SocketAddr};
use core::ops::ControlFlow;
use prost::Message;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use quorate_proto::quoratepb::{Author, HistoryRequest, HistoryResponse, KeyVersion};

/// The most versions in one response, and the bytes after which it takes no further version.
const VERSIONS_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;

pub(super) fn history(core: &Core, request: &HistoryRequest) -> Result<HistoryResponse, Error> {
    let limit = if request.limit == 0 { VERSIONS_MAX } else { VERSIONS_MAX.min(request.limit as usize) };
    let state = core.state.read();
    let all = state.index.get(&request.key);
    // The index may still hold compacted versions, since compaction runs in the background.
    let kept = all.forgotten(state.compact_revision)
        ..all.partition_point(|version| request.before <= 0 || version.main < request.before);

    // A transaction can write a key twice. The next request begins before a revision, so a page must not end within one.
    let (mut wanted, mut bytes) = (Vec::<Version>::new(), 0);
    for version in all.range(kept.clone()).rev() {
        if (wanted.len() >= limit || bytes >= BYTES_MAX) && wanted.last().is_some_and(|last| last.main != version.main)
        {
            break;
        }
        bytes += version.location.length as usize;
        wanted.push(version);
    }

    let header = Some(ResponseHeader { revision: state.revision, ..ResponseHeader::default() });
    let (view, compact_revision) = (state.view.clone(), state.compact_revision.max(0));
    drop(state);

    let read =
        |version: &Version| describe(view.read(version.location).map_err(|error| core.report_corruption(&error))?);
    let versions = wanted.iter().map(read).collect::<Result<_, _>>()?;
    Ok(HistoryResponse { header, versions, more: wanted.len() < kept.len(), compact_revision })
}

impl StoreReader {
    /// Returns the versions of a key after a revision, oldest first. It includes compacted versions that
    /// [`crate::store::Store::maintain`] has not removed yet, so it must not answer a client.
    pub fn stored_versions(&self, key: &[u8], after: i64) -> impl Iterator<Item = Result<KeyVersion, Error>> {
        let state = self.core.state.read();
        let all = state.index.get(key);
        let wanted: Vec<Version> = all.range(all.partition_point(|version| version.main <= after)..all.len()).collect();
        let view = state.view.clone();
        wanted.into_iter().map(move |version| {
            describe(view.read(version.location).map_err(|error| self.core.report_corruption(&error))?)
        })
    }

    /// Passes on the events of a range after a revision, key by key, each with its previous value and its author. Like
    /// [`Self::stored_versions`], it must not answer a client.
    pub fn stored_events(
        &self,
        range: &KeyRange,
        after: i64,
        mut take: impl FnMut(Event, KeyVersion),
    ) -> Result<(), Error> {
        let state = self.core.state.read();
        let mut wanted = Vec::new();
        state.index.walk(range, &mut |_, all| {
            for number in all.partition_point(|version| version.main <= after)..all.len() {
                let previous = number.checked_sub(1).map(|number| all.get(number));
                wanted.push((all.get(number), previous.filter(|version| !version.is_deletion())));
            }
            ControlFlow::Continue(())
        });
        let view = state.view.clone();
        drop(state);

        let read = |version: Version| view.read(version.location).map_err(|error| self.core.report_corruption(&error));
        for (version, previous) in wanted {
            let (record, kind) =
                (read(version)?, if version.is_deletion() { EventType::Delete } else { EventType::Put });
            let kv = Some(KeyValue { mod_revision: version.main, ..decode_key_value(record.key_value.clone())? });
            let prev_kv = previous.map(|previous| decode_key_value(read(previous)?.key_value)).transpose()?;
            take(Event { r#type: kind as i32, kv, prev_kv }, describe(record)?);
        }
        Ok(())
    }
}

fn describe(record: Record) -> Result<KeyVersion, Error> {
    let pair = decode_key_value(record.key_value)?;
    let author = Author::decode(record.author).unwrap_or_default();
    Ok(KeyVersion {
        revision: record.revision.main,
        deleted: record.deletion,
        value: pair.value,
        create_revision: pair.create_revision,
        version: pair.version,
        lease: pair.lease,
        unix_s: author.unix_s,
        address: address_of(&author),
        user: author.user,
        ended_lease: author.ended_lease,
        expired: author.expired,
    })
}

/// Returns an author's IP address and port, or an empty text if it has none.
pub(super) fn address_of(author: &Author) -> String {
    let ip = <[u8; 4]>::try_from(&author.ip[..]).map(IpAddr::from);
    let ip = ip.or_else(|_| <[u8; 16]>::try_from(&author.ip[..]).map(IpAddr::from));
    ip.map(|ip| SocketAddr::new(ip, author.port as u16).to_string()).unwrap_or_default()
}
