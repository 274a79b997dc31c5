//! Reads the keys with a prefix, and then follows their changes without a gap.
//!
//! Invariant: the local copy equals the store at the revision of the last received change. If a compaction removes
//! unread events, the keys are read again, and the difference is reported, including deletions.
//!
//! The exception is a cluster that comes back without its data. No client has deleted the keys that it lacks, so they count as
//! *lost*: they keep their last values until they are written again or restored.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use ring::digest::{SHA256, digest};

use super::pages::range_of;
use crate::client::{Client, Deadline, Watch};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::notice;
use quorate_cli_common::watch_reply::WatchReply;
use quorate_go_compat::{counted, word};

type Keys = BTreeMap<Bytes, KeyValue>;

/// A local copy of a range of keys, which a watch keeps up to date.
pub(crate) struct WatchCache {
    client: Client,
    range: pb::RangeRequest,
    cached: Keys,
    /// The [`identity`] of each lost key. They are also in `cached`, unless only an earlier process has seen them.
    lost: Keys,
    /// Whether lost keys are kept. Otherwise they count as deleted.
    keeps_lost: bool,
    /// Set if the cluster's history does not lead to `cached`. It counts the endpoints that lacked keys since then.
    diverged: Option<usize>,
    cluster_id: u64,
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

/// What the cluster says about a revision that was seen before.
enum Past {
    Keys(Keys),
    Compacted,
    NotReached,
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
        let range = pb::RangeRequest { key, range_end, ..Default::default() };
        let (cache, read) = Self::of_range(client, range, deadline).await?;
        Ok((Self { keeps_lost: true, ..cache }, read))
    }

    /// Works like [`Self::start_with_deadline`], for any key or range. It reports lost keys as deleted.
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
        let pb::ResponseHeader { cluster_id, revision, .. } = read.header.unwrap_or_default();
        let cache = Self {
            client,
            range,
            cached: by_key(&read),
            lost: Keys::new(),
            keeps_lost: false,
            diverged: None,
            cluster_id,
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
    pub(crate) fn keys(&self) -> &Keys {
        &self.cached
    }

    /// Returns the same keys without their prefix, and their values.
    pub(crate) fn below(&self, prefix: &str) -> Vec<(&[u8], &[u8])> {
        let prefix = word::bytes(prefix);
        self.cached.iter().filter_map(|(key, pair)| Some((key.strip_prefix(&prefix[..])?, &pair.value[..]))).collect()
    }

    /// Returns whether the cluster has lost keys.
    pub(crate) fn has_lost_keys(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns whether [`Self::keys`] has the last value of every lost key.
    pub(crate) fn is_complete(&self) -> bool {
        self.lost.keys().all(|key| self.cached.contains_key(key))
    }

    /// Treats the lost keys as deleted.
    pub(crate) fn accept_loss(&mut self) {
        let lost = std::mem::take(&mut self.lost);
        self.cached.retain(|key, _| !lost.contains_key(key));
    }

    /// Returns the [`identity`] of each key, for [`Self::recall`] in a later process. A lost key has the version 0.
    pub(crate) fn listing(&self) -> pb::RangeResponse {
        let header = pb::ResponseHeader { cluster_id: self.cluster_id, revision: self.revision, ..Default::default() };
        let kvs = self.present().map(identity).chain(self.lost.values().cloned()).collect();
        pb::RangeResponse { header: Some(header), kvs, ..Default::default() }
    }

    /// Finds the keys of an earlier process's [`Self::listing`] that the cluster has lost. Call it before [`Self::next`].
    ///
    /// # Errors
    /// A read fails.
    pub(crate) async fn recall(&mut self, mut listing: pb::RangeResponse) -> Result<(), Failure> {
        // The earlier process may have had another prefix.
        let pb::RangeRequest { key: start, range_end: end, .. } = &self.range;
        listing.kvs.retain(|kv| kv.key >= start && (kv.key < end || end[..] == [0]));
        if listing.kvs.iter().all(|kv| self.cached.contains_key(&kv.key)) {
            return Ok(());
        }

        let pb::ResponseHeader { cluster_id, revision, .. } = listing.header.unwrap_or_default();
        let past = self.read_past(revision).await?;
        let is_continued = match &past {
            Past::Keys(keys) => listing.kvs.iter().all(|kv| kv.version == 0 || is_among(kv, keys)),
            Past::Compacted => cluster_id == self.cluster_id,
            Past::NotReached => false,
        };

        // A script that fills the empty cluster again repeats the old revisions, so its first keys would pass for a restore.
        let is_refilled =
            |kv: &KeyValue| is_continued && matches!(past, Past::Keys(_)) && self.cached.contains_key(&kv.key);
        let doubted = listing.kvs.into_iter().filter(|kv| (kv.version == 0 || !is_continued) && !is_refilled(kv));
        self.lost = lost_among(doubted, &self.cached);
        Ok(())
    }

    /// Returns the keys that the cluster has.
    fn present(&self) -> impl Iterator<Item = &KeyValue> {
        self.cached.values().filter(|kv| !self.lost.contains_key(&kv.key))
    }

    /// Waits for the next changes. The future may be dropped at any time.
    ///
    /// # Errors
    /// The server has cancelled the watch, or a read fails.
    pub(crate) async fn next(&mut self) -> Result<WatchReply, Failure> {
        loop {
            // After a restore from a backup, the cluster lacks the known revision, or has other keys at that revision.
            if self.is_resumed {
                let past = self.read_past(self.revision).await?;
                self.is_stale = !matches!(&past, Past::Keys(keys) if keys.values().eq(self.present()));
                self.diverged = (self.is_stale && !matches!(past, Past::Compacted)).then_some(0);
                self.is_resumed = false;
            }

            if self.is_stale {
                let changes = self.resync().await?;
                if !changes.events.is_empty() {
                    return Ok(changes);
                }
            }

            let mut reply = self.watch.next().await;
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
                self.lost.remove(&kv.key);
                let (before, after) = match event.r#type() {
                    EventType::Put => (insert_copy(&mut self.cached, kv), Some(kv)),
                    EventType::Delete => (self.cached.remove(&kv.key), None),
                };
                is_reported |= before.iter().chain(after).any(self.filter);
            }

            // See `lost_among`.
            if reply.events.iter().flat_map(|event| &event.kv).any(|kv| kv.lease != 0) {
                for (key, _) in self.lost.extract_if(.., |_, kv| kv.lease != 0) {
                    is_reported |= self.cached.remove(&key).iter().any(self.filter);
                    reply.events.push(deletion(&key, self.revision));
                }
            }
            if is_reported {
                return Ok(reply);
            }
        }
    }

    async fn read_past(&mut self, revision: i64) -> Result<Past, CallError> {
        match self.read_at(revision).await {
            Ok(read) => Ok(Past::Keys(by_key(&read))),
            Err(CallError { code: Code::OutOfRange, message }) if message.contains("compacted") => Ok(Past::Compacted),
            Err(CallError { code: Code::OutOfRange, .. }) => Ok(Past::NotReached),
            Err(error) => Err(error),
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
        let (read, mut newer, lost) = loop {
            let read = self.read_at(0).await?;
            let newer = by_key(&read);
            if read.header.unwrap_or_default().cluster_id != self.cluster_id {
                self.diverged.get_or_insert(0);
            }

            let doubted = self.present().filter(|_| self.keeps_lost && self.diverged.is_some());
            let lost = lost_among(doubted.map(identity).chain(self.lost.values().cloned()), &newer);

            // A member without its data may have bootstrapped a cluster of its own, while the others go on.
            match &mut self.diverged {
                Some(tried) if !lost.is_empty() && *tried + 1 < self.client.endpoint_count() => *tried += 1,
                _ => break (read, newer, lost),
            }
            self.client.leave_endpoint();
        };

        if self.diverged.take().is_some() && !lost.is_empty() {
            let count = counted(lost.len() as u64, "key");
            notice::warn(format!("the cluster came back without its data; keeping the last values of {count}"));
        }
        newer.extend(lost.keys().filter_map(|key| Some((key.clone(), self.cached.get(key)?.clone()))));

        let pb::ResponseHeader { cluster_id, revision, .. } = read.header.unwrap_or_default();
        let events = difference(&self.cached, &newer, revision);
        (self.lost, self.cluster_id) = (lost, cluster_id);
        self.watch = watch_after(&self.client, &self.range, &read);
        self.cached = newer;
        self.revision = revision;
        self.is_stale = false;
        Ok(WatchReply { header: read.header, events, ..WatchReply::default() })
    }
}

/// Returns those of the `doubted` identities that are lost, if the cluster now has the keys `found` and no history that explains them.
///
/// A cluster that has one of these keys from its creation on was restored, which is an operator's order, so none is lost. Keys with
/// leases, such as instances, are lost only until the first of their kind is back, because their owners may have gone meanwhile.
fn lost_among(doubted: impl Iterator<Item = KeyValue>, found: &Keys) -> Keys {
    let has_leases = found.values().any(|kv| kv.lease != 0);
    let mut lost = Keys::new();
    for kv in doubted {
        if is_among(&kv, found) {
            return Keys::new();
        }
        if !found.contains_key(&kv.key) && (kv.lease == 0 || !has_leases) {
            lost.insert(kv.key.clone(), KeyValue { version: 0, ..kv });
        }
    }
    lost
}

/// Returns whether `keys` has a version of the key with this [`identity`] that can belong to the same history.
fn is_among(kv: &KeyValue, keys: &Keys) -> bool {
    keys.get(&kv.key).is_some_and(|found| {
        found.create_revision == kv.create_revision
            && (found.mod_revision != kv.mod_revision || identity(found).value == kv.value)
    })
}

/// Returns a key with a hash in place of its value.
fn identity(kv: &KeyValue) -> KeyValue {
    KeyValue { value: Bytes::copy_from_slice(digest(&SHA256, &kv.value).as_ref()), ..kv.clone() }
}

fn deletion(key: &Bytes, revision: i64) -> Event {
    let kv = KeyValue { key: key.clone(), mod_revision: revision, ..Default::default() };
    Event { r#type: EventType::Delete.into(), kv: Some(kv), ..Default::default() }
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

fn by_key(read: &pb::RangeResponse) -> Keys {
    let mut keys = Keys::new();
    for kv in &read.kvs {
        insert_copy(&mut keys, kv);
    }
    keys
}

/// Enters a key, and returns its earlier value. Without the copies, one key would keep its whole response in memory.
fn insert_copy(keys: &mut Keys, kv: &KeyValue) -> Option<KeyValue> {
    let (key, value) = (Bytes::copy_from_slice(&kv.key), Bytes::copy_from_slice(&kv.value));
    keys.insert(key.clone(), KeyValue { key, value, ..*kv })
}

/// Returns the events that turn one state into a later one: deletions first, then puts in the order of their revisions.
fn difference(before: &Keys, after: &Keys, revision: i64) -> Vec<Event> {
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let mut changed: Vec<&KeyValue> = after.values().filter(|kv| before.get(&kv.key) != Some(kv)).collect();
    changed.sort_by_key(|kv| kv.mod_revision);
    let put = |kv: &KeyValue| Event { r#type: EventType::Put.into(), kv: Some(kv.clone()), ..Default::default() };
    gone.map(|key| deletion(key, revision)).chain(changed.into_iter().map(put)).collect()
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
    fn a_cached_key_keeps_none_of_its_response() {
        let response = Bytes::from(b"kv".to_vec());
        let kv = KeyValue { key: response.slice(..1), value: response.slice(1..), ..Default::default() };
        let keys = by_key(&pb::RangeResponse { kvs: vec![kv], ..Default::default() });
        assert!(response.is_unique() && keys[&b"k"[..]].value == "v");
    }

    #[test]
    fn a_difference_deletes_first_and_then_writes_in_order() {
        let state = |keys: &[(&'static str, i64)]| -> Keys {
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
