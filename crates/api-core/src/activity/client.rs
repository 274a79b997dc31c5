//! The statistics of one client connection.

use super::ranking::add;
use super::windows::Tables;
use bytes::Bytes;
use http::HeaderMap;
use http::header::USER_AGENT;
use parking_lot::Mutex;
use quorate_net::memory::ConnectionHandle;
use quorate_proto::Message;
use quorate_proto::quoratepb::activity_request::By;
use quorate_proto::quoratepb::{Author, Connection, Counts, LeaseCall, WatcherStatus};
use quorate_store::watch::WatchStream;
use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

/// The most bytes of a library's name, and of a user's name in a list.
const LIBRARY_BYTES_MAX: usize = 48;
const USER_BYTES_MAX: usize = 128;
/// A connection that closes with fewer calls than this, and before its first ranking, is ranked without its port. A program that
/// connects again for each call would otherwise be thousands of small clients.
const BRIEF_CALLS: u64 = 1_000;

/// Truncates a user's name to the length that the statistics and the authors of writes store.
pub(crate) fn short_name(user: &str) -> &str {
    shortened(user, USER_BYTES_MAX)
}

/// Returns as many whole characters of a text as fit into `bytes_max`.
pub(super) fn shortened(text: &str, bytes_max: usize) -> &str {
    (0..=bytes_max).rev().find_map(|end| text.get(..end.min(text.len()))).unwrap_or_default()
}

/// Returns the encoded author of a write.
pub(crate) fn encode_author(user: Option<&Arc<str>>, socket: Option<SocketAddr>, unix_s: i64) -> Bytes {
    let ip = match socket.map(|socket| socket.ip()) {
        Some(IpAddr::V4(ip)) => ip.octets().to_vec(),
        Some(IpAddr::V6(ip)) => ip.octets().to_vec(),
        None => Vec::new(),
    };
    let user = user.map_or("", |user| short_name(user)).to_owned();
    let port = socket.map_or(0, |socket| socket.port().into());
    Author { unix_s, user, ip: ip.into(), port, ..Author::default() }.encode_to_vec().into()
}

/// The author of a connection's newest write. Further writes of that user in that second share its bytes.
struct LastAuthor {
    user: Option<Arc<str>>,
    unix_s: i64,
    encoded: Bytes,
}

/// The statistics of a connection. They are attached to the connection's [`ConnectionHandle`].
pub struct Client {
    /// Unique in the cluster, with a very high probability.
    pub id: u64,
    /// `None` for a Unix socket.
    socket: Option<SocketAddr>,
    address: Box<str>,
    pub watchers: AtomicU64,
    /// Whether the connection has made a call that a block would refuse.
    pub(crate) uses_data: AtomicBool,
    pub opened: Instant,
    opened_unix_s: i64,
    /// The `User-Agent` of its first request.
    library: OnceLock<Box<str>>,
    state: Mutex<State>,
    author: Mutex<Option<LastAuthor>>,
    /// The sender of the connection's newest grant or renewal.
    sender: Mutex<Option<Arc<LeaseCall>>>,
    watch_streams: Mutex<Vec<Weak<WatchStream>>>,
    /// The rankings that this connection adds to.
    tables: Arc<Mutex<Tables>>,
}

struct State {
    /// The connection's most recent user. Calls without a user, such as logins, are attributed to this user.
    user: Option<Arc<str>>,
    total: Counts,
    /// The part of `total` that is not in the rankings yet.
    unranked: Counts,
    /// The totals at the last two ticks, the older one first.
    samples: [(Instant, Counts); 2],
    /// See [`BRIEF_CALLS`].
    is_brief: bool,
    /// Whether more than one user has made calls on the connection.
    is_shared: bool,
    /// Whether the last user that used data is one of the v2 API.
    is_v2: bool,
}

impl Client {
    pub(super) fn new(id: u64, connection: &ConnectionHandle, opened_unix_s: i64, tables: Arc<Mutex<Tables>>) -> Self {
        // An IPv4 client of an IPv6 listener has a mapped address, which no operator would type.
        let socket = connection.address().and_then(|address| address.parse::<SocketAddr>().ok());
        let socket = socket.map(|socket| SocketAddr::new(socket.ip().to_canonical(), socket.port()));

        let (none, now) = (Counts::default(), Instant::now());
        let samples = [(now, none); 2];
        let state =
            State { user: None, total: none, unranked: none, samples, is_brief: false, is_shared: false, is_v2: false };
        Self {
            id,
            socket,
            address: socket.map_or_else(|| "unix".into(), |socket| socket.to_string().into()),
            watchers: AtomicU64::new(0),
            uses_data: AtomicBool::new(false),
            opened: now,
            opened_unix_s,
            library: OnceLock::new(),
            state: Mutex::new(state),
            author: Mutex::new(None),
            sender: Mutex::new(None),
            watch_streams: Mutex::default(),
            tables,
        }
    }

    pub fn of(connection: &ConnectionHandle) -> Option<&Self> {
        connection.attached()
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.socket.map(|socket| socket.ip())
    }

    /// Returns the address with its port, or "unix".
    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn user(&self) -> Option<Arc<str>> {
        self.state.lock().user.clone()
    }

    /// Returns the encoded author of a write through this connection.
    pub fn author(&self, user: Option<&Arc<str>>, unix_s: i64) -> Bytes {
        let mut last = self.author.lock();
        last.take_if(|last| last.unix_s != unix_s || last.user.as_ref() != user);
        let new = || LastAuthor { user: user.cloned(), unix_s, encoded: encode_author(user, self.socket, unix_s) };
        last.get_or_insert_with(new).encoded.clone()
    }

    /// Returns the fields that name this connection and `user` as the sender of a grant or a renewal.
    pub(super) fn as_sender(&self, user: Option<&Arc<str>>) -> Arc<LeaseCall> {
        let user = user.map_or("", |user| short_name(user));
        let new = || LeaseCall {
            connection: self.id,
            address: self.address().to_owned(),
            user: user.to_owned(),
            library: self.library().to_owned(),
            ..LeaseCall::default()
        };

        let mut last = self.sender.lock();
        last.take_if(|last| last.user != user);
        last.get_or_insert_with(|| Arc::new(new())).clone()
    }

    /// Lets operators see the watchers of a stream while it is open.
    pub fn note_watch_stream(&self, stream: &Arc<WatchStream>) {
        // Closed streams are removed only when the list would grow, so that the cost for each stream is constant.
        let mut streams = self.watch_streams.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
            let open = streams.len();
            streams.reserve(open);
        }
        streams.push(Arc::downgrade(stream));
    }

    fn open_watch_streams(&self) -> Vec<Arc<WatchStream>> {
        self.watch_streams.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn watcher_lag(&self) -> u64 {
        self.open_watch_streams().iter().map(|stream| stream.lag()).max().unwrap_or(0)
    }

    /// Returns up to `count` watchers of all streams, in descending order of their lag.
    pub(super) fn furthest_behind(&self, count: usize) -> Vec<WatcherStatus> {
        let mut found = Vec::new();
        for stream in self.open_watch_streams() {
            found.extend(stream.furthest_behind(count));
            found.sort_by_key(|watcher| Reverse(watcher.lag));
            found.truncate(count);
        }
        found
    }

    pub fn note_library(&self, headers: &HeaderMap) {
        self.library.get_or_init(|| {
            let name = headers.get(USER_AGENT).and_then(|name| name.to_str().ok()).unwrap_or_default();
            name[..name.len().min(LIBRARY_BYTES_MAX)].into()
        });
    }

    /// Returns the `User-Agent` of the connection's first request.
    pub fn library(&self) -> &str {
        self.library.get().map_or("", |library| library)
    }

    /// Adds counts. They usually reach the rankings at the next tick, so `tables` is rarely locked.
    pub fn count(&self, user: Option<&Arc<str>>, counts: &Counts) {
        let mut state = self.state.lock();
        self.set_user(&mut state, user);
        add(&mut state.total, counts);
        add(&mut state.unranked, counts);
    }

    /// Notes that a call begins to use data. It may last long, and operators need to know its user before it ends.
    pub(crate) fn note_use(&self, user: Option<&Arc<str>>, is_v2: bool) {
        self.uses_data.store(true, Relaxed);
        if user.is_some() {
            let mut state = self.state.lock();
            self.set_user(&mut state, user);
            state.is_v2 = is_v2;
        }
    }

    fn set_user(&self, state: &mut State, user: Option<&Arc<str>>) {
        if user.is_some() && user != state.user.as_ref() {
            if state.user.is_some() {
                state.is_shared = true;
                self.rank(state);
            }
            state.user = user.cloned();
        }
    }

    /// Returns whether several users have called through this connection, as they do through a proxy.
    pub fn is_shared(&self) -> bool {
        self.state.lock().is_shared
    }

    pub fn is_v2(&self) -> bool {
        self.state.lock().is_v2
    }

    /// Moves the new counts to the rankings. A `tick` also begins a new interval for the rates.
    pub(super) fn flush(&self, tick: Option<Instant>) {
        let mut state = self.state.lock();
        self.rank(&mut state);
        if let Some(now) = tick {
            state.samples = [state.samples[1], (now, state.total)];
        }
    }

    /// Ranks the counts so far. Calls that end after their connection are ranked together, when the last of them drops this record.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_brief = state.unranked == state.total && state.total.calls < BRIEF_CALLS;
        self.rank(&mut state);
    }

    fn rank(&self, state: &mut State) {
        let counts = std::mem::take(&mut state.unranked);
        if counts == Counts::default() {
            return;
        }

        let user = state.user.as_deref().map_or("", short_name);
        let ip = self.ip().map_or_else(|| "unix".to_owned(), |ip| ip.to_string());
        let address = match self.address.rsplit_once(':') {
            Some((host, _)) if state.is_brief => &format!("{host}:*"),
            _ => self.address(),
        };
        let client = format!("{address}\0{}\0{}", user.replace('\0', " "), self.library());

        let mut tables = self.tables.lock();
        add(&mut tables.total, &counts);
        tables.by(By::Users).add(user.as_bytes(), &counts);
        tables.by(By::Addresses).add(ip.as_bytes(), &counts);
        tables.by(By::Clients).add(client.as_bytes(), &counts);
    }

    /// Returns the calls per second since the tick before the last one.
    pub(super) fn rate(&self, now: Instant) -> f64 {
        let state = self.state.lock();
        let (since, before) = state.samples[0];
        (state.total.calls - before.calls) as f64 / now.duration_since(since).as_secs_f64().max(1.0)
    }

    pub(super) fn describe(&self, now: Instant) -> Connection {
        let state = self.state.lock();
        let (total, (since, before)) = (state.total, state.samples[0]);
        let recent = Counts {
            calls: total.calls - before.calls,
            bytes_in: total.bytes_in - before.bytes_in,
            bytes_out: total.bytes_out - before.bytes_out,
            work: total.work - before.work,
        };

        Connection {
            id: self.id,
            address: self.address().to_owned(),
            user: state.user.as_deref().map_or("", short_name).to_owned(),
            library: self.library().to_owned(),
            opened_unix_s: self.opened_unix_s,
            total: Some(total),
            recent: Some(recent),
            recent_ms: now.duration_since(since).as_millis() as u64,
            watchers: self.watchers.load(Relaxed),
            ..Connection::default()
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.rank(&mut self.state.lock());
    }
}
