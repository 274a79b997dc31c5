//! The way to one peer: a task that keeps two connections open, one for the log and one for everything small.
//!
//! Heartbeats, votes, reads and renewals take the control lane, so that they do not wait behind entries on a slow line. Without it
//! they take the main lane. When a queue is full, the oldest messages that their senders repeat go. Forwarded commands that never left
//! come back to the node as rejected, so that it may send them elsewhere at once; what a broken connection may have delivered never
//! does.

use super::clock::{self, ClockWatch, Reading, Word};
use super::config::PeerConfig;
use super::dial::{DialError, Route, Upgraded, connect, dial, upgrade};
use super::lane::{Lane, Receipts};
use super::offers::{DIRECT_PATIENCE, Offers};
use super::queue::{Queued, QueuedKind};
use super::release::{Release, TOO_OLD};
use super::reminder::Reminder;
use super::{CONTROL_PATH, STREAM_PATH};
use crate::cluster_clock::{ClusterClock, SteadyReading};
use crate::mailbox::Mailbox;
use crate::membership::DOUBLED;
use crate::metrics::PeerCounters;
use crate::shutdown::die;
use parking_lot::Mutex;
use quorate_net::tls::{Stream, TlsDialer};
use quorate_node::addresses::Addresses;
use quorate_node::api::Input;
use quorate_node::wire;
use quorate_proto::quoratepb::{PeerMessage, PeerProbe, peer_message};
use quorate_text::{duration_text, urls::Address};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// Pause between attempts, at first: a process that dies closes its connections a moment before its listener.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
/// Pause between attempts, at the most.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How long this process is told that another one is this member before it ends: after a power loss its own former connections may
/// seem to stand for some seconds.
const DOUBLED_MAX: Duration = Duration::from_secs(10);
/// How often the way to the peer and back is measured.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The same until the first answer, for so many probes at the most: older releases do not tell their time.
const FIRST_PROBE_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_PROBES_MAX: u64 = 20;

/// How long a peer may be unreachable before that is told, and how often it is told again.
const UNREACHABLE_PATIENCE: Duration = Duration::from_secs(5);
const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(30);
/// How often it is told that messages are dropped, at the most.
const DROPS_TOLD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    addresses: Addresses<Address>,
    /// Attempts to connect that failed.
    failures: usize,
    /// There was a connection, of either direction, since the peer was last seen gone.
    was_connected: bool,
    /// Since when the connection to the peer stands; `None`: it does not.
    active_since: Option<Instant>,
    /// The release that the peer named on that connection.
    release: Option<Release>,
    /// When a probe or its answer came last, or a connection.
    heard: Option<Instant>,
    /// What the peer's clock showed last.
    clock: Option<Reading>,
}

/// How the peer's messages reach this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Incoming {
    /// Not at all.
    #[default]
    Nowhere,
    /// Over a connection that the peer opened.
    Direct,
    /// Over one that this member opened for it.
    Reverse,
}

/// Which connections stand.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ways {
    /// The one over which this member sends.
    is_connected: bool,
    incoming: Incoming,
    /// The peer's control connections that are read here.
    controls: usize,
    /// Counts the connections over which the peer's messages came.
    number: u64,
}

impl Ways {
    /// Whether the peer is there, but does not connect by itself.
    pub(super) fn needs_reverse(&self) -> bool {
        self.is_connected && self.incoming != Incoming::Direct
    }
}

/// One peer, as the rest of the transport sees it.
pub struct Link {
    peer: u64,
    mailbox: Arc<Mailbox>,
    counters: Arc<PeerCounters>,
    state: Mutex<State>,
    main: Lane,
    control: Lane,
    cluster_clock: Arc<ClusterClock>,
    probe: Notify,
    ways: watch::Sender<Ways>,
    /// Connections that the peer opened for this member.
    offers: Offers,
    /// What probes count their time from.
    begun: Instant,
    clock: Mutex<ClockWatch>,
    /// When it was last told that messages were dropped.
    drops_told: Mutex<Reminder>,
}

impl Link {
    pub fn new(
        peer: u64,
        addresses: Vec<Address>,
        mailbox: Arc<Mailbox>,
        counters: Arc<PeerCounters>,
        cluster_clock: Arc<ClusterClock>,
    ) -> Self {
        let state = State { addresses: Addresses::new(addresses), ..State::default() };
        Self {
            peer,
            mailbox,
            main: Lane::new(counters.clone()),
            control: Lane::new(counters.clone()),
            cluster_clock,
            counters,
            state: Mutex::new(state),
            probe: Notify::new(),
            ways: watch::Sender::default(),
            offers: Offers::default(),
            begun: Instant::now(),
            clock: Mutex::default(),
            drops_told: Mutex::new(Reminder::new(Duration::ZERO, DROPS_TOLD_INTERVAL)),
        }
    }

    /// Its id.
    pub(super) fn peer(&self) -> u64 {
        self.peer
    }

    /// Which connections stand, and changes of that.
    pub(super) fn ways(&self) -> watch::Receiver<Ways> {
        self.ways.subscribe()
    }

    /// Connections that the peer opened for this member.
    pub(super) fn offers(&self) -> &Offers {
        &self.offers
    }

    /// What is counted of the traffic with this peer.
    pub fn counters(&self) -> &PeerCounters {
        &self.counters
    }

    /// Puts a message into the queue; it leaves with the next [`Self::flush`]. Answers its length.
    pub fn send(&self, message: &PeerMessage) -> usize {
        let queued = Queued::new(message);
        let bytes = queued.framed.len();
        let lane = if !wire::is_bulk(message) && self.control.is_open() { &self.control } else { &self.main };
        match lane.push(queued) {
            Ok(0) => {}
            Ok(dropped) => {
                self.counters.sent_failures.add(dropped);
                if self.drops_told.lock().is_due(Instant::now()) {
                    tracing::warn!(
                        "remote-peer-id" = format!("{:x}", self.peer),
                        "dropped internal Raft message since sending buffer is full (overloaded network)"
                    );
                }
            }
            Err(refused) => self.give_back([refused]),
        }
        bytes
    }

    /// Lets go what was queued. Never waits.
    pub fn flush(&self) {
        self.main.flush();
        self.control.flush();
    }

    /// Sends probes, whose answers tell how long the way takes. Runs until it is dropped.
    async fn measure(&self) {
        for number in 1u64.. {
            let sent_microseconds = u64::try_from(self.begun.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.send_probe(PeerProbe { sent_microseconds, ..PeerProbe::default() });
            // The peer may not have connected yet, and then its answer is lost.
            let is_early = number < FIRST_PROBES_MAX && self.state.lock().clock.is_none();
            sleep(if is_early { FIRST_PROBE_INTERVAL } else { PROBE_INTERVAL }).await;
        }
    }

    fn send_probe(&self, probe: PeerProbe) {
        self.send(&PeerMessage { kind: Some(peer_message::Kind::Probe(probe)) });
        self.flush();
    }

    /// A probe arrived: the peer's is answered, the answer to our own is counted.
    pub fn probed(&self, probe: PeerProbe) {
        self.state.lock().heard = Some(Instant::now());
        if !probe.is_answer {
            let steady = self.cluster_clock.steady_reading(Instant::now());
            self.send_probe(PeerProbe {
                is_answer: true,
                unix_microseconds: clock::now_microseconds(),
                steady_origin_microseconds: steady.origin_ns / 1_000,
                steady_age_microseconds: u64::try_from(steady.age.as_micros()).unwrap_or(u64::MAX),
                ..probe
            });
        } else if let Some(took) = self.begun.elapsed().checked_sub(Duration::from_micros(probe.sent_microseconds)) {
            self.counters.round_trip_seconds.observe(took.as_secs_f64());
            self.counters.round_trips.lock().observe(took);
            if probe.unix_microseconds != 0 {
                self.compare_clocks(probe.unix_microseconds, took);
            }
            if probe.steady_origin_microseconds != 0 {
                let origin_ns = probe.steady_origin_microseconds.saturating_mul(1_000);
                let age = Duration::from_micros(probe.steady_age_microseconds);
                self.cluster_clock.follow_steady(Instant::now(), SteadyReading { origin_ns, age });
            }
        }
    }

    fn compare_clocks(&self, shown_microseconds: i64, took: Duration) {
        self.state.lock().clock = Some(Reading::new(shown_microseconds, took, Instant::now()));
        let ahead = clock::ahead_microseconds(shown_microseconds, clock::now_microseconds(), took);
        self.counters.clock_ahead_microseconds.set(ahead);
        let peer = format!("{:x}", self.peer);
        match self.clock.lock().measured(ahead, took, Instant::now()) {
            // In etcd's words, which alerts look for.
            Some(Word::Differs(difference)) => tracing::warn!(
                "remote-peer-id" = peer,
                "clock-drift" = duration_text(difference),
                rtt = duration_text(took),
                "prober found high clock drift"
            ),
            Some(Word::Agrees) => tracing::info!("remote-peer-id" = peer, "the peer's clock shows the same time again"),
            None => {}
        }
    }

    /// Tells the node of forwarded commands that never left.
    fn give_back(&self, unsent: impl IntoIterator<Item = Queued>) {
        for queued in unsent {
            self.counters.sent_failures.increment();
            if let QueuedKind::Forward(rejected) = queued.kind {
                let message = PeerMessage { kind: Some(peer_message::Kind::ForwardRejected(rejected)) };
                self.mailbox.post(Input::Peer { from: self.peer, message });
            }
        }
    }

    /// Where the peer is reached.
    pub fn addresses(&self) -> Vec<Address> {
        let state = self.state.lock();
        state.addresses.in_order(state.failures)
    }

    /// Since when the connection to the peer stands; `None`: it does not.
    pub fn active_since(&self) -> Option<Instant> {
        self.state.lock().active_since
    }

    /// The peer's release; `None`: it is not connected.
    pub fn release(&self) -> Option<Release> {
        self.state.lock().release.clone()
    }

    /// What the peer's wall clock shows, ns since 1970; `None`: it did not say, or is not connected.
    pub fn clock_ns(&self, now: Instant) -> Option<i64> {
        let state = self.state.lock();
        state.active_since.and(state.clock).map(|reading| reading.unix_ns(now))
    }

    /// The peer moved.
    pub fn set_addresses(&self, addresses: Vec<Address>) {
        self.state.lock().addresses.set(addresses);
    }

    /// The peer says where it is reached: it may have moved while this member was away.
    pub fn hear_addresses(&self, addresses: Vec<Address>) {
        self.state.lock().addresses.hear(addresses);
    }

    /// The peer's messages come over a new connection. Answers its number.
    pub fn incoming_opened(&self, incoming: Incoming) -> u64 {
        let mut state = self.state.lock();
        (state.was_connected, state.heard) = (true, Some(Instant::now()));
        drop(state);
        let mut opened = 0;
        self.ways.send_modify(|ways| {
            opened = ways.number + 1;
            (ways.incoming, ways.number) = (incoming, opened);
        });
        self.look();
        opened
    }

    /// The peer is there, or was a moment ago: no reason to wait for the next attempt to connect.
    pub(super) fn look(&self) {
        self.probe.notify_one();
    }

    /// Whether the peer's connection to us is more than a remainder: over one that stands probes come at intervals.
    pub fn was_heard_lately(&self) -> bool {
        self.state.lock().heard.is_some_and(|heard| heard.elapsed() < PROBE_INTERVAL * 3 / 2)
    }

    /// The peer's connection of this number ended: see at once whether the peer is still there.
    pub fn incoming_lost(&self, number: u64) {
        self.ways.send_if_modified(|ways| {
            let is_newest = ways.number == number;
            if is_newest {
                ways.incoming = Incoming::Nowhere;
            }
            is_newest
        });
        self.look();
    }

    /// The peer's control connection is read here until the result is dropped.
    pub(super) fn control_opened(&self) -> impl Drop + use<'_> {
        self.ways.send_modify(|ways| ways.controls += 1);
        scopeguard::guard((), |()| {
            self.ways.send_modify(|ways| ways.controls -= 1);
            self.look();
        })
    }

    /// Whether the peer is surely there, even if nobody listens at its address. Both of its connections must have ended before it
    /// counts as gone: a last heartbeat on the other would make it the leader again.
    fn is_heard(&self) -> bool {
        let Ways { incoming, controls, .. } = *self.ways.borrow();
        (incoming != Incoming::Nowhere || controls > 0) && self.was_heard_lately()
    }

    /// Tells the node, once per disappearance, that nobody listens at the peer's address any more.
    fn tell_gone(&self) {
        if self.is_heard() {
            return;
        }
        if std::mem::take(&mut self.state.lock().was_connected) {
            tracing::warn!("remote-peer-id" = format!("{:x}", self.peer), "lost a peer: its connections are refused");
            self.mailbox.post(Input::PeerLost { peer: self.peer, refused: true });
        }
    }

    /// Keeps a connection open. Runs until it is aborted.
    pub async fn run(self: Arc<Self>, route: Route, config: Arc<PeerConfig>) {
        let mut backoff = BACKOFF_MIN;
        let mut last_rejection = String::new();
        let mut doubled_since = None;
        let mut unreachable = Reminder::new(UNREACHABLE_PATIENCE, UNREACHABLE_INTERVAL);
        loop {
            let error = match self.dial_main(&route, &config).await {
                Ok((stream, release)) => {
                    backoff = BACKOFF_MIN;
                    last_rejection.clear();
                    doubled_since = None;
                    unreachable.reset();
                    self.serve(stream, release, &route, &config.dialer).await;
                    continue;
                }
                Err(error) => error,
            };
            if unreachable.is_due(Instant::now()) {
                let (peer, error) = (format!("{:x}", self.peer), error.to_string());
                tracing::warn!("remote-peer-id" = peer, error, "prober detected unhealthy status");
            }
            match error {
                DialError::Refused => self.tell_gone(),
                DialError::Removed => config.removal.post(self.peer),
                DialError::Doubled => {
                    if doubled_since.get_or_insert_with(Instant::now).elapsed() > DOUBLED_MAX {
                        die(
                            "another process runs as this member, from a copy of its data folder: only one of the two may. To have \
                             one more member, add it and start it with an empty data folder",
                            &format!("member {:x} does not take this one's messages: {DOUBLED}", self.peer),
                        );
                    }
                }
                DialError::Rejected { .. } | DialError::Handshake(_) => {
                    let text = error.to_string();
                    if text != last_rejection {
                        let cause =
                            if text.contains("cluster ID mismatch") { " due to cluster ID mismatch" } else { "" };
                        tracing::warn!(
                            "remote-peer-id" = format!("{:x}", self.peer),
                            error = text.as_str(),
                            "request sent was ignored by remote peer{cause}"
                        );
                        last_rejection = text;
                    }
                }
                error => {
                    tracing::debug!(
                        "remote-peer-id" = format!("{:x}", self.peer),
                        error = error.to_string(),
                        "cannot reach a peer"
                    );
                }
            }
            self.state.lock().failures += 1;
            // Without a connection messages only get older: raft repeats its own, and commands may find another way.
            self.give_back(self.main.take_unsent());
            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                () = self.probe.notified() => {}
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// A connection that the peer upgraded: one to its addresses, or else one that it opened for this. `more`: see [`dial()`].
    pub(super) async fn dial(
        &self,
        path: &str,
        more: &str,
        route: &Route,
        dialer: &TlsDialer,
    ) -> Result<Upgraded, DialError> {
        let addresses = self.addresses();
        let mut direct = pin!(dial(&addresses, path, more, route, dialer));
        // Where packets vanish, the attempt takes long.
        let patience = async {
            sleep(DIRECT_PATIENCE).await;
            self.offers.take().await
        };
        let (error, stream) = tokio::select! {
            result = &mut direct => match result {
                // A peer that is there offers another one soon.
                Err(error) if !error.is_final() && self.is_heard() => match self.offered().await {
                    Some(stream) => (Some(error), stream),
                    None => return Err(error),
                },
                result => return result,
            },
            stream = patience => (None, stream),
        };
        match (upgrade(stream, None, path, more, route).await, error) {
            (Ok(upgraded), error) => {
                tracing::info!(
                    "remote-peer-id" = format!("{:x}", self.peer),
                    error = error.map_or_else(|| "no answer yet".to_owned(), |error| error.to_string()),
                    "cannot connect to a peer by its URLs: using a connection that it opened"
                );
                Ok(upgraded)
            }
            (Err(reason), _) if reason.is_final() => Err(reason),
            (Err(_), Some(error)) => Err(error),
            (Err(_), None) => direct.await,
        }
    }

    /// A connection that the peer opened for this member; `None` when it is gone, or opens none for a while.
    async fn offered(&self) -> Option<Stream> {
        let mut ways = self.ways();
        tokio::select! {
            stream = self.offers.take() => Some(stream),
            _ = ways.wait_for(|ways| ways.incoming == Incoming::Nowhere) => None,
            () = sleep(DIRECT_PATIENCE) => None,
        }
    }

    /// Connects the main lane, unless the peer is too old for its cluster.
    async fn dial_main(&self, route: &Route, config: &PeerConfig) -> Result<(Stream, Release), DialError> {
        let Upgraded { stream, head, .. } = self.dial(STREAM_PATH, "", route, &config.dialer).await?;
        let release = Release::of_head(&head);
        if release.level < config.reader.feature_level() {
            let status = format!("the peer runs Quorate {}", release.version);
            return Err(DialError::Rejected { status, body: TOO_OLD.to_owned() });
        }
        Ok((stream, release))
    }

    /// Uses a connection of the main lane until it breaks.
    async fn serve(&self, stream: Stream, release: Release, route: &Route, dialer: &TlsDialer) {
        let receipts = release.receipts();
        {
            let mut state = self.state.lock();
            (state.was_connected, state.active_since, state.release) = (true, Some(Instant::now()), Some(release));
        }
        // etcd's words, here and where it is lost: scripts wait for them, and alerts are made of them.
        let peer = format!("{:x}", self.peer);
        tracing::info!("peer-id" = peer, "peer became active");
        tracing::info!("remote-peer-id" = peer, "established TCP streaming connection with remote peer");
        self.counters.active.set(1);
        self.ways.send_modify(|ways| ways.is_connected = true);

        let (error, unsent) = tokio::select! {
            lost = self.main.pump(stream, receipts) => lost,
            () = self.keep_control(route, dialer), if receipts == Receipts::Yes => unreachable!("it has no end"),
            () = self.look_for_refusal() => unreachable!("it has no end"),
            () = self.measure() => unreachable!("it has no end"),
        };
        self.give_back(unsent);

        let error = error.to_string();
        tracing::warn!("peer-id" = peer, error, "peer became inactive (message send to peer failed)");
        tracing::warn!("remote-peer-id" = peer, error, "lost TCP streaming connection with remote peer");
        self.ways.send_modify(|ways| ways.is_connected = false);
        {
            let mut state = self.state.lock();
            (state.active_since, state.release) = (None, None);
        }
        self.counters.active.set(0);
        self.counters.disconnections.increment();
        self.mailbox.post(Input::PeerLost { peer: self.peer, refused: false });
    }

    /// Keeps the control lane connected. Runs until it is dropped.
    async fn keep_control(&self, route: &Route, dialer: &TlsDialer) {
        loop {
            // Its messages are repeated by their senders, and old ones would only confuse.
            drop(self.control.take_unsent());
            let error = match self.dial(CONTROL_PATH, "", route, dialer).await {
                Ok(Upgraded { stream, .. }) => self.control.pump(stream, Receipts::Yes).await.0.to_string(),
                Err(error) => error.to_string(),
            };
            tracing::debug!("remote-peer-id" = format!("{:x}", self.peer), error, "no control connection to a peer");
            sleep(BACKOFF_MAX).await;
        }
    }

    /// Whenever the peer's own connection has ended, sees whether its process is gone. Runs until it is dropped.
    async fn look_for_refusal(&self) {
        loop {
            self.probe.notified().await;
            // Looking takes time where packets vanish, and a peer that is heard is there.
            if !self.is_heard()
                && let Err(DialError::Refused) = connect(&self.addresses()).await
            {
                self.tell_gone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::lane::QUEUE_FRAMES_MAX;
    use super::*;
    use crate::logging::{LogFormat, tests::lines};
    use quorate_proto::quoratepb::RaftMessage;

    /// Alerts look for these words. In a cluster, a stalled connection may end before its queue is full, so none runs here.
    #[test]
    fn a_full_queue_is_logged_in_etcds_words() {
        let link = Link::new(0xab, Vec::new(), Arc::new(Mailbox::default()), Arc::default(), Arc::default());
        let message = PeerMessage { kind: Some(peer_message::Kind::Raft(RaftMessage::default())) };
        let logged = lines(LogFormat::Json, || {
            for _ in 0..=QUEUE_FRAMES_MAX {
                link.send(&message);
            }
        });
        let [line] = &logged[..] else { panic!("one message is dropped: {logged:?}") };
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(line["msg"], "dropped internal Raft message since sending buffer is full (overloaded network)");
        assert_eq!(line["level"], "warn");
        assert_eq!(line["remote-peer-id"], "ab");
    }
}
