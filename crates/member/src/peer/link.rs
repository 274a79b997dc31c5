//! The link to one peer. A task keeps two outgoing connections open: the main stream for log entries and other bulk data,
//! and the control stream for small messages.
//!
//! Heartbeats, votes, reads and lease renewals use the control stream, so that large entries on a slow network do not
//! delay them. They fall back to the main stream while the control stream is closed. A full queue drops the oldest messages
//! that their senders will repeat.
//!
//! Forwarded commands that were never written are returned to the node as rejected, so that it can send them elsewhere
//! at once. Commands that a broken connection may have delivered are never returned.

use super::clock::{self, DriftChange, DriftMonitor, Reading};
use super::config::PeerConfig;
use super::dial::{DialError, Route, Upgraded, dial, upgrade};
use super::headers::hex_header;
use super::offers::{DIRECT_TIMEOUT, Offers};
use super::queue::{Queued, QueuedKind};
use super::release::Release;
use super::stream::StreamWriter;
use super::warning_limiter::WarningLimiter;
use super::{CONTROL_PATH, PROCESS_HEADER, STREAM_PATH};
use crate::cluster_clock::{ClusterClock, MonotonicReading};
use crate::mailbox::Mailbox;
use crate::membership::DUPLICATE_PROCESS;
use crate::shutdown::die;
use parking_lot::Mutex;
use quorate_consensus::addresses::Addresses;
use quorate_consensus::api::Input;
use quorate_consensus::wire;
use quorate_go_compat::{duration_text, urls::Address};
use quorate_net::client::connect::{ConnectError, connect};
use quorate_net::tls::{Stream, TlsDialer};
use quorate_proto::quoratepb::{PeerMessage, PeerProbe, peer_message};
use quorate_recovery_rules::fencing::{Evidence, LocalState, decide};
use quorate_telemetry::metrics::PeerCounters;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// First pause between connection attempts. It is short because a dying process closes its connections just before its
/// listener, and a quick retry detects that the process is gone.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
/// Longest pause between connection attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// This process exits when a peer has reported for this long that another process runs as this member. One peer's word is
/// enough, because two processes with one vote could elect two leaders. The delay is needed because, after a power loss, this
/// member's old connections can seem alive for some seconds.
const DUPLICATE_PROCESS_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between the probes that measure the round-trip time to the peer.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between probes until the peer has reported its clock.
const FIRST_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of probes at the short interval.
const FIRST_PROBES_MAX: u64 = 20;

/// How long a peer may be unreachable before the first warning is logged.
const UNREACHABLE_DELAY: Duration = Duration::from_secs(5);
/// Interval at which the warning about an unreachable peer is repeated.
const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between warnings about dropped messages.
const DROP_WARNING_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    addresses: Addresses<Address>,
    /// Number of failed connection attempts. It decides which address is tried first.
    failures: usize,
    /// Whether a connection existed, in either direction, since the peer was last reported as gone.
    was_connected: bool,
    /// When the main connection to the peer was established, or `None` if it is closed.
    active_since: Option<Instant>,
    /// The release that the peer reported on the main connection.
    release: Option<Release>,
    /// The peer's process that answered on the latest main connection.
    process: Option<u64>,
    /// When the last probe, probe reply or new connection arrived from the peer.
    last_seen: Option<Instant>,
    /// The latest reading of the peer's wall clock.
    clock: Option<Reading>,
}

/// How the peer's messages reach this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Incoming {
    /// The peer has no connection to this member.
    #[default]
    Disconnected,
    /// Messages arrive over a connection that the peer opened.
    Direct,
    /// Messages arrive over a reverse connection, which this member opened for the peer.
    Reverse,
}

/// Which connections between this member and the peer are open.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Connections {
    /// Whether the main connection on which this member sends is open.
    is_connected: bool,
    incoming: Incoming,
    /// Number of open control connections from the peer.
    controls: usize,
    /// Sequence number of the peer's latest incoming main connection.
    number: u64,
}

impl Connections {
    /// Returns whether the peer is reachable but has no direct connection to this member.
    pub(super) fn needs_reverse(&self) -> bool {
        self.is_connected && self.incoming != Incoming::Direct
    }
}

/// The connections, queues and state for one peer.
pub struct Link {
    peer: u64,
    mailbox: Arc<Mailbox>,
    counters: Arc<PeerCounters>,
    state: Mutex<State>,
    main: StreamWriter,
    control: StreamWriter,
    cluster_clock: Arc<ClusterClock>,
    /// Wakes the link's task to check at once whether the peer accepts connections.
    recheck: Notify,
    connections: watch::Sender<Connections>,
    /// Idle reverse connections that the peer opened for this member to use.
    offers: Offers,
    /// The origin of the timestamps in probes.
    started: Instant,
    clock: Mutex<DriftMonitor>,
    /// Rate-limits the warning about dropped messages.
    drop_warnings: Mutex<WarningLimiter>,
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
            main: StreamWriter::new(counters.clone()),
            control: StreamWriter::new(counters.clone()),
            cluster_clock,
            counters,
            state: Mutex::new(state),
            recheck: Notify::new(),
            connections: watch::Sender::default(),
            offers: Offers::default(),
            started: Instant::now(),
            clock: Mutex::default(),
            drop_warnings: Mutex::new(WarningLimiter::new(Duration::ZERO, DROP_WARNING_INTERVAL)),
        }
    }

    /// Returns the peer's member id.
    pub(super) fn peer(&self) -> u64 {
        self.peer
    }

    /// Subscribes to the state of the connections to and from the peer.
    pub(super) fn connections(&self) -> watch::Receiver<Connections> {
        self.connections.subscribe()
    }

    /// Returns the idle reverse connections that the peer opened for this member to use.
    pub(super) fn offers(&self) -> &Offers {
        &self.offers
    }

    /// Returns the metrics of the traffic with this peer.
    pub fn counters(&self) -> &PeerCounters {
        &self.counters
    }

    /// Queues a message for the next [`Self::flush`], and returns the size of its frame in bytes.
    pub fn send(&self, message: &PeerMessage) -> usize {
        let queued = Queued::new(message);
        let bytes = queued.framed.len();
        let writer = if !wire::is_bulk(message) && self.control.is_open() { &self.control } else { &self.main };
        match writer.push(queued) {
            Ok(0) => {}
            Ok(dropped) => {
                self.counters.sent_failures.add(dropped);
                if self.drop_warnings.lock().is_due(Instant::now()) {
                    tracing::warn!(
                        "remote-peer-id" = format!("{:x}", self.peer),
                        "dropped internal Raft message since sending buffer is full (overloaded network)"
                    );
                }
            }
            Err(refused) => self.reject_unsent([refused]),
        }
        bytes
    }

    /// Starts to send the queued messages of both streams. Never blocks.
    pub fn flush(&self) {
        self.main.flush();
        self.control.flush();
    }

    /// Sends periodic probes to measure the round-trip time. Runs until the future is dropped.
    async fn measure(&self) {
        for number in 1..=u64::MAX {
            let sent_microseconds = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.send_probe(PeerProbe { sent_microseconds, ..PeerProbe::default() });
            // Repeat the first probes quickly. The peer's reply is lost if the peer has not connected to this member
            // yet.
            let is_early = number < FIRST_PROBES_MAX && self.state.lock().clock.is_none();
            sleep(if is_early { FIRST_PROBE_INTERVAL } else { PROBE_INTERVAL }).await;
        }
    }

    fn send_probe(&self, probe: PeerProbe) {
        self.send(&PeerMessage { kind: Some(peer_message::Kind::Probe(probe)) });
        self.flush();
    }

    /// Handles an incoming probe. A request from the peer gets a reply. A reply updates the round-trip time and the
    /// clock readings.
    pub fn handle_probe(&self, probe: PeerProbe) {
        self.state.lock().last_seen = Some(Instant::now());
        if !probe.is_answer {
            let monotonic = self.cluster_clock.monotonic_reading(Instant::now());
            self.send_probe(PeerProbe {
                is_answer: true,
                unix_microseconds: clock::now_microseconds(),
                monotonic_origin_microseconds: monotonic.origin_ns / 1_000,
                monotonic_age_microseconds: u64::try_from(monotonic.age.as_micros()).unwrap_or(u64::MAX),
                ..probe
            });
        } else if let Some(took) = self.started.elapsed().checked_sub(Duration::from_micros(probe.sent_microseconds)) {
            self.counters.round_trip_seconds.observe(took.as_secs_f64());
            self.counters.round_trips.lock().observe(took);
            if probe.unix_microseconds != 0 {
                self.compare_clocks(probe.unix_microseconds, took);
            }
            if probe.monotonic_origin_microseconds != 0 {
                let origin_ns = probe.monotonic_origin_microseconds.saturating_mul(1_000);
                let age = Duration::from_micros(probe.monotonic_age_microseconds);
                self.cluster_clock.sync_monotonic(Instant::now(), MonotonicReading { origin_ns, age });
            }
        }
    }

    fn compare_clocks(&self, shown_microseconds: i64, took: Duration) {
        self.state.lock().clock = Some(Reading::new(shown_microseconds, took, Instant::now()));
        let ahead = clock::ahead_microseconds(shown_microseconds, clock::now_microseconds(), took);
        self.counters.clock_ahead_microseconds.set(ahead);

        let peer = format!("{:x}", self.peer);
        match self.clock.lock().measured(ahead, took, Instant::now()) {
            // This is etcd's message, which alert rules match.
            Some(DriftChange::Differs(difference)) => tracing::warn!(
                "remote-peer-id" = peer,
                "clock-drift" = duration_text(difference),
                rtt = duration_text(took),
                "prober found high clock drift"
            ),
            Some(DriftChange::Agrees) => {
                tracing::info!("remote-peer-id" = peer, "the peer's clock shows the same time again")
            }
            None => {}
        }
    }

    /// Counts unsent messages as failures, and returns the forwarded commands among them to the node as rejected.
    fn reject_unsent(&self, unsent: impl IntoIterator<Item = Queued>) {
        for queued in unsent {
            self.counters.sent_failures.increment();
            if let QueuedKind::Forward(rejected) = queued.kind {
                let message = PeerMessage { kind: Some(peer_message::Kind::ForwardRejected(rejected)) };
                self.mailbox.post(Input::Peer { from: self.peer, message });
            }
        }
    }

    /// Returns the peer's addresses in the order in which to try them.
    pub fn addresses(&self) -> Vec<Address> {
        let state = self.state.lock();
        state.addresses.in_order(state.failures)
    }

    /// Returns when the main connection to the peer was established, or `None` if it is closed.
    pub fn active_since(&self) -> Option<Instant> {
        self.state.lock().active_since
    }

    /// Returns the peer's release, or `None` if the peer is not connected.
    pub fn release(&self) -> Option<Release> {
        self.state.lock().release.clone()
    }

    /// Returns whether this member sends its messages to this process of the peer.
    pub(super) fn reaches(&self, process: u64) -> bool {
        let state = self.state.lock();
        state.active_since.is_some() && state.process == Some(process)
    }

    /// Returns the peer's estimated wall-clock time in ns since 1970, or `None` if the peer is not connected or has not
    /// reported its clock.
    pub fn clock_ns(&self, now: Instant) -> Option<i64> {
        let state = self.state.lock();
        state.active_since.and(state.clock).map(|reading| reading.unix_ns(now))
    }

    /// Sets the peer's addresses from the member table.
    pub fn set_addresses(&self, addresses: Vec<Address>) {
        self.state.lock().addresses.set(addresses);
    }

    /// Records the addresses that the peer itself reports. The peer may have moved while this member was down, so the
    /// member table may be outdated.
    pub fn set_advertised_addresses(&self, addresses: Vec<Address>) {
        self.state.lock().addresses.set_advertised(addresses);
    }

    /// Records a new incoming main connection from the peer. Returns its number, for [`Self::incoming_lost`].
    pub fn incoming_opened(&self, incoming: Incoming) -> u64 {
        let mut state = self.state.lock();
        (state.was_connected, state.last_seen) = (true, Some(Instant::now()));
        drop(state);

        let mut opened = 0;
        self.connections.send_modify(|connections| {
            opened = connections.number + 1;
            (connections.incoming, connections.number) = (incoming, opened);
        });
        self.trigger_recheck();
        opened
    }

    /// Makes the link's task try to connect at once, without waiting for its backoff. This is called when a connection
    /// from the peer opens or closes.
    pub(super) fn trigger_recheck(&self) {
        self.recheck.notify_one();
    }

    /// Returns whether a probe or a new connection has arrived from the peer recently. A live connection carries regular
    /// probes, so a silent connection is stale even if it is still open.
    pub fn was_seen_recently(&self) -> bool {
        self.state.lock().last_seen.is_some_and(|last_seen| last_seen.elapsed() < PROBE_INTERVAL * 3 / 2)
    }

    /// Records that the incoming connection with this number has closed, and triggers a check whether the peer is still
    /// running.
    pub fn incoming_lost(&self, number: u64) {
        self.connections.send_if_modified(|connections| {
            let is_newest = connections.number == number;
            if is_newest {
                connections.incoming = Incoming::Disconnected;
            }
            is_newest
        });
        self.trigger_recheck();
    }

    /// Counts an incoming control connection as open until the returned guard is dropped.
    pub(super) fn control_opened(&self) -> impl Drop + use<'_> {
        self.connections.send_modify(|connections| connections.controls += 1);
        scopeguard::guard((), |()| {
            self.connections.send_modify(|connections| connections.controls -= 1);
            self.trigger_recheck();
        })
    }

    /// Returns whether the peer is certainly alive, even if its address refuses connections. The peer counts as gone
    /// only when both of its connections have closed. Otherwise a last heartbeat on the remaining connection would make
    /// the node follow it again.
    fn is_alive(&self) -> bool {
        let Connections { incoming, controls, .. } = *self.connections.borrow();
        (incoming != Incoming::Disconnected || controls > 0) && self.was_seen_recently()
    }

    /// Reports to the node that the peer's address refuses connections, unless the peer is known to be alive. Each
    /// disappearance is reported only once.
    fn report_gone(&self) {
        if self.is_alive() {
            return;
        }
        if std::mem::take(&mut self.state.lock().was_connected) {
            tracing::warn!("remote-peer-id" = format!("{:x}", self.peer), "lost a peer: its connections are refused");
            self.mailbox.post(Input::PeerLost { peer: self.peer, refused: true });
        }
    }

    /// Keeps the main stream connected, and reconnects with exponential backoff. Runs until the task is aborted.
    pub async fn run(self: Arc<Self>, route: Route, config: Arc<PeerConfig>) {
        let mut backoff = BACKOFF_MIN;
        let mut last_rejection = String::new();
        let (mut duplicate_since, mut has_connected) = (None, false);
        let mut unreachable = WarningLimiter::new(UNREACHABLE_DELAY, UNREACHABLE_INTERVAL);
        loop {
            let error = match self.dial_main(&route, &config).await {
                Ok((stream, release)) => {
                    backoff = BACKOFF_MIN;
                    last_rejection.clear();
                    (duplicate_since, has_connected) = (None, true);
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

            if let DialError::Replaced(certainty) = error {
                let local_state = LocalState { is_starting: !has_connected, ..LocalState::default() };
                config.removal.record_fencing_decision(decide(Evidence::Peer(certainty), local_state));
            }

            match error {
                DialError::Connect(ConnectError::Refused) => self.report_gone(),
                DialError::Removed => config.removal.confirm(self.peer),
                DialError::DuplicateProcess => {
                    if duplicate_since.get_or_insert_with(Instant::now).elapsed() > DUPLICATE_PROCESS_TIMEOUT {
                        die(
                            "another process runs as this member, from a copy of its data directory: only one of the two may. To have \
                             one more member, add it and start it with an empty data directory",
                            &format!("member {:x} does not take this one's messages: {DUPLICATE_PROCESS}", self.peer),
                        );
                    }
                }
                DialError::Replaced(_)
                | DialError::Rejected { .. }
                | DialError::Connect(ConnectError::Handshake(_)) => {
                    let text = error.to_string();
                    if text != last_rejection {
                        let cause = if error.is_cluster_mismatch() { " due to cluster ID mismatch" } else { "" };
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
            // Queued messages would only go stale without a connection. Raft repeats its messages, and the node can
            // send returned commands elsewhere.
            self.reject_unsent(self.main.take_unsent());

            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                () = self.recheck.notified() => {}
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Returns an upgraded connection to the peer. It dials the peer's addresses first, and falls back to a reverse
    /// connection that the peer opened.
    pub(super) async fn dial(&self, path: &str, route: &Route, dialer: &TlsDialer) -> Result<Upgraded, DialError> {
        let addresses = self.addresses();
        let mut direct = pin!(dial(&addresses, path, route, dialer));

        // If the network drops packets, the direct attempt hangs for a long time. So after a short delay, accept a
        // reverse connection as well.
        let fallback = async {
            sleep(DIRECT_TIMEOUT).await;
            self.offers.take().await
        };
        let (error, stream) = tokio::select! {
            result = &mut direct => match result {
                // The peer is alive, so it will soon offer a reverse connection.
                Err(error) if !error.is_final() && self.is_alive() => match self.offered().await {
                    Some(stream) => (Some(error), stream),
                    None => return Err(error),
                },
                result => return result,
            },
            stream = fallback => (None, stream),
        };

        match (upgrade(stream, None, path, "", route).await, error) {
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

    /// Waits for a reverse connection from the peer. Returns `None` if the peer disconnects or offers none in time.
    async fn offered(&self) -> Option<Stream> {
        let mut connections = self.connections();
        tokio::select! {
            stream = self.offers.take() => Some(stream),
            _ = connections.wait_for(|connections| connections.incoming == Incoming::Disconnected) => None,
            () = sleep(DIRECT_TIMEOUT) => None,
        }
    }

    /// Connects the main stream. Fails if the peer's release is too old.
    async fn dial_main(&self, route: &Route, config: &PeerConfig) -> Result<(Stream, Release), DialError> {
        let Upgraded { stream, headers, .. } = self.dial(STREAM_PATH, route, &config.dialer).await?;
        let release = Release::of(&headers);
        if let Err(rejection) = release.check(config.reader.cluster().feature_level()) {
            let status = format!("the peer runs Quorate {}", release.version);
            return Err(DialError::Rejected { status, body: rejection.to_string() });
        }

        self.state.lock().process = hex_header(&headers, PROCESS_HEADER);
        Ok((stream, release))
    }

    /// Sends messages over a main connection until it breaks. Meanwhile it keeps the control stream connected and probes
    /// the peer.
    async fn serve(&self, stream: Stream, release: Release, route: &Route, dialer: &TlsDialer) {
        {
            let mut state = self.state.lock();
            (state.was_connected, state.active_since, state.release) = (true, Some(Instant::now()), Some(release));
        }

        // These messages, and those for a lost connection below, are etcd's. Scripts and alert rules match them.
        let peer = format!("{:x}", self.peer);
        tracing::info!("peer-id" = peer, "peer became active");
        tracing::info!("remote-peer-id" = peer, "established TCP streaming connection with remote peer");
        self.counters.active.set(1);
        self.connections.send_modify(|connections| connections.is_connected = true);

        let (error, unsent) = tokio::select! {
            lost = self.main.pump(stream) => lost,
            () = self.keep_control(route, dialer) => unreachable!("it has no end"),
            () = self.detect_exit() => unreachable!("it has no end"),
            () = self.measure() => unreachable!("it has no end"),
        };
        self.reject_unsent(unsent);

        let error = error.to_string();
        tracing::warn!("peer-id" = peer, error, "peer became inactive (message send to peer failed)");
        tracing::warn!("remote-peer-id" = peer, error, "lost TCP streaming connection with remote peer");
        self.connections.send_modify(|connections| connections.is_connected = false);
        {
            let mut state = self.state.lock();
            (state.active_since, state.release) = (None, None);
        }
        self.counters.active.set(0);
        self.counters.disconnections.increment();
        self.mailbox.post(Input::PeerLost { peer: self.peer, refused: false });
    }

    /// Keeps the control stream connected. Runs until the future is dropped.
    async fn keep_control(&self, route: &Route, dialer: &TlsDialer) {
        loop {
            // Drop stale control messages. Their senders repeat them.
            drop(self.control.take_unsent());
            let error = match self.dial(CONTROL_PATH, route, dialer).await {
                Ok(Upgraded { stream, .. }) => self.control.pump(stream).await.0.to_string(),
                Err(error) => error.to_string(),
            };
            tracing::debug!("remote-peer-id" = format!("{:x}", self.peer), error, "no control connection to a peer");
            sleep(BACKOFF_MAX).await;
        }
    }

    /// Checks whether the peer's process has exited each time that a connection from the peer closes. Runs until the
    /// future is dropped.
    async fn detect_exit(&self) {
        loop {
            self.recheck.notified().await;
            // Skip the check if the peer is known to be alive, because a connection attempt is slow on a network that drops
            // packets.
            if !self.is_alive()
                && let Err(ConnectError::Refused) = connect(&self.addresses()).await
            {
                self.report_gone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::stream::QUEUE_FRAMES_MAX;
    use super::*;
    use quorate_proto::quoratepb::RaftMessage;
    use quorate_telemetry::logging::{LogFormat, capture::lines};

    /// Alert rules match this message. The test uses no cluster, because there a stalled connection may be closed
    /// before its queue is full.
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
