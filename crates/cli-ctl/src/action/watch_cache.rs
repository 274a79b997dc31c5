//! Reads the keys with a prefix, and then follows their changes without a gap.
//!
//! Invariant: the local copy equals the store at the revision of the last received change. If a compaction removes
//! unread events, the keys are read again, and the difference is reported, including deletions.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};

use super::pages::range_of;
use crate::client::{Client, Deadline, Watch};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::watch_reply::WatchReply;
use quorate_go_compat::word;

/// A local copy of a range of keys, which a watch keeps up to date.
pub(crate) struct WatchCache {
    client: Client,
    range: pb::RangeRequest,
    cached: BTreeMap<Bytes, KeyValue>,
    watch: Watch,
    /// Selects the keys whose changes are reported.
    filter: fn(&KeyValue) -> bool,
    /// The revision of the store that `cached` shows.
    revision: i64,
    /// Whether the keys must be read again, because the watch has missed changes or may have.
    is_stale: bool,
    /// Whether the watch has resumed on a new stream, and `cached` was not compared with the cluster yet.
    is_resumed: bool,
    /// The read that is under way. It is kept here, so that a caller that drops [`Self::next`] does not begin a long
    /// read again.
    reading: Option<BoxFuture<'static, (Client, Result<pb::RangeResponse, CallError>)>>,
}

impl WatchCache {
    /// Reads the keys, and returns the cache together with the response of that read.
    ///
    /// # Errors
    /// The server refuses the request, or does not answer.
    pub(crate) async fn start(client: Client, prefix: &str) -> Result<(Self, pb::RangeResponse), Failure> {
        let deadline = client.command_deadline();
        Self::start_with_deadline(client, prefix, deadline).await
    }

    /// Works like [`Self::start`], with another deadline.
    ///
    /// # Errors
    /// The server refuses the request, or does not answer.
    pub(crate) async fn start_with_deadline(
        client: Client,
        prefix: &str,
        deadline: Deadline,
    ) -> Result<(Self, pb::RangeResponse), Failure> {
        let (key, range_end) = range_of(&word::bytes(prefix));
        Self::of_range(client, pb::RangeRequest { key, range_end, ..Default::default() }, deadline).await
    }

    /// Works like [`Self::start_with_deadline`], for any key or range.
    ///
    /// # Errors
    /// The server refuses the request, or does not answer.
    pub(crate) async fn of_range(
        mut client: Client,
        range: pb::RangeRequest,
        deadline: Deadline,
    ) -> Result<(Self, pb::RangeResponse), Failure> {
        let read = client.call(range.clone(), deadline).await?;
        let watch = watch_after(&client, &range, &read);
        let (cached, revision) = (by_key(&read), read.header.unwrap_or_default().revision);
        let cache = Self {
            client,
            range,
            cached,
            watch,
            filter: |_| true,
            revision,
            is_stale: false,
            is_resumed: false,
            reading: None,
        };
        Ok((cache, read))
    }

    /// Makes [`Self::next`] skip a watch response unless one of its keys passes `filter` before or after the change.
    pub(crate) fn reporting_only(self, filter: fn(&KeyValue) -> bool) -> Self {
        Self { filter, ..self }
    }

    /// Returns the keys as they were at the revision of the last change that was received.
    pub(crate) fn keys(&self) -> &BTreeMap<Bytes, KeyValue> {
        &self.cached
    }

    /// Returns the same keys without their prefix, and their values.
    pub(crate) fn below(&self, prefix: &str) -> Vec<(&[u8], &[u8])> {
        let prefix = word::bytes(prefix);
        self.cached.iter().filter_map(|(key, pair)| Some((key.strip_prefix(&prefix[..])?, &pair.value[..]))).collect()
    }

    /// Waits for the next changes. The future may be dropped at any time.
    ///
    /// # Errors
    /// The server has cancelled the watch, or a read fails.
    pub(crate) async fn next(&mut self) -> Result<WatchReply, Failure> {
        loop {
            // After a restore from a backup, the cluster lacks the known revision, or has other keys at that revision.
            if self.is_resumed {
                self.is_stale = match self.read_at(self.revision).await {
                    Ok(read) => by_key(&read) != self.cached,
                    Err(CallError { code: Code::OutOfRange, .. }) => true,
                    Err(error) => return Err(error.into()),
                };
                self.is_resumed = false;
            }

            if self.is_stale {
                let changes = self.resync().await?;
                if !changes.events.is_empty() {
                    return Ok(changes);
                }
            }

            let reply = self.watch.next().await;
            if reply.compact_revision > 0 {
                self.is_stale = true;
                continue;
            }
            if let Some(reason) = reply.ended {
                return Err(Failure::new(failure::INTERRUPTED, reason));
            }
            if reply.events.is_empty() {
                self.client = self.watch.client();
                self.is_resumed = true;
                continue;
            }

            let mut is_reported = false;
            for event in &reply.events {
                let Some(kv) = &event.kv else { continue };
                self.revision = kv.mod_revision;
                let (before, after) = match event.r#type() {
                    EventType::Put => (self.cached.insert(kv.key.clone(), kv.clone()), Some(kv)),
                    EventType::Delete => (self.cached.remove(&kv.key), None),
                };
                is_reported |= before.iter().chain(after).any(self.filter);
            }
            if is_reported {
                return Ok(reply);
            }
        }
    }

    /// Reads the keys at a revision, or at the newest one for 0. The read is linearizable, so a member that lags has
    /// that revision.
    async fn read_at(&mut self, revision: i64) -> Result<pb::RangeResponse, CallError> {
        let reading = self.reading.get_or_insert_with(|| {
            let (mut client, range) = (self.client.clone(), pb::RangeRequest { revision, ..self.range.clone() });
            Box::pin(async move {
                let read = client.call(range, None).await;
                (client, read)
            })
        });

        let (client, read) = reading.await;
        (self.client, self.reading) = (client, None);
        read
    }

    /// Reads the keys again, restarts the watch at that revision, and returns the difference as events.
    async fn resync(&mut self) -> Result<WatchReply, Failure> {
        let read = self.read_at(0).await?;
        let revision = read.header.unwrap_or_default().revision;
        let newer = by_key(&read);
        let events = difference(&self.cached, &newer, revision);
        self.watch = watch_after(&self.client, &self.range, &read);
        self.cached = newer;
        self.revision = revision;
        self.is_stale = false;
        Ok(WatchReply { header: read.header, events, ..WatchReply::default() })
    }
}

fn watch_after(client: &Client, range: &pb::RangeRequest, read: &pb::RangeResponse) -> Watch {
    let create = pb::WatchCreateRequest {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        start_revision: read.header.unwrap_or_default().revision + 1,
        ..Default::default()
    };
    Watch::new(client.clone(), create).reporting_resumption()
}

fn by_key(read: &pb::RangeResponse) -> BTreeMap<Bytes, KeyValue> {
    read.kvs.iter().map(|kv| (kv.key.clone(), kv.clone())).collect()
}

/// Returns the events that turn one state into a later one: deletions first, then puts in the order of their revisions.
fn difference(before: &BTreeMap<Bytes, KeyValue>, after: &BTreeMap<Bytes, KeyValue>, revision: i64) -> Vec<Event> {
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let gone = gone.map(|key| KeyValue { key: key.clone(), mod_revision: revision, ..Default::default() });
    let mut changed: Vec<&KeyValue> = after.values().filter(|kv| before.get(&kv.key) != Some(kv)).collect();
    changed.sort_by_key(|kv| kv.mod_revision);
    let event = |kind: EventType, kv: KeyValue| Event { r#type: kind.into(), kv: Some(kv), ..Default::default() };
    gone.map(|kv| event(EventType::Delete, kv))
        .chain(changed.into_iter().map(|kv| event(EventType::Put, kv.clone())))
        .collect()
}

/// Converts the keys of a range into put events.
pub(crate) fn as_events(read: &pb::RangeResponse) -> WatchReply {
    let events = difference(&BTreeMap::new(), &by_key(read), 0);
    WatchReply { header: read.header, events, ..WatchReply::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_deletes_first_and_then_writes_in_order() {
        let state = |keys: &[(&'static str, i64)]| -> BTreeMap<Bytes, KeyValue> {
            let kv = |(key, mod_revision): &(&'static str, i64)| {
                let (key, mod_revision) = (Bytes::from_static(key.as_bytes()), *mod_revision);
                (key.clone(), KeyValue { key, mod_revision, ..Default::default() })
            };
            keys.iter().map(kv).collect()
        };
        let events = difference(&state(&[("a", 1), ("b", 2), ("c", 3)]), &state(&[("a", 9), ("c", 3), ("d", 7)]), 10);
        let shown: Vec<(EventType, Bytes, i64)> = events
            .into_iter()
            .map(|event| (event.r#type(), event.kv.clone().unwrap().key, event.kv.unwrap().mod_revision))
            .collect();
        let [b, d, a] = [&b"b"[..], b"d", b"a"].map(Bytes::from_static);
        assert_eq!(shown, [(EventType::Delete, b, 10), (EventType::Put, d, 7), (EventType::Put, a, 9)]);
    }
}
