//! The connection to one peer: a bounded queue, and a task that keeps a connection open and empties the queue into it.
//!
//! What the node's turn left in the queue is written at its end as far as the socket takes it at once; the task writes the
//! rest. The invariants: bytes leave in the order of the queue, by one writer at a time (`is_task_writing`, and the
//! lock). The queue never grows beyond its bounds. When it is full, the oldest raft messages go: raft repeats what
//! matters. Forwarded commands that never left come back to the node as rejected, so that it may send them elsewhere at
//! once; what a broken connection may have delivered never does.

use super::STREAM_PATH;
use super::clock::{self, ClockWatch, Reading, Word};
use super::dial::{DialError, Route, Upgraded, connect, dial, upgrade};
use super::offers::{DIRECT_PATIENCE, Offers};
use super::queue::{Queue, Queued, QueuedKind};
use super::reminder::Reminder;
use super::writer::{Writer, write_joined};
use crate::mailbox::Mailbox;
use crate::membership::{DOUBLED, Removal};
use crate::metrics::PeerCounters;
use crate::shutdown::die;
use parking_lot::Mutex;
use quorate_net::socket::Socket;
use quorate_net::tls::{Stream, TlsDialer};
use quorate_node::addresses::Addresses;
use quorate_node::api::Input;
use quorate_proto::quoratepb::{PeerMessage, PeerProbe, peer_message};
use quorate_text::{duration_text, urls::Address};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// Messages that wait for one peer at the most.
const QUEUE_FRAMES_MAX: usize = 8_192;
/// Bytes that wait for one peer at the most, unless one message alone is longer.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// What waits is written by the node's thread up to this length: copying more would take it too long.
const DIRECT_BYTES_MAX: usize = 64 << 10;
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
    queue: Queue,
    /// The connection while it is open; none for an encrypted one, which only the task writes to.
    stream: Option<Arc<TcpStream>>,
    /// The task has taken messages out of the queue and not written them all.
    is_task_writing: bool,
    addresses: Addresses<Address>,
    /// Attempts to connect that failed.
    failures: usize,
    /// There was a connection, of either direction, since the peer was last seen gone.
    was_connected: bool,
    /// Since when the connection to the peer stands; `None`: it does not.
    active_since: Option<Instant>,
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
    queued: Notify,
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
    pub fn new(peer: u64, addresses: Vec<Address>, mailbox: Arc<Mailbox>, counters: Arc<PeerCounters>) -> Self {
        let state = State { addresses: Addresses::new(addresses), ..State::default() };
        Self {
            peer,
            mailbox,
            counters,
            state: Mutex::new(state),
            queued: Notify::new(),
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
        let result = self.state.lock().queue.push(queued, QUEUE_FRAMES_MAX, QUEUE_BYTES_MAX);
        match result {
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

    /// Writes what waits, as far as the socket takes it at once, and leaves the rest to the task. Never waits.
    pub fn flush(&self) {
        let mut state = self.state.lock();
        if state.queue.frames.is_empty() || state.is_task_writing {
            // A task that writes looks again before it stops.
            return;
        }
        if let Some(stream) = &state.stream
            && state.queue.bytes <= DIRECT_BYTES_MAX
            // An error shows again to the task, which knows what to do about it.
            && let Ok(written) = stream.try_write(&state.queue.joined())
        {
            state.queue.advance(written);
            self.counters.sent_bytes.add(written as u64);
        }
        if !state.queue.frames.is_empty() {
            self.queued.notify_one();
        }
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
            self.send_probe(PeerProbe { is_answer: true, unix_microseconds: clock::now_microseconds(), ..probe });
        } else if let Some(took) = self.begun.elapsed().checked_sub(Duration::from_micros(probe.sent_microseconds)) {
            self.counters.round_trip_seconds.observe(took.as_secs_f64());
            self.counters.round_trips.lock().observe(took);
            if probe.unix_microseconds != 0 {
                self.compare_clocks(probe.unix_microseconds, took);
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

    /// Whether the peer is surely there, even if nobody listens at its address.
    fn is_heard(&self) -> bool {
        self.ways.borrow().incoming != Incoming::Nowhere && self.was_heard_lately()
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
    pub async fn run(self: Arc<Self>, route: Route, dialer: Arc<TlsDialer>, removal: Arc<Removal>) {
        let mut backoff = BACKOFF_MIN;
        let mut last_rejection = String::new();
        let mut doubled_since = None;
        let mut unreachable = Reminder::new(UNREACHABLE_PATIENCE, UNREACHABLE_INTERVAL);
        loop {
            let error = match self.dial(STREAM_PATH, "", &route, &dialer).await {
                Ok(Upgraded { stream, .. }) => {
                    backoff = BACKOFF_MIN;
                    last_rejection.clear();
                    doubled_since = None;
                    unreachable.reset();
                    {
                        let mut state = self.state.lock();
                        state.was_connected = true;
                        state.active_since = Some(Instant::now());
                    }
                    // etcd's words, here and where it is lost: scripts wait for them, and alerts are made of them.
                    let peer = format!("{:x}", self.peer);
                    tracing::info!("peer-id" = peer, "peer became active");
                    tracing::info!("remote-peer-id" = peer, "established TCP streaming connection with remote peer");
                    self.counters.active.set(1);
                    self.ways.send_modify(|ways| ways.is_connected = true);
                    tokio::select! {
                        () = self.pump(stream) => {}
                        () = self.measure() => unreachable!("it has no end"),
                    }
                    self.ways.send_modify(|ways| ways.is_connected = false);
                    self.state.lock().active_since = None;
                    self.counters.active.set(0);
                    self.counters.disconnections.increment();
                    self.mailbox.post(Input::PeerLost { peer: self.peer, refused: false });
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
                DialError::Removed => removal.post(),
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
            let unsent = self.state.lock().queue.take();
            self.give_back(unsent);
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

    /// Empties the queue into the connection until it breaks.
    async fn pump(&self, stream: Stream) {
        let error = match stream {
            Stream::Plain(Socket::Tcp(stream)) => {
                let stream = Arc::new(stream);
                self.open(Some(stream.clone()));
                self.write_until_lost(stream.peek(&mut [0]), Writer::Tcp(&stream)).await
            }
            Stream::Plain(Socket::Unix(_)) | Stream::Tls(_) => {
                self.open(None);
                let (mut from, to) = tokio::io::split(stream);
                self.write_until_lost(from.read(&mut [0]), Writer::Half(to)).await
            }
        };
        {
            let mut state = self.state.lock();
            state.stream = None;
            state.is_task_writing = false;
            state.queue.forget_remainder();
        }
        let (peer, error) = (format!("{:x}", self.peer), error.to_string());
        tracing::warn!("peer-id" = peer, error, "peer became inactive (message send to peer failed)");
        tracing::warn!("remote-peer-id" = peer, error, "lost TCP streaming connection with remote peer");
    }

    fn open(&self, stream: Option<Arc<TcpStream>>) {
        let mut state = self.state.lock();
        state.stream = stream;
        state.is_task_writing = false;
    }

    /// `heard` returns when anything arrives on the connection, its end included.
    async fn write_until_lost(&self, heard: impl Future<Output = io::Result<usize>>, mut to: Writer<'_>) -> io::Error {
        let mut heard = pin!(heard);
        // What came while there was no connection.
        self.queued.notify_one();
        loop {
            tokio::select! {
                () = self.queued.notified() => {
                    if let Err(error) = self.write_queued(&mut to).await {
                        return error;
                    }
                }
                // The other side never says anything here: whatever comes is the end.
                heard = &mut heard => return heard.err().unwrap_or(io::ErrorKind::UnexpectedEof.into()),
                // Looking takes time where packets vanish, and a peer that is heard is there.
                () = self.probe.notified() => {
                    if !self.is_heard()
                        && let Err(DialError::Refused) = connect(&self.addresses()).await {
                        self.tell_gone();
                    }
                }
            }
        }
    }

    /// Writes until the queue is empty.
    async fn write_queued(&self, to: &mut Writer<'_>) -> io::Result<()> {
        loop {
            let mut frames = {
                let mut state = self.state.lock();
                state.is_task_writing = !state.queue.frames.is_empty();
                state.queue.take()
            };
            if frames.is_empty() {
                return Ok(());
            }
            let bytes: usize = frames.iter().map(|queued| queued.framed.len()).sum();
            if let Err(error) = write_joined(to, &mut frames).await {
                self.give_back(frames);
                return Err(error);
            }
            self.counters.sent_bytes.add(bytes as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logging::{LogFormat, tests::lines};
    use quorate_proto::quoratepb::RaftMessage;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let to = TcpStream::connect(listener.local_addr().expect("address")).await.expect("connect");
        (to, listener.accept().await.expect("accept").0)
    }

    /// Alerts look for these words. In a cluster, a stalled connection may end before its queue is full, so none runs here.
    #[test]
    fn a_full_queue_is_logged_in_etcds_words() {
        let link = Link::new(0xab, Vec::new(), Arc::new(Mailbox::default()), Arc::default());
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

    #[test]
    fn what_the_socket_does_not_take_at_once_follows_in_order() {
        const FRAMES: u64 = 20_000;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let (to, mut from) = connected().await;
            let counters = Arc::default();
            let link = Arc::new(Link::new(2, Vec::new(), Arc::new(Mailbox::default()), counters));
            let pumping = tokio::spawn({
                let link = link.clone();
                async move { link.pump(Stream::Plain(Socket::Tcp(to))).await }
            });
            let sending = std::thread::spawn({
                let link = link.clone();
                move || {
                    for number in 0..FRAMES {
                        let queued = Queued { framed: number.to_be_bytes().to_vec().into(), kind: QueuedKind::Answer };
                        assert!(link.state.lock().queue.push(queued, usize::MAX, usize::MAX).is_ok());
                        link.flush();
                    }
                }
            });
            for number in 0..FRAMES {
                assert_eq!(from.read_u64().await.expect("read"), number);
            }
            sending.join().expect("sender");
            drop(from);
            pumping.await.expect("the end of the connection is seen");
            assert!(link.state.lock().stream.is_none());
        });
    }
}
