//! Reads the keys with a prefix, and then follows their changes without a gap.
//!
//! Invariant: the local copy equals the store at the revision of the last received change. If a compaction removes
//! unread events, the keys are read again, and the difference is reported, including deletions.
//!
//! A cluster that was bootstrapped empty lacks keys that no client has deleted. They count as *lost*, and keep their last values until
//! the cluster has them again, or for [`LEASE_GRACE_S`] if they had a lease. A restore, a recovery, an import or a forced cluster is
//! an operator's order, so its data is followed.

mod probe;

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use quorate_proto::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use quorate_proto::quoratepb::StatusQueryReply;
use ring::digest::{SHA256, digest};
use tokio::time::{sleep, timeout};

use self::probe::Finding;
use super::only_cluster::about;
use super::pages::range_of;
use super::server_error::is_future_revision;
use crate::client::{Client, Deadline, Watch};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::notice;
use quorate_cli_common::watch_reply::WatchReply;
use quorate_go_compat::{counted, word};

/// The limit for reading the events since an earlier process.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);
/// For how long a lost key with a lease waits for its owner to write it again, s. Its TTL was lost with the lease.
const LEASE_GRACE_S: u64 = 60;

type Keys = BTreeMap<Bytes, KeyValue>;

/// A local copy of a range of keys, which a watch keeps up to date.
pub(crate) struct WatchCache {
    client: Client,
    range: pb::RangeRequest,
    cached: Keys,
    /// The [`identity`] of each lost key. They are also in `cached`, unless only an earlier process has seen them.
    lost: Keys,
    loss: Loss,
    /// Whether lost keys are kept. Otherwise they count as deleted.
    keeps_lost: bool,
    origin: Origin,
    watch: Watch,
    /// Selects the keys whose changes are reported.
    filter: fn(&KeyValue) -> bool,
    /// The revision of the store that `cached` shows.
    revision: i64,
    /// The comparison with the cluster that is under way. It is kept here, so that a caller that drops [`Self::next`] does not
    /// begin a long read again.
    survey: Option<BoxFuture<'static, Result<Survey, CallError>>>,
    probe: Option<BoxFuture<'static, Finding>>,
}

/// The circumstances under which keys were lost.
#[derive(Clone, Copy, Default)]
struct Loss {
    /// The timeline that had the keys. If it returns, an operator has put a copy of its files back.
    timeline: u64,
    /// When the lost keys with leases end, s since 1970. It is a time of day, because it must hold for a later process too.
    leases_end_s: u64,
}

/// The cluster that keys came from.
#[derive(Clone, Copy)]
struct Origin {
    cluster_id: u64,
    /// It is 0 if the cluster reports none.
    timeline: u64,
    /// Whether the timeline began with the data of an earlier one.
    has_inherited: bool,
}

impl Origin {
    /// Asks for the origin of a read. A linearizable read has made the member learn its timeline.
    async fn of(read: &pb::RangeResponse, client: &mut Client, deadline: Deadline) -> Result<Self, CallError> {
        let StatusQueryReply { timeline, revision, .. } = about(client, deadline).await?;
        Ok(Self { cluster_id: read.header.unwrap_or_default().cluster_id, timeline, has_inherited: revision > 0 })
    }

    /// Returns whether an operator has given the cluster its data, which ends a loss.
    fn is_restored(self, loss: Loss) -> bool {
        self.has_inherited || self.timeline != 0 && self.timeline == loss.timeline
    }
}

/// The last known state of a cluster.
struct Known {
    origin: Origin,
    loss: Loss,
    revision: i64,
    /// The [`identity`] of each key that it had at that revision.
    keys: Vec<KeyValue>,
}

/// The current state of a cluster, and its relation to the [`Known`] one.
struct Survey {
    client: Client,
    origin: Origin,
    read: pb::RangeResponse,
    history: History,
}

#[derive(Clone, Copy, PartialEq)]
enum History {
    /// The cluster has the known keys at the known revision, and every change since.
    Complete,
    /// The history continues, or an operator has replaced it. The keys must be taken as they are now.
    Continued,
    /// The cluster has begun again without the data.
    Unknown,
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
        let origin = Origin::of(&read, &mut client, deadline).await?;
        Ok((Self::new(client, range, origin, &read), read))
    }

    fn new(client: Client, range: pb::RangeRequest, origin: Origin, read: &pb::RangeResponse) -> Self {
        Self {
            watch: watch_after(&client, &range, read),
            client,
            range,
            cached: by_key(read),
            lost: Keys::new(),
            loss: Loss::default(),
            keeps_lost: false,
            origin,
            filter: |_| true,
            revision: read.header.unwrap_or_default().revision,
            survey: None,
            probe: None,
        }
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

    /// Returns the keys that the cluster has lost.
    pub(crate) fn lost_keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.lost.keys()
    }

    /// Returns whether [`Self::keys`] has the last value of every lost key. A lost instance never holds back one that is alive.
    pub(crate) fn is_complete(&self) -> bool {
        let mut unknown = self.lost.values().filter(|kv| !self.cached.contains_key(&kv.key)).peekable();
        unknown.peek().is_none() || unknown.all(|kv| kv.lease != 0) && self.present().any(|kv| kv.lease != 0)
    }

    /// Treats the lost keys as deleted.
    pub(crate) fn accept_loss(&mut self) {
        let lost = std::mem::take(&mut self.lost);
        self.cached.retain(|key, _| !lost.contains_key(key));
    }

    /// Returns the origin and the [`identity`] of each key, for [`Self::recall`] in a later process. A lost key has the version 0.
    pub(crate) fn listing(&self) -> Vec<u8> {
        let Origin { cluster_id, timeline, .. } = self.origin;
        let header = pb::ResponseHeader { cluster_id, revision: self.revision, ..Default::default() };
        let kvs = self.present().map(identity).chain(self.lost.values().cloned()).collect();
        let keys = pb::RangeResponse { header: Some(header), kvs, ..Default::default() };
        let numbers = [timeline, self.loss.timeline, self.loss.leases_end_s].map(u64::to_be_bytes);
        [numbers.as_flattened(), &keys.encode_to_vec()[..]].concat()
    }

    /// Finds the keys of an earlier process's [`Self::listing`] that the cluster has lost. Call it before [`Self::next`].
    ///
    /// # Errors
    /// A read fails.
    pub(crate) async fn recall(&mut self, mut listing: &[u8]) -> Result<(), Failure> {
        let [timeline, lost_timeline, leases_end_s] = [(); 3].map(|()| listing.try_get_u64().unwrap_or(0));
        let loss = Loss { timeline: lost_timeline, leases_end_s };
        let pb::RangeResponse { header, mut kvs, .. } = Message::decode(listing).unwrap_or_default();
        let pb::ResponseHeader { cluster_id, revision, .. } = header.unwrap_or_default();

        // The earlier process may have had another prefix.
        let pb::RangeRequest { key: start, range_end: end, .. } = &self.range;
        kvs.retain(|kv| kv.key >= start && (kv.key < end || end[..] == [0]));
        if self.origin.is_restored(loss) || kvs.iter().all(|kv| self.cached.contains_key(&kv.key)) {
            return Ok(());
        }

        let (lost, keys): (Vec<_>, _) = kvs.into_iter().partition(|kv| kv.version == 0);
        let known = Known { origin: Origin { cluster_id, timeline, has_inherited: false }, loss, revision, keys };
        let history = known.history(&mut self.client, &self.range, self.origin).await?;
        (self.lost, self.loss) = (lost_among(lost.into_iter(), &self.cached), loss);
        if history == History::Unknown {
            self.lose(lost_among(known.keys.into_iter(), &self.cached), timeline);
        } else if !self.lost.is_empty() && revision < self.revision {
            // A key that was written since is no longer lost, even if it is deleted by now. Where the events cannot be read, it stays lost.
            let forget = |event: Event| drop(event.kv.and_then(|kv| self.lost.remove(&kv.key)));
            let replay = super::history::read(&self.client, &self.range, revision + 1, self.revision, forget);
            let _ = timeout(REPLAY_TIMEOUT, replay).await;
        }
        if self.loss.leases_end_s <= unix_s() {
            self.end_lost_leases();
        }
        Ok(())
    }

    /// Adds keys that were last seen on `timeline` to the lost ones.
    fn lose(&mut self, mut keys: Keys, timeline: u64) {
        if keys.is_empty() {
            return;
        }
        if self.lost.is_empty() {
            self.loss.timeline = timeline;
        }
        self.loss.leases_end_s = unix_s() + LEASE_GRACE_S;
        self.lost.append(&mut keys);
    }

    /// Drops the lost keys that had leases, and returns the deletions to report.
    fn end_lost_leases(&mut self) -> WatchReply {
        let leased: Keys;
        (leased, self.lost) = std::mem::take(&mut self.lost).into_iter().partition(|(_, kv)| kv.lease != 0);
        let ended = leased.keys().filter_map(|key| self.cached.remove(key));
        let events = ended.filter(self.filter).map(|kv| deletion(&kv.key, self.revision)).collect();
        let Origin { cluster_id, .. } = self.origin;
        let header = pb::ResponseHeader { cluster_id, revision: self.revision, ..Default::default() };
        WatchReply { header: Some(header), events, ..WatchReply::default() }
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
            if let Some(survey) = &mut self.survey {
                let survey = survey.await;
                self.survey = None;
                let changes = self.adopt(survey?);
                if !changes.events.is_empty() {
                    return Ok(changes);
                }
            }

            let grace = Duration::from_secs(self.loss.leases_end_s.saturating_sub(unix_s()));
            let reply = tokio::select! {
                reply = self.next_reply() => match reply {
                    Some(reply) => reply,
                    None => {
                        self.begin_survey(false);
                        continue;
                    }
                },
                () = sleep(grace), if self.lost.values().any(|kv| kv.lease != 0) => match self.end_lost_leases() {
                    ended if ended.events.is_empty() => continue,
                    ended => return Ok(ended),
                },
            };

            if reply.compact_revision > 0 {
                self.begin_survey(false);
                continue;
            }
            if let Some(reason) = reply.ended {
                return Err(Failure::new(failure::INTERRUPTED, reason));
            }
            if reply.events.is_empty() {
                self.begin_survey(true);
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
            if is_reported {
                return Ok(reply);
            }
        }
    }

    /// Waits for a reply of the watch. Returns `None` if the cluster behind the watch was replaced.
    async fn next_reply(&mut self) -> Option<WatchReply> {
        loop {
            let probe = self.probe.get_or_insert_with(|| {
                let looks = probe::looks(self.watch.client(), self.range.key.clone());
                Box::pin(probe::first_finding(looks, self.origin.timeline, self.revision))
            });
            let finding = tokio::select! {
                reply = self.watch.next() => return Some(reply),
                finding = probe, if self.keeps_lost => finding,
            };

            let Finding::Silent { since } = finding else { return None };
            self.watch.interrupt(since);
            // The survey after the watch's resumption ends this.
            self.probe = Some(Box::pin(probe::silence()));
        }
    }

    /// Begins to compare the keys with the cluster. The watch can only go on if it `has_resumed` just now.
    fn begin_survey(&mut self, has_resumed: bool) {
        let known = Known {
            origin: self.origin,
            loss: self.loss,
            revision: self.revision,
            keys: self.present().map(identity).collect(),
        };
        let (mut client, range) = (self.watch.client(), self.range.clone());
        let mut endpoints_left = if self.keeps_lost { client.endpoint_count() } else { 1 };
        let mut can_go_on = has_resumed;

        self.probe = None;
        self.survey = Some(Box::pin(async move {
            loop {
                let read = client.call(range.clone(), None).await?;
                let origin = Origin::of(&read, &mut client, None).await?;
                let history = match known.history(&mut client, &range, origin).await? {
                    History::Complete if !can_go_on => History::Continued,
                    history => history,
                };

                // A member without its data may have bootstrapped a cluster of its own, while the others go on.
                let is_missing = |kv: &KeyValue| read.kvs.binary_search_by(|found| found.key.cmp(&kv.key)).is_err();
                endpoints_left -= 1;
                if history != History::Unknown || endpoints_left == 0 || !known.keys.iter().any(is_missing) {
                    return Ok(Survey { client, origin, read, history });
                }
                client.leave_endpoint();
                can_go_on = false;
            }
        }));
    }

    /// Unless the watch can go on, takes the keys of a survey, restarts the watch there, and returns the difference as events.
    fn adopt(&mut self, Survey { client, mut origin, read, history }: Survey) -> WatchReply {
        let is_restored = origin.is_restored(self.loss);
        // During a rolling upgrade, only some members report the timeline.
        if origin.timeline == 0 && history != History::Unknown {
            origin.timeline = self.origin.timeline;
        }
        let earlier = std::mem::replace(&mut self.origin, origin);
        self.client = client;
        if history == History::Complete && self.lost.is_empty() {
            return WatchReply::default();
        }

        let mut newer = by_key(&read);
        let doubted = self.present().filter(|_| self.keeps_lost && history == History::Unknown);
        let missing = lost_among(doubted.map(identity), &newer);
        self.lost.retain(|key, _| !is_restored && !newer.contains_key(key));
        self.lose(missing, earlier.timeline);
        if history == History::Unknown && !self.lost.is_empty() {
            let count = counted(self.lost.len() as u64, "key");
            notice::warn(format!("the cluster came back without its data; keeping the last values of {count}"));
        }
        newer.extend(self.lost.keys().filter_map(|key| Some((key.clone(), self.cached.get(key)?.clone()))));

        let revision = read.header.unwrap_or_default().revision;
        let events = difference(&self.cached, &newer, revision);
        self.watch = watch_after(&self.client, &self.range, &read);
        (self.cached, self.revision) = (newer, revision);
        WatchReply { header: read.header, events, ..WatchReply::default() }
    }
}

impl Known {
    /// Finds out whether the cluster of `origin` continues this history. The read is linearizable, so a member that lags has the
    /// revision.
    async fn history(
        &self,
        client: &mut Client,
        range: &pb::RangeRequest,
        origin: Origin,
    ) -> Result<History, CallError> {
        // A timeline only goes back if an operator puts a copy of its files back.
        let is_ordered =
            origin.is_restored(self.loss) || origin.timeline != 0 && origin.timeline == self.origin.timeline;
        let broken = if is_ordered { History::Continued } else { History::Unknown };
        // Without both timelines, nothing tells a compaction from a wipe, which repeats the cluster ID.
        let may_be_same =
            origin.timeline == 0 || self.origin.timeline == 0 && self.origin.cluster_id == origin.cluster_id;

        match client.call(pb::RangeRequest { revision: self.revision, ..range.clone() }, None).await {
            Ok(past) => {
                let past: Keys = past.kvs.iter().map(|kv| (kv.key.clone(), identity(kv))).collect();
                Ok(match self.keys.iter().all(|kv| past.get(&kv.key) == Some(kv)) {
                    true if past.len() == self.keys.len() => History::Complete,
                    true => History::Continued,
                    false => broken,
                })
            }
            // etcd's proxy passes these errors on without their code.
            Err(error) if error.is_compacted() && may_be_same => Ok(History::Continued),
            Err(error) if error.is_compacted() || is_future_revision(&error) => Ok(broken),
            Err(error) => Err(error),
        }
    }
}

fn unix_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns those of the `doubted` identities whose keys are not `found`.
fn lost_among(doubted: impl Iterator<Item = KeyValue>, found: &Keys) -> Keys {
    let missing = doubted.filter(|kv| !found.contains_key(&kv.key));
    missing.map(|kv| (kv.key.clone(), KeyValue { version: 0, ..kv })).collect()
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
    use crate::settings::Settings;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn only_lost_keys_with_leases_end_after_the_grace() {
        let settings = crate::settings::tests::read("--endpoints=unix:///nosuch/s", &[]).unwrap();
        let client = Client::new(&Settings { is_long_running: true, ..settings.quiet() }.into()).await.unwrap();
        let kv = |(key, lease): (&'static str, i64)| KeyValue { key: key.into(), lease, ..Default::default() };
        let kvs = [("alive", 1), ("lost", 2), ("plain", 0)].map(kv);
        let read = pb::RangeResponse { kvs: kvs.to_vec(), ..Default::default() };
        let origin = Origin { cluster_id: 1, timeline: 1, has_inherited: false };
        let mut cache = WatchCache { keeps_lost: true, ..WatchCache::new(client, Default::default(), origin, &read) };
        cache.lose(lost_among(kvs[1..].iter().map(identity), &Keys::new()), 1);

        let (began, grace) = (Instant::now(), Duration::from_secs(LEASE_GRACE_S));
        let ended = timeout(2 * grace, cache.next()).await.expect("the grace ends").unwrap();
        assert!(began.elapsed() > grace / 2);
        assert_eq!(ended.events, [deletion(&"lost".into(), 0)]);
        assert!(cache.keys().keys().eq(["alive", "plain"]) && cache.lost_keys().eq(["plain"]));
        assert!(timeout(2 * grace, cache.next()).await.is_err());
    }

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
