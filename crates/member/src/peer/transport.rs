//! The set of all peers. The transport keeps a link to each member in the member table, and routes the node's outgoing
//! messages to these links. It also holds the tasks that read the peers' connections.

use super::config::PeerConfig;
use super::dial::{OwnUrls, Route};
use super::fetch::fetch_reversed;
use super::link::Link;
use super::release::Release;
use super::snapshot;
use super::warning_limiter::WarningLimiter;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_consensus::api::{Input, NodeStatus};
use quorate_consensus::wire;
use quorate_go_compat::{
    duration_text,
    urls::{Address, parse as parse_url},
};
use quorate_net::client::http1::Fetched;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{PeerMessage, RaftMessage, RecordsRequest};
use quorate_store::meta::timeline::TimelineId;
use quorate_store::reader::StoreReader;
use quorate_store::store::EMPTY_FINGERPRINT;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

/// Maximum number of connected peers that are not in the local member table yet.
const REMOTES_MAX: usize = 16;
/// The wait before a failed snapshot is reported. Raft sends the next one at once, and the cause has rarely passed by then.
const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(1);

struct Peer {
    link: Arc<Link>,
    _sending: Task,
    /// The task that opens reverse connections if the peer does not connect to this member.
    _offering: Task,
    /// The task that holds the latest idle reverse connection that the peer opened. Replacing the task closes the older
    /// connection.
    holding: Option<Task>,
    /// The task that reads the peer's main connection. A newer connection replaces it.
    receiving: Option<Receiving>,
    /// The task that reads the peer's control connection. A newer connection replaces it.
    controlling: Option<Task>,
}

struct Receiving {
    task: Task,
    /// Identifies the peer's process.
    process: u64,
}

/// Aborts a task when dropped, which happens when its peer is removed or a newer task replaces it.
pub(super) struct Task(pub(super) AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Minimum interval between log messages about refused peers.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);

/// Creates the task that opens reverse connections for a peer. That task serves the peer port on these connections,
/// which depends on the transport. Passing it as a function avoids a cycle between the modules.
type Offering = fn(Transport, Arc<Link>) -> BoxFuture<'static, ()>;

struct Inner {
    config: Arc<PeerConfig>,
    offering: Offering,
    peers: Mutex<Peers>,
    own_urls: OwnUrls,
    /// The fingerprint with which all open connections were checked. It changes only under the lock of `peers`.
    fingerprint: Arc<AtomicU64>,
    /// The timeline that this member names to its peers. It changes only under the lock of `peers`.
    timeline: Arc<Mutex<TimelineId>>,
    /// Whether a member with restored or imported data has connected.
    has_seen_restored_peer: AtomicBool,
    /// Rate-limits the log messages about refused peers.
    refusals: Mutex<WarningLimiter>,
    /// Held while records are read for another member.
    record_reads: Arc<Semaphore>,
    /// The snapshots that this member sends as the leader.
    transfers: Mutex<Vec<Transfer>>,
}

/// A snapshot on its way to a follower, which takes it only in the sender's term.
struct Transfer {
    to: u64,
    term: u64,
    task: Task,
}

#[derive(Default)]
struct Peers {
    by_id: BTreeMap<u64, Peer>,
    /// Members that connected before the local log had their addition. They get a link, too. Otherwise a member with an
    /// outdated table could not reply to a leader that it does not know, and would never receive the newer table.
    remotes: BTreeMap<u64, Vec<Address>>,
    /// The timelines that the connected members have named.
    timelines: BTreeMap<u64, TimelineId>,
    stopped: bool,
}

/// A handle to the connections to all peers. Clones are cheap. Any thread may call its methods, and they do not block.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
}

impl Transport {
    pub(super) fn with_offering(config: PeerConfig, offering: Offering) -> Self {
        let own_urls = OwnUrls::new(config.given_urls.clone());
        let fingerprint = Arc::new(AtomicU64::new(config.reader.cluster().fingerprint()));
        let timeline = Arc::new(Mutex::new(config.first_timeline));
        Self {
            inner: Arc::new(Inner {
                config: Arc::new(config),
                offering,
                peers: Mutex::default(),
                own_urls,
                fingerprint,
                timeline,
                has_seen_restored_peer: AtomicBool::new(false),
                refusals: Mutex::new(WarningLimiter::new(Duration::ZERO, REFUSAL_INTERVAL)),
                record_reads: Arc::new(Semaphore::new(1)),
                transfers: Mutex::default(),
            }),
        }
    }

    /// Returns whether the refusal of a peer should be logged. A refused peer retries twice a second, so the message is
    /// rate-limited.
    pub(super) fn should_log_refusal(&self) -> bool {
        self.inner.refusals.lock().is_due(Instant::now())
    }

    pub fn config(&self) -> &PeerConfig {
        &self.inner.config
    }

    /// Returns the fingerprint that this member sends to its peers.
    pub(super) fn fingerprint(&self) -> u64 {
        self.inner.fingerprint.load(Relaxed)
    }

    /// Returns whether a peer with this fingerprint may connect. The fingerprint 0 matches any fingerprint: a member that
    /// joined empty has no fingerprint until its first snapshot.
    pub(super) fn accepts_fingerprint(&self, fingerprint: u64) -> bool {
        self.inner.has_seen_restored_peer.fetch_or(fingerprint > EMPTY_FINGERPRINT, Relaxed);
        // Compare with the store's fingerprint, which may be newer than `Inner::fingerprint`.
        let own = self.config().reader.cluster().fingerprint();
        fingerprint == own || fingerprint == 0 || own == 0
    }

    /// Returns this member's timeline.
    pub(super) fn timeline(&self) -> TimelineId {
        let timeline = self.config().reader.cluster().timeline();
        if timeline.id == 0 { self.config().first_timeline } else { TimelineId::of(&timeline, 0) }
    }

    /// Notes the timeline of a peer that was accepted. It is checked again when this member learns the id of its own.
    pub(super) fn note_timeline(&self, from: u64, timeline: TimelineId) {
        self.inner.peers.lock().timelines.insert(from, timeline);
    }

    /// Updates the links to match the member table. It opens links to new members and closes links to removed members.
    pub fn refresh(&self, members: &[Member], is_removed: impl Fn(u64) -> bool) {
        let config = &self.inner.config;
        if let Some(own) = members.iter().find(|member| member.id == config.member_id) {
            self.inner.own_urls.set(&own.peer_urls);
        }
        let wanted: BTreeMap<u64, Vec<Address>> = members
            .iter()
            .filter(|member| member.id != config.member_id)
            .map(|member| (member.id, member.peer_urls.iter().filter_map(|url| parse_url(url).ok()).collect()))
            .collect();

        let mut peers = self.inner.peers.lock();
        if peers.stopped {
            return;
        }

        // A snapshot or the first entry gives this member a fingerprint. Peers that were accepted before that must reconnect,
        // so that their fingerprints are checked.
        let fingerprint = config.reader.cluster().fingerprint();
        let may_differ = fingerprint != EMPTY_FINGERPRINT || self.inner.has_seen_restored_peer.load(Relaxed);
        let timeline = self.timeline();
        *self.inner.timeline.lock() = timeline;
        let has_foreign_timeline = peers.timelines.values().any(|other| !timeline.may_equal(*other));
        if self.inner.fingerprint.swap(fingerprint, Relaxed) != fingerprint && may_differ || has_foreign_timeline {
            peers.by_id.clear();
            peers.remotes.clear();
            peers.timelines.clear();
        }
        peers.timelines.retain(|id, _| !is_removed(*id));

        // Close the links to removed members.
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
        config.trust.attestations.lock().retain(|id, _| by_id.contains_key(id));

        // Open links to new members, and update the addresses of the others.
        let level = config.reader.cluster().feature_level();
        for (id, addresses) in wanted {
            // A peer may have been downgraded just as the feature level rose. Replacing its link closes its
            // connections, and new connections are refused.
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

    /// Records the peer URLs of a member that connects, and opens a link if the member is not in the table yet. Returns
    /// false if such a member has no valid URL, too many of them are connected, or the transport is stopped.
    pub fn register_peer(&self, id: u64, urls: &str) -> bool {
        let addresses: Vec<Address> = urls.split(',').filter_map(|url| parse_url(url).ok()).collect();
        let mut peers = self.inner.peers.lock();
        if let Some(peer) = peers.by_id.get(&id) {
            peer.link.set_advertised_addresses(addresses);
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

    /// Returns when the connection to a member was established, or `None` if the member is not connected.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.link(id).and_then(|link| link.active_since())
    }

    /// Returns the release of a member, or `None` if the member is not connected.
    pub fn release(&self, id: u64) -> Option<Release> {
        self.link(id).and_then(|link| link.release())
    }

    /// Sends a GET request to a member that is unreachable at its URLs, over a reverse connection that the member
    /// opened.
    pub async fn fetch_reversed(&self, id: u64, path: &str, timeout: Duration) -> Option<Fetched> {
        fetch_reversed(&*self.link(id)?, path, timeout).await.ok()
    }

    /// Queues a message for the next [`Self::flush`]. A message to an unknown member is dropped.
    pub fn send(&self, to: u64, message: &PeerMessage) {
        if let Some(link) = self.link(to) {
            let bytes = link.send(message);
            if wire::is_append(message) {
                self.inner.config.metrics.appends_sent.count(bytes);
            }
        }
    }

    /// Starts to send the queued messages of all links.
    pub fn flush(&self) {
        for peer in self.inner.peers.lock().by_id.values() {
            peer.link.flush();
        }
    }

    /// Streams the snapshot that `message` refers to, in a background task, and reports the result to the node.
    pub fn send_snapshot(&self, to: u64, message: RaftMessage) {
        let config = &self.inner.config;
        let index = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let (Some(link), Some(built)) = (self.link(to), config.snapshots.built_at(index)) else {
            config.mailbox.post(Input::SnapshotSent { to, delivered: false });
            return;
        };

        let route = self.route(to);
        let (mailbox, metrics, dialer) = (config.mailbox.clone(), config.metrics.clone(), config.dialer.clone());
        let term = message.term;
        let sending = config.bulk_runtime.spawn(async move {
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
            if result.is_err() {
                tokio::time::sleep(SNAPSHOT_RETRY_PAUSE).await;
            }
            mailbox.post(Input::SnapshotSent { to, delivered: result.is_ok() });
        });

        // A snapshot that replaces a corrupt store has no term, because any member may send it.
        if term > 0 {
            let mut transfers = self.inner.transfers.lock();
            transfers.retain(|transfer| !transfer.task.0.is_finished());
            transfers.push(Transfer { to, term, task: Task(sending.abort_handle()) });
        }
    }

    /// Cancels the snapshots of terms in which this member no longer leads. Their receivers would discard them, and refuse
    /// the new leader's snapshot until then.
    pub fn cancel_outdated_snapshots(&self, status: &NodeStatus) {
        self.inner.transfers.lock().retain(|Transfer { to, term, task }| {
            let is_outdated = *term < status.term || (*term == status.term && status.leader != status.id);
            if is_outdated && !task.0.is_finished() {
                tracing::info!(
                    "remote-peer-id" = format!("{to:x}"),
                    "stopped sending database snapshot, because this member is no longer the leader"
                );
            }
            !is_outdated
        });
    }

    /// Reads the records that another member needs for a repair, and sends them. Only one request is served at a time.
    /// A request that arrives in the meantime is dropped, and its sender repeats it.
    pub fn send_records(&self, to: u64, request: RecordsRequest, reader: StoreReader) {
        let Ok(permit) = self.inner.record_reads.clone().try_acquire_owned() else { return };
        let transport = self.clone();
        self.inner.config.bulk_runtime.spawn_blocking(move || {
            let reply = reader.repair().serve_records(&request);
            tracing::info!(
                "remote-peer-id" = format!("{to:x}"),
                wanted = request.records.len(),
                sent = reply.records.len(),
                "another member's records are corrupt: sent it the intact copies of this member"
            );
            transport.send(to, &PeerMessage { kind: Some(Kind::RecordsReply(reply)) });
            transport.flush();
            drop(permit);
        });
    }

    /// Returns the link to a member.
    pub fn link(&self, id: u64) -> Option<Arc<Link>> {
        self.inner.peers.lock().by_id.get(&id).map(|peer| peer.link.clone())
    }

    /// Registers `task` as the reader of the main connection of the member `from`, and closes that member's previous
    /// one.
    pub(super) fn replace_main_reader(&self, from: u64, process: u64, task: Task) {
        if let Some(peer) = self.inner.peers.lock().by_id.get_mut(&from) {
            peer.receiving = Some(Receiving { task, process });
        }
    }

    /// Registers `task` as the reader of the control connection of the member `from`, and closes that member's previous
    /// one.
    pub(super) fn replace_control_reader(&self, from: u64, task: Task) {
        if let Some(peer) = self.inner.peers.lock().by_id.get_mut(&from) {
            peer.controlling = Some(task);
        }
    }

    /// Registers `task` as the holder of the idle reverse connection of the member `from`, and closes that member's
    /// previous one.
    pub(super) fn replace_offer(&self, from: u64, task: Task) {
        if let Some(peer) = self.inner.peers.lock().by_id.get_mut(&from) {
            peer.holding = Some(task);
        }
    }

    /// Returns whether the member `from` is already connected from a different process, which means that a copy of its
    /// data directory is running. This member must accept messages from only one of them. It prefers the process that it
    /// reaches itself, because it tries the URLs of the member table first. Otherwise the first process stays.
    pub fn is_duplicate_process(&self, from: u64, process: u64) -> bool {
        let peers = self.inner.peers.lock();
        let Some(peer) = peers.by_id.get(&from) else { return false };
        let is_other = |known: &Receiving| known.process != process && known.process != 0 && process != 0;
        let is_there = |known: &&Receiving| !known.task.0.is_finished() && peer.link.was_seen_recently();
        peer.receiving.as_ref().filter(is_there).is_some_and(is_other) && !peer.link.reaches(process)
    }

    /// Returns the wall-clock times of those of these members that are connected, in ns since 1970.
    pub fn clocks_ns(&self, now: Instant, ids: impl Iterator<Item = u64>) -> Vec<i64> {
        ids.filter_map(|id| self.link(id)?.clock_ns(now)).collect()
    }

    /// Returns the members that have connected since this process started. Each of them had a log when it connected.
    pub fn seen_members(&self) -> Vec<u64> {
        let peers = self.inner.peers.lock();
        peers.by_id.iter().filter(|(_, peer)| peer.receiving.is_some()).map(|(id, _)| *id).collect()
    }

    /// Closes all links, and prevents new links.
    pub fn stop(&self) {
        let mut peers = self.inner.peers.lock();
        peers.stopped = true;
        peers.by_id.clear();
    }

    pub(super) fn route(&self, to: u64) -> Route {
        let config = &self.inner.config;
        let own_urls = self.inner.own_urls.clone();
        let process = config.process;
        let (fingerprint, timeline) = (self.inner.fingerprint.clone(), self.inner.timeline.clone());
        let (proof, attestations) = (config.trust.token.prove_id(config.member_id), config.trust.attestations.clone());
        Route {
            cluster_id: config.cluster_id,
            from: config.member_id,
            to,
            process,
            fingerprint,
            timeline,
            own_urls,
            proof,
            attestations,
            keyring: config.keyring.clone(),
        }
    }
}
