//! Collects statistics about this member's clients: the connections, the busiest keys and clients, and notable calls.
//!
//! The statistics are in memory, cover one member, and have a fixed maximum size. The tools query each member and add up the
//! results. Counting a call takes two locks: that of its connection's statistics, and that of its thread's tables.

mod client;
mod events;
mod leases;
mod ranking;
mod windows;

pub use client::Client;
pub(crate) use client::{encode_author, short_name};

use leases::{LastCall, LeaseCalls};
use parking_lot::Mutex;
use quorate_member::MemberHandle;
use quorate_member::peer::Transport;
use quorate_net::client_threads::PerThread;
use quorate_net::memory::{ConnectionHandle, MemoryPool, Resource};
use quorate_net::ticker;
use quorate_proto::quoratepb::activity_request::{By, Window};
use quorate_proto::quoratepb::notable_call::Kind;
use quorate_proto::quoratepb::{
    ActivityResponse, ClusterEvent, Connection, Counts, LeaseActivity, NotableCall, Ranking,
};
use ranking::NAME_BYTES_MAX;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use windows::{Tables, Windows};

/// The interval at which the counts move to the windows, in seconds.
const TICK_S: u64 = 5;

/// The most closed connections, notable calls of each kind, and events that are kept.
const CLOSED_MAX: usize = 1_024;
const NOTABLE_MAX: usize = 128;
const EVENTS_MAX: usize = 64;
/// A connection with at most this many calls counts as short-lived.
const SHORT_LIVED_CALLS_MAX: u64 = 10;
/// The most connections of each state, watchers and leases in one response.
const LISTED_MAX: usize = 1_024;
/// The prefix of a slow call's cause if the call waited for a rate limit.
pub(crate) const RATE_LIMITED_CAUSE: &str = "a limit delayed it";
/// Maximum length of a cause, a close reason or an event's text. A longer text is truncated.
const CAUSE_BYTES_MAX: usize = 200;

/// The ids of connections have this many bits, so that they are short enough to type.
const ID_BITS: u32 = 48;

/// The activity of this member's clients.
pub struct Activity {
    handle: MemberHandle,
    memory_pool: Arc<MemoryPool>,
    next_id: AtomicU64,
    /// The counts since the last tick.
    shards: PerThread<Arc<Mutex<Tables>>>,
    windows: Mutex<Windows>,
    /// These three lists have the oldest entry first.
    closed: Mutex<VecDeque<Connection>>,
    notable: Mutex<[VecDeque<NotableCall>; 3]>,
    events: Mutex<VecDeque<ClusterEvent>>,
    leases: LeaseCalls,
    started: Instant,
}

impl Activity {
    pub fn new(handle: MemberHandle, memory_pool: Arc<MemoryPool>, client_threads: usize) -> Self {
        Self {
            handle,
            memory_pool,
            next_id: AtomicU64::new(rand::random()),
            shards: PerThread::new(client_threads),
            windows: Mutex::new(Windows::new(Instant::now())),
            closed: Mutex::default(),
            notable: Mutex::default(),
            events: Mutex::default(),
            leases: LeaseCalls::default(),
            started: Instant::now(),
        }
    }

    /// Keeps the windows and the events current. Runs forever.
    pub async fn run(self: Arc<Self>, peers: Transport) {
        self.note_event(format!("Member {} started.", self.handle.identity().name));
        let mut known = events::facts(&self.handle, &peers);
        for second in 1..=u64::MAX {
            ticker::tick(Duration::from_secs(1)).await;
            let facts = events::facts(&self.handle, &peers);
            events::changes(&known, &facts).into_iter().for_each(|text| self.note_event(text));
            known = facts;

            if second % TICK_S == 0 {
                self.flush_counts(true);
                if second % (12 * TICK_S) == 0 && self.leases.is_half_full() {
                    self.leases.prune(self.handle.reader().leases());
                }
            }
        }
    }

    /// Returns the cluster's time of day, in seconds since 1970.
    pub fn unix_s(&self) -> i64 {
        self.now_unix_ms() / 1_000
    }

    fn now_unix_ms(&self) -> i64 {
        self.handle.cluster_clock().now_ns(Instant::now()) / 1_000_000
    }

    /// Returns the cluster's time of day at a moment that has passed, in milliseconds since 1970.
    pub fn unix_ms(&self, moment: Instant) -> i64 {
        self.now_unix_ms() - moment.elapsed().as_millis() as i64
    }

    /// Returns when this member began to record, and since when its record of renewals has no gap.
    pub fn recorded_since_unix_ms(&self) -> (i64, i64) {
        let started = self.unix_ms(self.started);
        (started, started.max(self.leases.dropped_unix_ms.load(Relaxed)))
    }

    /// Starts the statistics of a connection.
    pub fn open(&self, connection: &ConnectionHandle) {
        // The highest bit gives every id the same number of digits.
        let id = (self.next_id.fetch_add(1, Relaxed) % (1 << ID_BITS)) | (1 << (ID_BITS - 1));
        connection.attach(Client::new(id, connection, self.unix_s(), self.shards.own().clone()));
    }

    /// Ends the statistics of a connection. A short-lived connection that used no data is not listed, so that probes and tools do
    /// not push real clients out of the list.
    pub fn close(&self, connection: &ConnectionHandle, reason: &str) {
        let Some(client) = Client::of(connection) else { return };
        client.close();

        let described = client.describe(Instant::now());
        let is_long = described.total.is_some_and(|total| total.calls > SHORT_LIVED_CALLS_MAX);
        if is_long || client.uses_data.load(Relaxed) || connection.close_reason().is_some() {
            let close_reason = truncate_text(connection.close_reason().unwrap_or(reason)).to_owned();
            let closed = Connection { closed_unix_s: self.unix_s(), close_reason, ..described };
            push(&mut self.closed.lock(), closed, CLOSED_MAX);
        }
    }

    /// Counts a call for its key, and for the prefixes of that key.
    pub(crate) fn count_key(&self, key: &[u8], counts: &Counts) {
        let mut tables = self.shards.own().lock();
        tables.by(By::Keys).add(key, counts);
        for prefix in prefixes(&key[..key.len().min(NAME_BYTES_MAX)]) {
            tables.by(By::Prefixes).add(prefix, counts);
        }
    }

    /// Records that a connection has granted or renewed a lease.
    pub(crate) fn note_lease(&self, client: &Client, user: Option<&Arc<str>>, lease: i64, is_grant: bool) {
        self.leases.note(lease, LastCall { sender: client.as_sender(user), unix_ms: self.now_unix_ms(), is_grant });
    }

    /// Returns what this member knows about a lease.
    pub fn lease(&self, lease: i64) -> LeaseActivity {
        self.leases.describe(self.handle.reader().leases(), lease)
    }

    /// Adds a call to the list of notable calls. A client's refusals with the same cause share one entry, and so do its calls
    /// that a rate limit delayed. So a burst of either kind does not push other entries out.
    pub(crate) fn add_notable_call(&self, call: NotableCall) {
        let key = call.key[..call.key.len().min(NAME_BYTES_MAX)].to_vec().into();
        let mut call =
            NotableCall { key, cause: truncate_text(&call.cause).to_owned(), unix_s: self.unix_s(), count: 1, ..call };

        fn host(call: &NotableCall) -> Option<&str> {
            call.address.rsplit_once(':').map(|(host, _)| host)
        }
        let ring = &mut self.notable.lock()[call.kind() as usize];
        let is_duplicate = |known: &NotableCall| {
            let has_same_cause = match call.kind() {
                Kind::Refused => known.cause == call.cause,
                _ => known.cause.starts_with(RATE_LIMITED_CAUSE) && call.cause.starts_with(RATE_LIMITED_CAUSE),
            };
            has_same_cause && (&known.user, &known.method, host(known)) == (&call.user, &call.method, host(&call))
        };
        let earlier = ring.iter().rposition(is_duplicate);
        call.count += earlier.and_then(|position| ring.remove(position)).map_or(0, |earlier| earlier.count);
        push(ring, call, NOTABLE_MAX);
    }

    fn note_event(&self, text: String) {
        push(
            &mut self.events.lock(),
            ClusterEvent { unix_s: self.unix_s(), text: truncate_text(&text).to_owned() },
            EVENTS_MAX,
        );
    }

    /// Returns the open connections.
    pub fn connections(&self) -> Vec<ConnectionHandle> {
        self.memory_pool.connections()
    }

    /// Returns the busiest open connections and the newest closed ones, at most `count` of each.
    pub fn clients(&self, count: usize) -> Vec<Connection> {
        let (count, now, connections) = (count.min(LISTED_MAX), Instant::now(), self.connections());
        let (mut leases, store) = (HashMap::<u64, u64>::new(), self.handle.reader().leases());
        for (_, id) in self.leases.holders().into_iter().filter(|&(lease, _)| store.ttl(lease).is_some()) {
            *leases.entry(id).or_default() += 1;
        }

        // Memory and lag count too, so that an idle connection that holds much memory or is far behind appears in a short list.
        let mut open: Vec<_> = connections
            .iter()
            .filter_map(|connection| {
                let client = Client::of(connection)?;
                let (bytes, lag) = (connection.unread() + connection.held(Resource::Watchers), client.watcher_lag());
                Some((client.rate(now) + bytes as f64 / 65_536.0 + lag as f64 / 10.0, connection, client, lag))
            })
            .collect();
        open.sort_by(|one, other| other.0.total_cmp(&one.0));

        let described = open.into_iter().take(count).map(|(_, connection, client, watcher_lag)| Connection {
            leases: leases.get(&client.id).copied().unwrap_or(0),
            unread_bytes: connection.unread() as u64,
            watcher_lag,
            ..client.describe(now)
        });
        let mut listed: Vec<Connection> = described.collect();
        listed.extend(self.closed.lock().iter().rev().take(count).cloned());
        listed
    }

    /// Adds one connection to a response, open or closed, with its watchers and the leases that it granted or renewed last.
    pub fn describe_connection(&self, id: u64, response: &mut ActivityResponse) {
        // The leases that exist come first.
        let store = self.handle.reader().leases();
        let held = self.leases.holders().into_iter().filter(|&(_, holder)| holder == id);
        let mut leases: Vec<_> = held.map(|(lease, _)| (store.ttl(lease).is_none(), lease)).collect();
        leases.sort_unstable();
        response.leases.extend(leases.iter().take(LISTED_MAX).map(|&(_, lease)| self.lease(lease)));

        let connections = self.connections();
        let mut open = connections.iter().filter_map(|connection| Some((connection, Client::of(connection)?)));
        let Some((connection, client)) = open.find(|(_, client)| client.id == id) else {
            return response.clients.extend(self.closed.lock().iter().find(|closed| closed.id == id).cloned());
        };
        response.watchers = client.furthest_behind(LISTED_MAX);
        response.clients.push(Connection {
            leases: leases.partition_point(|&(has_ended, _)| !has_ended) as u64,
            unread_bytes: connection.unread() as u64,
            watcher_lag: response.watchers.first().map_or(0, |watcher| watcher.lag),
            ..client.describe(Instant::now())
        });
    }

    pub fn ranking(&self, by: By, window: Window) -> Ranking {
        self.flush_counts(false);
        self.windows.lock().ranking(Instant::now(), by, window)
    }

    /// Returns the notable calls of all kinds.
    pub fn notable(&self) -> Vec<NotableCall> {
        self.notable.lock().iter().flatten().cloned().collect()
    }

    /// Returns the events, oldest first.
    pub fn events(&self) -> Vec<ClusterEvent> {
        self.events.lock().iter().cloned().collect()
    }

    /// Moves all counts to the windows.
    fn flush_counts(&self, is_tick: bool) {
        let tick = is_tick.then(Instant::now);
        self.connections().iter().filter_map(Client::of).for_each(|client| client.flush(tick));

        let mut windows = self.windows.lock();
        for shard in self.shards.iter() {
            let tables = std::mem::take(&mut *shard.lock());
            windows.add(Instant::now(), &tables);
        }
    }
}

fn push<T>(ring: &mut VecDeque<T>, entry: T, length_max: usize) {
    if ring.len() == length_max {
        ring.pop_front();
    }
    ring.push_back(entry);
}

fn truncate_text(text: &str) -> &str {
    client::shortened(text, CAUSE_BYTES_MAX)
}

/// Returns the prefixes that end at a key's first two path separators, such as "/registry/" and "/registry/pods/". A key without
/// a separator has one prefix, which ends before its first digit or after its first punctuation mark.
fn prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut ends = memchr::memchr_iter(b'/', key).filter(|&slash| slash > 0).map(|slash| slash + 1);
    let first = ends.next().unwrap_or_else(|| {
        let mark = key.iter().skip(1).position(|byte| !byte.is_ascii_alphabetic() && byte.is_ascii());
        mark.map_or(key.len(), |mark| mark + 1 + usize::from(!key[mark + 1].is_ascii_digit()))
    });
    [Some(first), ends.next()].into_iter().flatten().map(|end| &key[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_for_its_first_two_path_segments() {
        let of = |key: &'static str| {
            prefixes(key.as_bytes()).map(|prefix| str::from_utf8(prefix).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(of("/registry/pods/default/a"), ["/registry/", "/registry/pods/"]);
        assert_eq!(of("flood/17"), ["flood/"]);
        assert_eq!([of("job-17"), of("k17"), of("/plain"), of("")], [["job-"], ["k"], ["/plain"], [""]]);
    }
}
