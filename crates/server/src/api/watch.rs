//! The watch service: one client stream with any number of watchers.
//!
//! The answer is made when the connection asks for it, one chunk at a time. While the connection is slow nothing is asked of the
//! hub, whose queue is bounded. Each watcher is authorized by itself, and again when users or roles have changed.

use crate::api::dispatch::decode_streamed;
use crate::api::wire::{Fields, put_response};
use crate::request::{Authorized, Ending, Reply, Request, every};
use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use http_body::Body;
use quorate_member::metrics::StreamFailure;
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::MessageReader;
use quorate_net::grpc::status::Status;
use quorate_net::load::{Held, What};
use quorate_net::turns::{self, LARGE_BYTES};
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use quorate_proto::method::Method;
use quorate_store::auth::Act;
use quorate_store::error::Error;
use quorate_store::range::KeyRange;
use quorate_store::watch::{Delivery, LargeEvents, StreamLimits, WatchRefused, WatchSpec, WatchStream};
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::time::Interval;

/// Bytes of events that wait in the hub for a slow client.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// Watchers of one stream.
const WATCHERS_MAX: usize = 200_000;

/// The memory of a watcher here and in the hub, beside its keys.
const WATCHER_BYTES: usize = 640;

/// Events taken for one chunk (but whole revisions), and answers to requests gathered in one, bytes. What is taken is made for
/// this client alone, and made at one go: small, so that many slow clients cost little, and keep nobody waiting.
const CHUNK_BYTES: usize = 64 << 10;

/// Requests done for one chunk: well below a millisecond.
const REQUESTS_PER_CHUNK: usize = 256;

/// A request takes as long as making so many bytes of an answer.
const REQUEST_WORK: usize = 4 << 10;

/// The id in answers that belong to no watcher.
const NO_WATCHER: i64 = -1;

/// Wakes the stream's task, from any thread.
#[derive(Default)]
struct Alarm {
    rung: AtomicBool,
    waker: AtomicWaker,
}

/// One call of Watch.
struct WatchCall<B> {
    request: Arc<Request>,
    reader: MessageReader<B>,
    /// The caller will send nothing more; its watchers go on.
    half_closed: bool,
    /// The stream in the hub, from the first authorized watcher on.
    stream: Option<WatchStream>,
    alarm: Arc<Alarm>,
    /// The memory of each watcher, and the permit for all of them.
    sizes: BTreeMap<i64, usize>,
    held: Held,
    /// Watchers whose large answers are to be split.
    fragmented: BTreeSet<i64>,
    progress: Option<Interval>,
    /// Watchers that were let through while auth was on.
    judged: BTreeMap<i64, Judged>,
    /// A request that waits until this member has applied its client's log-in.
    catching_up: Option<(BoxFuture<'static, ()>, Bytes)>,
    /// Deliveries that the last chunk had no room for. One revision may be for many watchers.
    unsent: VecDeque<Delivery>,
    /// Large revisions, which go before those deliveries, a fragment at a time; and the events that were read of the first.
    large: VecDeque<LargeEvents>,
    read_ahead: Vec<Bytes>,
    unsent_held: Option<Held>,
    turn: Option<BoxFuture<'static, ()>>,
    ending: Ending,
}

/// Whom a watcher was let through for, and what it watches.
struct Judged {
    call: Authorized,
    key: Bytes,
    range_end: Bytes,
    /// The auth revision as of which it was judged last; 0: when it was made.
    as_of: u64,
}

pub(super) fn watch<B>(request: Arc<Request>, reader: MessageReader<B>) -> Reply
where
    B: Body<Data = Bytes> + Unpin + Send + 'static,
{
    Reply::Stream(Box::pin(WatchCall {
        reader,
        half_closed: false,
        stream: None,
        alarm: Arc::default(),
        sizes: BTreeMap::new(),
        held: request.connection().nothing(What::Watchers),
        fragmented: BTreeSet::new(),
        progress: None,
        judged: BTreeMap::new(),
        catching_up: None,
        unsent: VecDeque::new(),
        large: VecDeque::new(),
        read_ahead: Vec::new(),
        unsent_held: None,
        turn: None,
        ending: Ending::new(&request),
        request,
    }))
}

impl<B: Body<Data = Bytes> + Unpin + Send> Stream for WatchCall<B> {
    type Item = Result<Chunk, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let call = self.get_mut();
        if let Poll::Ready(status) = call.ending.poll(cx) {
            return Poll::Ready(Some(Err(status)));
        }
        ready!(call.poll_turn(cx));

        // Requests wait for the deliveries that were taken, so that nothing follows a watcher's cancellation.
        let mut chunk = Gathered::default();
        if call.unsent.is_empty() && call.large.is_empty() {
            call.take_requests(cx, &mut chunk)?;
        } else {
            call.send_on(&mut chunk, Instant::now())?;
        }
        if let (Some(progress), Some(stream)) = (&mut call.progress, &call.stream) {
            while progress.poll_tick(cx).is_ready() {
                stream.interval_passed();
            }
        }
        while chunk.is_empty() {
            ready!(call.poll_events(cx, &mut chunk))?;
        }

        if chunk.bytes.len() as u64 >= LARGE_BYTES {
            turns::made(chunk.bytes.len() as u64);
        }
        Poll::Ready(Some(Ok(Chunk { bytes: Bytes::from(chunk.bytes), messages: chunk.messages })))
    }
}

/// Framed answers on their way into one chunk.
#[derive(Default)]
struct Gathered {
    bytes: Vec<u8>,
    messages: u64,
}

impl Gathered {
    fn is_empty(&self) -> bool {
        self.messages == 0
    }

    fn put(&mut self, fields: &Fields<'_>, events: &[Bytes]) {
        put_response(&mut self.bytes, fields, events);
        self.messages += 1;
    }
}

impl<B: Body<Data = Bytes> + Unpin> WatchCall<B> {
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.turn.is_none() && turns::are_taken() {
            self.turn = Some(Box::pin(turns::next(self.request.connection().number())));
        }
        if let Some(turn) = &mut self.turn {
            ready!(turn.as_mut().poll(cx));
            self.turn = None;
        }
        Poll::Ready(())
    }

    /// Takes what the hub has for the stream, and puts the first of it into the chunk.
    fn poll_events(&mut self, cx: &mut Context<'_>, chunk: &mut Gathered) -> Poll<Result<(), Status>> {
        // Registered before the look, so that what comes in between wakes the task.
        self.alarm.waker.register(cx.waker());
        let Some(stream) = self.stream.as_ref().filter(|_| self.alarm.rung.swap(false, Ordering::AcqRel)) else {
            return Poll::Pending;
        };
        let started = Instant::now();
        let (large, unsent) = stream.next_apart(CHUNK_BYTES, &|watch_id| self.fragmented.contains(&watch_id));
        if large.is_empty() && unsent.is_empty() {
            return Poll::Ready(Ok(()));
        }
        (self.large, self.unsent) = (large.into(), unsent.into());

        // There may be more behind a budget that was used up.
        self.alarm.rung.store(true, Ordering::Release);
        self.judge_again(chunk);
        self.send_on(chunk, started)?;
        if !self.unsent.is_empty() || !self.large.is_empty() {
            // The watchers of a stream share the events of one revision.
            let unread = self.large.iter().map(LargeEvents::held_bytes).max();
            let large_bytes = unread.map_or(0, |bytes| bytes + 2 * self.request.gate().message_bytes_max());
            self.unsent_held = self.request.connection().waits(shared_bytes(&self.unsent) + large_bytes);
        }
        Poll::Ready(Ok(()))
    }

    /// Puts the next fragment of a large revision into the chunk, or else the next deliveries.
    fn send_on(&mut self, chunk: &mut Gathered, started: Instant) -> Result<(), Status> {
        let Some(large) = self.large.front_mut() else {
            self.deliver(chunk, started);
            return Ok(());
        };
        let gate = self.request.gate();
        let mut bytes: usize = self.read_ahead.iter().map(Bytes::len).sum();
        while bytes <= gate.message_bytes_max()
            && let Some(event) = large.next_encoded()?
        {
            bytes += event.len();
            self.read_ahead.push(event);
        }

        let header = gate.header(large.revision);
        let fields = Fields::new(&header, large.watch_id);
        let length = fields.part_length(&self.read_ahead, gate.message_bytes_max());
        let part: Vec<Bytes> = self.read_ahead.drain(..length).collect();
        let fragment = !self.read_ahead.is_empty() || !large.is_empty();
        chunk.put(&Fields { fragment, ..fields }, &part);
        gate.metrics.counts.events_sent.add(length as u64);

        if !fragment {
            self.large.pop_front();
        }
        if self.large.is_empty() && self.unsent.is_empty() {
            (self.read_ahead, self.unsent_held) = (Vec::new(), None);
        }
        Ok(())
    }

    /// Does what the caller asks for, until there is no more of it at the moment or the answers fill a chunk.
    fn take_requests(&mut self, cx: &mut Context<'_>, chunk: &mut Gathered) -> Result<(), Status> {
        for _ in 0..REQUESTS_PER_CHUNK {
            if let Some((caught_up, bytes)) = &mut self.catching_up {
                if caught_up.as_mut().poll(cx).is_pending() {
                    return Ok(());
                }
                let bytes = bytes.clone();
                self.take_request(bytes, chunk)?;
                self.catching_up = None;
            }
            if self.half_closed {
                return Ok(());
            }
            if chunk.bytes.len() >= CHUNK_BYTES {
                break;
            }

            match self.reader.poll_message(cx) {
                Poll::Pending => return Ok(()),
                // As in etcd, watchers outlive their caller's last word.
                Poll::Ready(None) => self.half_closed = true,
                Poll::Ready(Some(Err(status))) => {
                    self.request.gate().metrics.stream_failed(StreamFailure::WatchReceive);
                    return Err(status);
                }
                Poll::Ready(Some(Ok(bytes))) => {
                    self.request.count_received(Method::Watch, &bytes);
                    self.take_request(bytes, chunk)?;
                }
            }
        }
        // Requests that wait are taken with the next chunk.
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn take_request(&mut self, bytes: Bytes, chunk: &mut Gathered) -> Result<(), Status> {
        let started = Instant::now();
        turns::made((REQUEST_WORK + bytes.len()) as u64);
        let request: WatchRequest = decode_streamed(Method::Watch, bytes.clone())?;
        match request.request_union {
            // As in etcd, whoever asks.
            Some(RequestUnion::CreateRequest(create)) if create.start_revision < 0 => {
                self.refuse(&refusal_text(WatchRefused::Compacted), chunk);
            }
            Some(RequestUnion::CreateRequest(create)) => match self.authorize(&create, bytes) {
                Some(Ok(call)) => self.create(call, &create, chunk),
                Some(Err(status)) => self.refuse(&status.go_text(), chunk),
                None => return Ok(()),
            },
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id, "", chunk),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.unsent.extend(self.stream.as_ref().and_then(WatchStream::request_progress));
                self.deliver(chunk, started);
            }
            None => {}
        }
        self.request.gate().metrics.counts.watch_control_seconds.observe(started.elapsed().as_secs_f64());
        Ok(())
    }

    /// `None`: the request waits, as it was sent, until this member has caught up with its token.
    fn authorize(&mut self, create: &WatchCreateRequest, bytes: Bytes) -> Option<Result<Authorized, Status>> {
        let act = Act::Watch { key: &create.key, range_end: &create.range_end };
        if self.catching_up.is_some() {
            return Some(self.request.authorize_applied(act));
        }

        let outcome = self.request.authorize_unless_behind(act);
        if outcome.is_none() {
            let request = self.request.clone();
            // Should it fail, the token is judged by what is known.
            self.catching_up = Some((Box::pin(async move { drop(request.catch_up().await) }), bytes));
        }
        outcome
    }

    fn create(&mut self, call: Authorized, request: &WatchCreateRequest, chunk: &mut Gathered) {
        // The hub may copy the keys once more.
        let bytes = WATCHER_BYTES + 2 * (request.key.len() + request.range_end.len());
        if !self.held.grow_by(bytes) {
            return self.refuse(&refusal_text(WatchRefused::TooMany), chunk);
        }

        // The copies let the message go, which may be far larger than its keys.
        let (key, range_end) = (Bytes::copy_from_slice(&request.key), Bytes::copy_from_slice(&request.range_end));
        let filtered = |filter: FilterType| request.filters.contains(&(filter as i32));
        let spec = WatchSpec {
            watch_id: request.watch_id,
            range: watched_range(key.clone(), range_end.clone()),
            start_revision: request.start_revision,
            no_put: filtered(FilterType::Noput),
            no_delete: filtered(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            progress_notify: request.progress_notify,
        };
        let stream = self.stream.get_or_insert_with(|| open_stream(&call, self.alarm.clone()));
        let (watch_id, revision) = match stream.create(spec) {
            Ok(created) => created,
            Err(refused) => {
                self.held.shrink_by(bytes);
                return self.refuse(&refusal_text(refused), chunk);
            }
        };

        chunk.put(&Fields { created: true, ..Fields::new(&call.header(revision), watch_id) }, &[]);
        self.sizes.insert(watch_id, bytes);
        if request.fragment {
            self.fragmented.insert(watch_id);
        }
        if request.progress_notify && self.progress.is_none() {
            self.progress = Some(every(call.gate().limits().progress_interval));
        }
        if call.is_identified() {
            self.judged.insert(watch_id, Judged { call, key, range_end, as_of: 0 });
        }
    }

    fn refuse(&self, reason: &str, chunk: &mut Gathered) {
        let header = self.request.gate().newest_header();
        chunk.put(&Fields { created: true, canceled: true, reason, ..Fields::new(&header, NO_WATCHER) }, &[]);
    }

    /// Of the watchers that are to be told something, ends those whose clients lost their right since they were judged last. To be
    /// called behind the taking of deliveries: what was written after the change is among those not sent.
    fn judge_again(&mut self, chunk: &mut Gathered) {
        if self.judged.is_empty() {
            return;
        }
        let mut ended = BTreeMap::new();
        for watch_id in self.unsent.iter().filter_map(watcher_of).chain(self.large.iter().map(|large| large.watch_id)) {
            let Some(judged) = self.judged.get_mut(&watch_id) else { continue };
            let revision = judged.call.reader().auth_revision();
            if std::mem::replace(&mut judged.as_of, revision) != revision
                && let Err(status) =
                    judged.call.check_user(Act::Watch { key: &judged.key, range_end: &judged.range_end })
            {
                ended.insert(watch_id, status.go_text());
            }
        }

        self.unsent.retain(|delivery| watcher_of(delivery).is_none_or(|watch_id| !ended.contains_key(&watch_id)));
        self.large.retain(|large| !ended.contains_key(&large.watch_id));
        for (watch_id, reason) in ended {
            self.cancel(watch_id, &reason, chunk);
        }
    }

    fn cancel(&mut self, watch_id: i64, reason: &str, chunk: &mut Gathered) {
        let Some(stream) = self.stream.as_ref().filter(|_| self.sizes.contains_key(&watch_id)) else { return };
        stream.cancel(watch_id);
        self.forget(watch_id);

        let header = self.request.gate().newest_header();
        chunk.put(&Fields { canceled: true, reason, ..Fields::new(&header, watch_id) }, &[]);
    }

    /// Gives back what was kept for a watcher that has ended.
    fn forget(&mut self, watch_id: i64) {
        self.held.shrink_by(self.sizes.remove(&watch_id).unwrap_or(0));
        self.judged.remove(&watch_id);
        self.fragmented.remove(&watch_id);
    }

    /// Moves unsent deliveries into the chunk until it is full. `started`: when they were looked for.
    fn deliver(&mut self, chunk: &mut Gathered, started: Instant) {
        let mut header = self.request.gate().header(0);
        let mut events_sent = 0;
        while let Some(delivery) = self.unsent.pop_front() {
            match delivery {
                Delivery::Events { watch_id, revision, events } => {
                    header.revision = revision;
                    events_sent += events.len() as u64;
                    self.put_events(Fields::new(&header, watch_id), &events, chunk);
                }
                Delivery::Progress { revision } => {
                    header.revision = revision;
                    chunk.put(&Fields::new(&header, NO_WATCHER), &[]);
                }
                Delivery::WatcherProgress { watch_id, revision } => {
                    header.revision = revision;
                    chunk.put(&Fields::new(&header, watch_id), &[]);
                }
                Delivery::Compacted { watch_id, compact_revision } => {
                    // As in etcd, this header has no revision.
                    header.revision = 0;
                    self.forget(watch_id);
                    chunk.put(&Fields { canceled: true, compact_revision, ..Fields::new(&header, watch_id) }, &[]);
                }
                Delivery::Broken { watch_id } => {
                    header.revision = 0;
                    self.forget(watch_id);
                    let reason = Error::Corrupt.to_string();
                    chunk.put(&Fields { canceled: true, reason: &reason, ..Fields::new(&header, watch_id) }, &[]);
                }
            }
            if chunk.bytes.len() >= 2 * CHUNK_BYTES {
                break;
            }
        }
        if self.unsent.is_empty() {
            (self.unsent, self.unsent_held) = (VecDeque::new(), None);
        }

        let counts = &self.request.gate().metrics.counts;
        let seconds = started.elapsed().as_secs_f64();
        if events_sent == 0 {
            counts.watch_progress_seconds.observe(seconds);
        } else {
            counts.events_sent.add(events_sent);
            counts.watch_send_seconds.observe(seconds);
            counts.watch_send_event_seconds.observe(seconds / events_sent as f64);
        }
    }

    fn put_events(&self, fields: Fields<'_>, events: &[Bytes], chunk: &mut Gathered) {
        if !self.fragmented.contains(&fields.watch_id) {
            return chunk.put(&fields, events);
        }
        let mut rest = events;
        while !rest.is_empty() {
            let (part, left) = rest.split_at(fields.part_length(rest, self.request.gate().message_bytes_max()));
            chunk.put(&Fields { fragment: !left.is_empty(), ..fields }, part);
            rest = left;
        }
    }
}

fn open_stream(call: &Authorized, alarm: Arc<Alarm>) -> WatchStream {
    let wake = Arc::new(move || {
        if !alarm.rung.swap(true, Ordering::AcqRel) {
            alarm.waker.wake();
        }
    });
    let limits = StreamLimits { queue_bytes_max: QUEUE_BYTES_MAX, watchers_max: WATCHERS_MAX };
    call.reader().watch_hub().open_stream(limits, wake)
}

/// The memory of deliveries. Watchers share an event's bytes.
fn shared_bytes(deliveries: &VecDeque<Delivery>) -> usize {
    let mut seen = HashSet::new();
    let mut bytes = deliveries.capacity() * size_of::<Delivery>();
    for delivery in deliveries {
        let Delivery::Events { events, .. } = delivery else { continue };
        bytes += events.capacity() * size_of::<Bytes>();
        bytes += events.iter().filter(|event| seen.insert(event.as_ptr())).map(Bytes::len).sum::<usize>();
    }
    bytes
}

fn watcher_of(delivery: &Delivery) -> Option<i64> {
    match *delivery {
        Delivery::Events { watch_id, .. }
        | Delivery::WatcherProgress { watch_id, .. }
        | Delivery::Compacted { watch_id, .. }
        | Delivery::Broken { watch_id } => Some(watch_id),
        Delivery::Progress { .. } => None,
    }
}

/// A watcher without a key watches from the first possible key on: alone, that is a key of one zero byte.
fn watched_range(key: Bytes, range_end: Bytes) -> KeyRange {
    let key = if key.is_empty() { Bytes::from_static(&[0]) } else { key };
    KeyRange::new(key, range_end)
}

fn refusal_text(refused: WatchRefused) -> String {
    match refused {
        WatchRefused::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".to_owned(),
        WatchRefused::EmptyRange => "mvcc: watcher range is empty".to_owned(),
        WatchRefused::Compacted => Error::Compacted.to_string(),
        WatchRefused::TooMany => "etcdserver: too many requests".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_without_a_key_begins_with_the_first() {
        let alone = watched_range(Bytes::new(), Bytes::new());
        assert!(alone.contains(&[0]) && !alone.contains(b"a"));
        let all = watched_range(Bytes::new(), Bytes::from_static(&[0]));
        assert!(all.contains(&[0]) && all.contains(b"a") && all.contains(&[0xff; 9]));
        let one = watched_range(Bytes::from_static(b"a"), Bytes::new());
        assert!(one.contains(b"a") && !one.contains(b"b"));
    }

    #[test]
    fn refusals_have_etcds_texts() {
        assert_eq!(refusal_text(WatchRefused::Compacted), "etcdserver: mvcc: required revision has been compacted");
        assert_eq!(refusal_text(WatchRefused::EmptyRange), "mvcc: watcher range is empty");
    }
}
