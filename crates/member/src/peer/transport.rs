//! All peers together: who is a member, a link to each, and the way in for the node's messages.

use super::config::PeerConfig;
use super::dial::{OwnUrls, Route};
use super::fetch::{Fetched, fetch_reversed};
use super::link::Link;
use super::release::Release;
use super::reminder::Reminder;
use super::snapshot;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_node::api::Input;
use quorate_node::wire;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{PeerMessage, RaftMessage, RecordsRequest};
use quorate_store::reader::StoreReader;
use quorate_store::store::EMPTY_SEED;
use quorate_text::{
    duration_text,
    urls::{Address, parse as parse_url},
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

/// Members that this one does not know yet, at the most.
const REMOTES_MAX: usize = 16;

struct Peer {
    link: Arc<Link>,
    _sending: Task,
    /// What opens connections for a peer that opens none.
    _offering: Task,
    /// The task that holds the newest idle connection that the peer opened for this member; an older one ends.
    holding: Option<Task>,
    /// What reads the peer's connection to us; a newer connection replaces it.
    receiving: Option<Receiving>,
    /// The same for its control connection.
    controlling: Option<Task>,
}

struct Receiving {
    task: Task,
    /// The peer's process; 0: an older release does not tell.
    process: u64,
}

/// A task that ends when this is dropped: when its peer is removed, or a newer task replaces it.
pub(super) struct Task(pub(super) AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// How often it is told that a sender is refused, at the most.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);

/// Makes the task that opens connections for a peer that opens none. It serves the peer port on them, which uses the transport.
type Offering = fn(Transport, Arc<Link>) -> BoxFuture<'static, ()>;

struct Inner {
    config: Arc<PeerConfig>,
    offering: Offering,
    peers: Mutex<Peers>,
    own_urls: OwnUrls,
    /// The seed with which all open connections were checked. It changes only under the lock of `peers`.
    seed: Arc<AtomicU64>,
    /// Whether a member with restored or imported data was taken.
    has_met_data: AtomicBool,
    /// When it was last told that a sender of messages was refused.
    refusals: Mutex<Reminder>,
    /// Held while records are read for another member.
    lending: Arc<Semaphore>,
}

#[derive(Default)]
struct Peers {
    by_id: BTreeMap<u64, Peer>,
    /// Members that connected before the log told of them. Without a way back to them, a member whose table is old could
    /// never learn of the newer one from a leader that it does not know.
    remotes: BTreeMap<u64, Vec<Address>>,
    stopped: bool,
}

/// Cheap to share; every method may be called from any thread and none waits.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

impl Transport {
    pub(super) fn with_offering(config: PeerConfig, offering: Offering) -> Self {
        let own_urls = OwnUrls::new(config.given_urls.clone());
        let seed = Arc::new(AtomicU64::new(config.reader.seed()));
        Self {
            inner: Arc::new(Inner {
                config: Arc::new(config),
                offering,
                peers: Mutex::default(),
                own_urls,
                seed,
                has_met_data: AtomicBool::new(false),
                refusals: Mutex::new(Reminder::new(Duration::ZERO, REFUSAL_INTERVAL)),
                lending: Arc::new(Semaphore::new(1)),
            }),
        }
    }

    /// Whether it is time to tell that a sender is refused: it tries again twice a second.
    pub(super) fn tells_refusal(&self) -> bool {
        self.inner.refusals.lock().is_due(Instant::now())
    }

    pub fn config(&self) -> &PeerConfig {
        &self.inner.config
    }

    /// The seed that this member names.
    pub(super) fn seed(&self) -> u64 {
        self.inner.seed.load(Relaxed)
    }

    /// Whether a member with this seed may be taken. One that joined empty has none until its first snapshot, and earlier releases
    /// name none.
    pub(super) fn takes_seed(&self, seed: u64) -> bool {
        self.inner.has_met_data.fetch_or(seed > EMPTY_SEED, Relaxed);
        // The store's own seed may be newer than the one that was checked.
        let own = self.config().reader.seed();
        seed == own || seed == 0 || own == 0
    }

    /// Follows the member table: links to new members open, those to removed ones close.
    pub fn refresh(&self, members: &[Member], is_removed: impl Fn(u64) -> bool) {
        let config = &self.inner.config;
        if let Some(own) = members.iter().find(|member| member.id == config.member_id) {
            self.inner.own_urls.set(&own.peer_ur_ls);
        }
        let wanted: BTreeMap<u64, Vec<Address>> = members
            .iter()
            .filter(|member| member.id != config.member_id)
            .map(|member| (member.id, member.peer_ur_ls.iter().filter_map(|url| parse_url(url).ok()).collect()))
            .collect();
        let mut peers = self.inner.peers.lock();
        if peers.stopped {
            return;
        }

        // A snapshot or the first entry brings a seed. The members that this one took without a seed must pass the check again.
        let seed = config.reader.seed();
        let may_differ = seed != EMPTY_SEED || self.inner.has_met_data.load(Relaxed);
        if self.inner.seed.swap(seed, Relaxed) != seed && may_differ {
            peers.by_id.clear();
            peers.remotes.clear();
        }

        peers.remotes.retain(|id, _| !wanted.contains_key(id) && !is_removed(*id));
        let Peers { by_id, remotes, .. } = &mut *peers;
        by_id.retain(|id, _| {
            let stays = wanted.contains_key(id) || remotes.contains_key(id);
            if !stays {
                tracing::info!("removed-remote-peer-id" = format!("{id:x}"), "removed remote peer");
                config.metrics.forget_peer(*id);
            }
            stays
        });
        let level = config.reader.feature_level();
        for (id, addresses) in wanted {
            // A peer that went back to an older release just as the level rose loses its connections, and gets no new ones.
            let is_fit = |peer: &&Peer| peer.link.release().is_none_or(|release| release.level >= level);
            match by_id.get(&id).filter(is_fit) {
                Some(peer) => peer.link.set_addresses(addresses),
                None => {
                    by_id.insert(id, self.open(id, addresses));
                }
            }
        }
    }

    fn open(&self, id: u64, addresses: Vec<Address>) -> Peer {
        let config = &self.inner.config;
        tracing::info!("remote-peer-id" = format!("{id:x}"), "added remote peer");
        let link = Arc::new(Link::new(
            id,
            addresses,
            config.mailbox.clone(),
            config.metrics.peer(id),
            config.cluster_clock.clone(),
        ));
        let running = link.clone().run(self.route(id), config.clone());
        let _sending = Task(config.runtime.spawn(running).abort_handle());
        let _offering = Task(config.runtime.spawn((self.inner.offering)(self.clone(), link.clone())).abort_handle());
        Peer { link, _sending, _offering, holding: None, receiving: None, controlling: None }
    }

    /// A member of the cluster connects, and says where it is reached. Makes room for one that the table does not know yet;
    /// `false` when there is none, or no way to reach it.
    pub fn greet(&self, id: u64, urls: &str) -> bool {
        let addresses: Vec<Address> = urls.split(',').filter_map(|url| parse_url(url).ok()).collect();
        let mut peers = self.inner.peers.lock();
        if let Some(peer) = peers.by_id.get(&id) {
            peer.link.hear_addresses(addresses);
            return true;
        }
        if addresses.is_empty() || peers.stopped || peers.remotes.len() >= REMOTES_MAX {
            return false;
        }
        let peer = self.open(id, addresses.clone());
        peers.by_id.insert(id, peer);
        peers.remotes.insert(id, addresses);
        true
    }

    /// Since when the connection to a member stands; `None`: it does not.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.link(id).and_then(|link| link.active_since())
    }

    /// The release of a member; `None`: it is not connected.
    pub fn release(&self, id: u64) -> Option<Release> {
        self.link(id).and_then(|link| link.release())
    }

    /// GETs a path of a member that cannot be asked at its URLs: over a connection that it opened for this one.
    pub async fn fetch_reversed(&self, id: u64, path: &str, patience: Duration) -> Option<Fetched> {
        fetch_reversed(&*self.link(id)?, path, patience).await.ok()
    }

    /// Queues a message, which leaves with the next [`Self::flush`]; one to an unknown member is lost.
    pub fn send(&self, to: u64, message: &PeerMessage) {
        if let Some(link) = self.link(to) {
            let bytes = link.send(message);
            if wire::is_append(message) {
                self.inner.config.metrics.appends_sent.count(bytes);
            }
        }
    }

    /// Lets go what was queued.
    pub fn flush(&self) {
        for peer in self.inner.peers.lock().by_id.values() {
            peer.link.flush();
        }
    }

    /// Streams the snapshot that was made for this message.
    pub fn send_snapshot(&self, to: u64, message: RaftMessage) {
        let config = &self.inner.config;
        let index = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let (Some(link), Some(built)) = (self.link(to), config.snapshots.built_at(index)) else {
            config.mailbox.post(Input::SnapshotSent { to, delivered: false });
            return;
        };
        let route = self.route(to);
        let (mailbox, metrics, dialer) = (config.mailbox.clone(), config.metrics.clone(), config.dialer.clone());
        config.bulk_runtime.spawn(async move {
            tracing::info!("remote-peer-id" = format!("{to:x}"), "snapshot-index" = index, "sending database snapshot");
            let transfer = link.counters().snapshots_sent.begin();
            let result = snapshot::send(&link, &route, &dialer, &message, built).await;
            match &result {
                Ok(bytes) => {
                    let took = transfer.succeeded();
                    metrics.counts.snapshot_seconds.observe(took.as_secs_f64());
                    tracing::info!(
                        "remote-peer-id" = format!("{to:x}"),
                        "applied-index" = index,
                        bytes,
                        took = duration_text(took),
                        "sent database snapshot"
                    );
                }
                Err(error) => tracing::warn!(
                    "remote-peer-id" = format!("{to:x}"),
                    error = error.to_string(),
                    "failed to send database snapshot"
                ),
            }
            if let Err(snapshot::SnapshotError::Disk(_)) = result {
                mailbox.post(Input::SnapshotUnreadable { index });
            }
            mailbox.post(Input::SnapshotSent { to, delivered: result.is_ok() });
        });
    }

    /// Reads records that another member lacks, and sends them. One at a time: who comes meanwhile asks again.
    pub fn lend_records(&self, to: u64, request: RecordsRequest, reader: StoreReader) {
        let Ok(permit) = self.inner.lending.clone().try_acquire_owned() else { return };
        let transport = self.clone();
        self.inner.config.bulk_runtime.spawn_blocking(move || {
            let reply = reader.lend(&request);
            tracing::info!(
                "remote-peer-id" = format!("{to:x}"),
                wanted = request.records.len(),
                sent = reply.records.len(),
                "another member's records are broken: sent it what is whole here"
            );
            transport.send(to, &PeerMessage { kind: Some(Kind::RecordsReply(reply)) });
            transport.flush();
            drop(permit);
        });
    }

    /// The link to a member.
    pub fn link(&self, id: u64) -> Option<Arc<Link>> {
        self.inner.peers.lock().by_id.get(&id).map(|peer| peer.link.clone())
    }

    /// From here on `task` reads this member's messages; an older connection of it ends.
    pub(super) fn replace_receiving(&self, from: u64, process: u64, task: Task) {
        if let Some(peer) = self.inner.peers.lock().by_id.get_mut(&from) {
            peer.receiving = Some(Receiving { task, process });
        }
    }

    /// From here on `task` reads this member's control connection; an older one ends.
    pub(super) fn replace_controlling(&self, from: u64, task: Task) {
        if let Some(peer) = self.inner.peers.lock().by_id.get_mut(&from) {
            peer.controlling = Some(task);
        }
    }

    /// From here on `task` holds the idle connection that a member opened for this one; an older one ends.
    pub(super) fn replace_offer(&self, from: u64, task: Task) {
        if let Some(peer) = self.inner.peers.lock().by_id.get_mut(&from) {
            peer.holding = Some(task);
        }
    }

    /// Whether a member is there already, as another process: somebody runs a copy of its data folder. Which of the two is right
    /// nobody can tell, but only one may be heard.
    pub fn is_doubled(&self, from: u64, process: u64) -> bool {
        let peers = self.inner.peers.lock();
        let Some(peer) = peers.by_id.get(&from) else { return false };
        let is_other = |known: &Receiving| known.process != process && known.process != 0 && process != 0;
        let is_there = |known: &&Receiving| !known.task.0.is_finished() && peer.link.was_heard_lately();
        peer.receiving.as_ref().filter(is_there).is_some_and(is_other)
    }

    /// What the wall clocks of the connected members show, ns since 1970.
    pub fn clocks_ns(&self, now: Instant) -> Vec<i64> {
        let peers = self.inner.peers.lock();
        peers.by_id.values().filter_map(|peer| peer.link.clock_ns(now)).collect()
    }

    /// The members that connected since this process began. Each had a log by then.
    pub fn heard(&self) -> Vec<u64> {
        let peers = self.inner.peers.lock();
        peers.by_id.iter().filter(|(_, peer)| peer.receiving.is_some()).map(|(id, _)| *id).collect()
    }

    /// Closes everything.
    pub fn stop(&self) {
        let mut peers = self.inner.peers.lock();
        peers.stopped = true;
        peers.by_id.clear();
    }

    pub(super) fn route(&self, to: u64) -> Route {
        let config = &self.inner.config;
        let own_urls = self.inner.own_urls.clone();
        let process = config.process;
        let seed = self.inner.seed.clone();
        Route { cluster_id: config.cluster_id, from: config.member_id, to, process, seed, own_urls }
    }
}
