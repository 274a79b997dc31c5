//! Tests how the budget counts memory, and which connection it closes.

use super::backpressure::{READ_TIMEOUT, RESERVATION_TIMEOUT};
use super::*;
use bytes::Bytes;
use futures::FutureExt;
use http_body_util::{BodyExt, Full};
use std::time::Duration;

fn call(open: &Registration) -> Option<MemoryPermit> {
    open.connection().take(Resource::Calls, 1, || Priority::Ordinary)
}

fn is_cut(open: &Registration) -> bool {
    open.connection().closed().now_or_never().is_some()
}

#[tokio::test]
async fn the_connection_that_leaves_the_most_waiting_is_closed() {
    let memory_pool = MemoryPool::with_budget(110_000);
    let connections = [(); 3].map(|()| memory_pool.open(None));
    let answer = |number: usize, bytes: usize| {
        let call = connections[number].connection().uncounted();
        call.attach_to_body(Full::new(Bytes::from(vec![7; bytes])), None)
    };
    let waiting = [answer(0, 30_000), answer(1, 20_000), answer(1, 20_000), answer(2, 25_000)];
    assert!(!connections.iter().any(is_cut), "within the bound");
    let small: Vec<_> = (0..100).map(|_| answer(0, SMALL_BYTES - 1)).collect();
    assert_eq!(memory_pool.taken(Resource::Buffers), 95_000, "small ones are not counted");
    let further = answer(2, 10_000);
    assert_eq!(connections.each_ref().map(is_cut), [false, true, false]);
    let last = answer(2, 5_000);
    assert!(!is_cut(&connections[0]), "the one that is closed makes room");
    drop((waiting, small, further, last));
    assert_eq!(memory_pool.taken(Resource::Buffers), 0);
    drop(connections);
    assert!(memory_pool.connections.lock().open.is_empty());
}

#[tokio::test]
async fn a_piece_is_counted_until_it_is_dropped() {
    let memory_pool = MemoryPool::with_budget(100_000);
    let open = memory_pool.open(None);
    let place = call(&open).expect("a place");
    assert_eq!(memory_pool.taken(Resource::Calls), 1);
    let mut answer = place.attach_to_body(Full::new(Bytes::from(vec![7; 5_000])), None);
    let piece = answer.frame().await.expect("a frame").expect("no error").into_data().expect("data");
    drop(answer);
    assert_eq!(memory_pool.taken(Resource::Calls), 0);
    assert_eq!((piece.len(), memory_pool.taken(Resource::Buffers)), (5_000, 5_000));
    drop(piece);
    assert_eq!(memory_pool.taken(Resource::Buffers), 0);
}

/// One connection with calls without end is refused at half of the bound, and nobody is closed for it.
#[test]
fn one_connection_leaves_room_for_others() {
    let memory_pool = MemoryPool::with_budget(16_000);
    let (greedy, other) = (memory_pool.open(None), memory_pool.open(None));
    let held: Vec<MemoryPermit> = std::iter::from_fn(|| call(&greedy)).collect();
    assert_eq!(held.len(), 7_500);
    assert!((0..100).all(|_| call(&greedy).is_none()) && !is_cut(&greedy));
    let others: Vec<MemoryPermit> = std::iter::from_fn(|| call(&other)).take(3_000).collect();
    assert_eq!(others.len(), 3_000);
}

/// However many connections take as much as they get and never end, another one gets its calls.
#[tokio::test(start_paused = true)]
async fn many_greedy_connections_leave_room_for_others() {
    let memory_pool = MemoryPool::with_budget(16_000);
    let mut greedy: Vec<(Registration, Vec<MemoryPermit>)> = Vec::new();
    let mut closed = 0;
    for number in 0..100 {
        let open = memory_pool.open(None);
        let held: Vec<MemoryPermit> = std::iter::from_fn(|| call(&open)).collect();
        assert!(held.len() >= 10, "{} calls of connection {number}", held.len());
        assert!(memory_pool.taken(Resource::Calls) <= 16_000);
        greedy.push((open, held));
        let before = greedy.len();
        greedy.retain(|(open, _)| !is_cut(open));
        closed += before - greedy.len();
    }
    assert!((1..100).contains(&closed), "{closed}");
}

/// Half requests of a megabyte, each by a connection of its own, begin one after the other and take all that becomes free. A put
/// of ordinary size that arrives among them in pieces finds room whenever it comes.
#[tokio::test(start_paused = true)]
async fn half_requests_leave_room_for_others() {
    const PIECE: usize = 16 << 10;
    const PIECES: usize = 64;
    for begin in (0..4 * PIECES).step_by(3) {
        let memory_pool = MemoryPool::with_budget(PIECES * PIECES * PIECE);
        let begun = || {
            let open = memory_pool.open(None);
            let held = open.connection().take(Resource::Requests, 0, || Priority::Ordinary).expect("room for nothing");
            (open, held)
        };
        let mut half: Vec<(Registration, MemoryPermit)> = Vec::new();
        let (other, mut put) = begun();
        for turn in 1..=begin + 8 {
            half.push(begun());
            for (_, held) in &mut half {
                held.grow_to((held.amount + PIECE).min(PIECES * PIECE));
            }
            let arrived = turn.saturating_sub(begin) * PIECE;
            assert!(put.grow_to(arrived), "{arrived} bytes, begun in turn {begin}");
            half.retain(|(open, _)| !is_cut(open));
        }
        assert!(!is_cut(&other));
    }
}

/// A refusal among equals closes nobody, and looks at all connections only once.
#[tokio::test(start_paused = true)]
async fn equals_are_refused() {
    let memory_pool = MemoryPool::with_budget(160);
    let crowd: Vec<(Registration, MemoryPermit)> = (0..149)
        .map(|_| {
            let open = memory_pool.open(None);
            let held = call(&open).expect("room");
            (open, held)
        })
        .collect();
    let further = memory_pool.open(None);
    assert!(call(&further).is_none() && !crowd.iter().any(|(open, _)| is_cut(open)));
    assert_eq!(memory_pool.heaviest_bytes.load(Relaxed), 1);
    let vital = further.connection().take(Resource::Calls, 1, || Priority::Vital);
    assert!(vital.is_some(), "the last part is for administration, leases and members");
}

#[test]
fn numbers_are_given_again() {
    let memory_pool = MemoryPool::new();
    let open = [(); 3].map(|()| memory_pool.open(None));
    assert_eq!(open.each_ref().map(|open| open.connection().number()), [1, 2, 3]);
    let [_first, second, _third] = open;
    drop(second);
    let again = [(); 2].map(|()| memory_pool.open(None));
    assert_eq!(again.each_ref().map(|open| open.connection().number()), [2, 4]);
    let own = memory_pool.unattributed().take(Resource::Requests, 5, || Priority::Ordinary);
    assert!(own.is_some() && memory_pool.taken(Resource::Requests) == 5, "what the process itself takes is counted");
}

#[tokio::test]
async fn a_connection_is_served_until_it_must_be_closed() {
    let memory_pool = MemoryPool::with_budget(100_000);
    let open = memory_pool.open(None);
    assert_eq!(open.connection().until_closed(async { 7 }).await, Some(7));
    let serving = async {
        tokio::task::yield_now().await;
        let _held = [50_000; 3].map(|bytes| open.connection().charge_response(bytes));
        std::future::pending::<()>().await;
    };
    assert_eq!(open.connection().until_closed(serving).await, None);
}

#[test]
fn a_request_is_counted_until_its_last_part_is_dropped() {
    let memory_pool = MemoryPool::with_budget(1 << 20);
    let open = memory_pool.open(None);
    let request = open.connection().track_request(vec![7; 300_000].into()).expect("room");
    let key = request.slice(..3);
    drop(request);
    assert_eq!(memory_pool.taken(Resource::Requests), 300_000);
    assert!(open.connection().track_request(vec![7; 300_000].into()).is_none());
    assert!(open.connection().track_request(vec![7; 100].into()).is_some(), "a small one needs no room");

    drop(key);
    assert_eq!(memory_pool.taken(Resource::Requests), 0);
}

#[test]
fn all_kinds_draw_on_one_budget() {
    let open = MemoryPool::with_budget(1 << 20).open(None);
    let watchers = open.connection().take(Resource::Watchers, 300_000, || Priority::Ordinary).expect("room");
    assert!(open.connection().reserve_request(400_000).is_none());
    drop(watchers);
    assert!(open.connection().reserve_request(400_000).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_client_is_waited_for_as_long_as_it_reads() {
    let open = MemoryPool::new().open(None);
    let connection = open.connection();
    let _some = connection.count(Resource::Buffers, BUDGET_BYTES / 4);
    assert!(!connection.is_backpressured());

    let _more = connection.count(Resource::Buffers, BUDGET_BYTES / 4);
    for _ in 0..10 {
        connection.record_read();
        assert!(connection.is_backpressured());
        tokio::time::advance(READ_TIMEOUT / 2).await;
    }
    tokio::time::advance(READ_TIMEOUT).await;
    assert!(!connection.is_backpressured());
}

#[test]
fn watchers_leave_their_connection_room_to_call() {
    let open = MemoryPool::new().open(None);
    let mut watchers = open.connection().empty_permit(Resource::Watchers);
    while watchers.grow_by(1 << 20) {}
    assert!(open.connection().reserve_request(64 << 20).is_some());
}

#[test]
fn requests_that_wait_for_a_limit_keep_no_others_out() {
    let connection = MemoryPool::new().unattributed();
    let (_held, exempt) = (connection.reserve_request(300 << 20), connection.exempt_from_flow_control(300 << 20));
    assert!(connection.try_reserve_window(1 << 20).is_some());
    drop(exempt);
    assert!(connection.try_reserve_window(1 << 20).is_none());
}

#[tokio::test(start_paused = true)]
async fn an_answer_waits_for_room_as_long_as_its_client_reads() {
    let memory_pool = MemoryPool::new();
    let (slow, other) = (memory_pool.unattributed(), memory_pool.unattributed());
    let unread = slow.reserve_response(400 << 20).await;
    let pause = RESERVATION_TIMEOUT / 2;

    let mut next = pin!(slow.reserve_response(400 << 20));
    for _ in 0..10 {
        assert!(tokio::time::timeout(pause, &mut next).await.is_err());
        slow.record_read();
    }
    assert!(other.can_buffer_response(100 << 20));
    drop(unread);
    let _unread = tokio::time::timeout(pause, next).await.expect("there is room");

    let stalled = futures::future::join_all([1 << 20; 5].map(|bytes| slow.reserve_response(bytes)));
    assert!(tokio::time::timeout(3 * pause, stalled).await.is_ok(), "the client may need these first");
}

/// A connection that holds `bytes`, and waits for its client.
fn waiting(memory_pool: &Arc<MemoryPool>, direction: Direction, bytes: usize) -> (Registration, impl Sized + use<>) {
    let open = memory_pool.open(None);
    let resource = if direction == Direction::Responses { Resource::Buffers } else { Resource::Requests };
    let held = (open.connection().count(resource, bytes), open.connection().wait_for_client(direction));
    (open, held)
}

fn count_cut<T>(crowd: &[(Registration, T)]) -> usize {
    crowd.iter().filter(|(open, _)| open.connection().close_reason().is_some()).count()
}

#[tokio::test(start_paused = true)]
async fn stalled_connections_are_closed_before_a_heavier_one_that_reads() {
    for (direction, wait_ms, read_bytes) in [
        (Direction::Responses, 60_000, 16 << 10),
        (Direction::Responses, 200, 16 << 10),
        (Direction::Responses, 0, 10 << 20),
        (Direction::Requests, 200, 16 << 10),
        (Direction::Requests, 0, 0),
    ] {
        let memory_pool = MemoryPool::with_budget(16 << 20);
        let (reader, _held) = waiting(&memory_pool, Direction::Responses, 5 << 20);
        let stalled: Vec<_> = (0..9).map(|_| waiting(&memory_pool, direction, 1 << 20)).collect();
        tokio::time::advance(Duration::from_millis(wait_ms)).await;

        reader.connection().record_progress(Direction::Responses, read_bytes);
        for (open, _) in &stalled {
            open.connection().record_progress(direction, 100);
        }
        let _more = reader.connection().charge_response(1 << 20);
        assert_eq!((is_cut(&reader), count_cut(&stalled)), (false, 1), "{direction:?} after {wait_ms} ms");
    }
}

/// A distant or busy client pauses for moments. That must not cost its connection while half-sent requests fill the budget.
#[tokio::test(start_paused = true)]
async fn a_reader_that_pauses_briefly_is_not_closed_for_half_requests() {
    let memory_pool = MemoryPool::with_budget(16 << 20);
    let (reader, _held) = waiting(&memory_pool, Direction::Responses, 5 << 20);
    let _halves: Vec<_> = (0..9).map(|_| waiting(&memory_pool, Direction::Requests, 1 << 20)).collect();
    tokio::time::advance(Duration::from_millis(200)).await;

    let _further = memory_pool.open(None).connection().reserve_request(1 << 20);
    assert!(!is_cut(&reader));
}

/// A connection that holds `bytes` of responses, and whose client has read as much before.
fn reading(memory_pool: &Arc<MemoryPool>, bytes: usize) -> (Registration, impl Sized + use<>) {
    let reader = waiting(memory_pool, Direction::Responses, bytes);
    reader.0.connection().record_progress(Direction::Responses, bytes);
    reader
}

/// The flood begins during the reader's pause, so the reader has waited longest, and holds the most.
#[tokio::test(start_paused = true)]
async fn a_reader_outlasts_a_flood_unless_it_pauses_for_a_second() {
    for (pause_ms, is_closed) in [(0, false), (150, false), (999, false), (1_000, true)] {
        let memory_pool = MemoryPool::with_budget(16 << 20);
        let (reader, _held) = reading(&memory_pool, 5 << 20);
        tokio::time::advance(Duration::from_millis(pause_ms)).await;

        let flood: Vec<_> = (0..12).map(|_| waiting(&memory_pool, Direction::Responses, 1 << 20)).collect();
        assert_eq!((is_cut(&reader), count_cut(&flood) == 0), (is_closed, is_closed), "after {pause_ms} ms");
    }
}

/// Only the reader holds far more than the connection that asks for room.
#[tokio::test(start_paused = true)]
async fn a_reader_is_not_closed_for_a_watcher_of_a_client_that_does_not_read() {
    let memory_pool = MemoryPool::with_budget(16 << 20);
    let (reader, _held) = reading(&memory_pool, 5 << 20);
    let flood: Vec<_> = (0..7).map(|_| waiting(&memory_pool, Direction::Responses, 1 << 20)).collect();

    let watcher = flood[0].0.connection().take(Resource::Watchers, 640, || Priority::Ordinary);
    assert!(watcher.is_none() && !is_cut(&reader));
}

#[tokio::test(start_paused = true)]
async fn readers_that_fill_the_budget_are_closed_before_a_small_client() {
    let memory_pool = MemoryPool::with_budget(16 << 20);
    let (small, _held) = waiting(&memory_pool, Direction::Responses, 100 << 10);
    let mut readers: Vec<_> = (0..7).map(|_| reading(&memory_pool, 2 << 20)).collect();
    readers.push(reading(&memory_pool, 3 << 20));
    assert_eq!((is_cut(&small), count_cut(&readers)), (false, 1));
}

#[tokio::test(start_paused = true)]
async fn readers_that_have_paused_are_closed_before_clients_that_only_watch() {
    let memory_pool = MemoryPool::with_budget(16 << 20);
    let watch = |bytes| {
        let open = memory_pool.open(None);
        let held = open.connection().take(Resource::Watchers, bytes, || Priority::Ordinary);
        (open, held)
    };
    let watching: Vec<_> = (0..50).map(|_| watch(100 << 10)).collect();
    let readers: Vec<_> = (0..3).map(|_| reading(&memory_pool, 5 << 19)).collect();
    tokio::time::advance(Duration::from_millis(200)).await;

    let (_open, further) = watch(640);
    assert_eq!((further.is_some(), count_cut(&watching), count_cut(&readers)), (true, 0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_body_waits_for_the_client_only_while_it_is_not_polled() {
    let memory_pool = MemoryPool::new();
    let connection = memory_pool.unattributed();
    let quiet = http_body_util::StreamBody::new(futures::stream::pending::<Result<http_body::Frame<Bytes>, ()>>());
    let mut body = connection.uncounted().attach_to_body(quiet, None);
    tokio::time::advance(Duration::from_secs(5)).await;
    assert_eq!(connection.0.stalled_ms(Direction::Responses, memory_pool.now_ms()), 5_000);

    assert!(body.frame().now_or_never().is_none());
    assert_eq!(connection.0.stalled_ms(Direction::Responses, memory_pool.now_ms()), 0);
}

#[tokio::test(start_paused = true)]
async fn stalled_connections_give_way_if_they_hold_more_together() {
    for (count, request_bytes, is_served) in [(13, 3 << 20, true), (2, 7 << 20, false)] {
        let memory_pool = MemoryPool::with_budget(16 << 20);
        let stalled: Vec<_> = (0..count).map(|_| waiting(&memory_pool, Direction::Responses, 1 << 20)).collect();
        tokio::time::advance(Duration::from_secs(1)).await;

        let request = memory_pool.open(None).connection().reserve_request(request_bytes);
        assert_eq!((request.is_some(), count_cut(&stalled) > 0), (is_served, is_served));
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_does_not_wait_for_room_that_stalled_connections_hold() {
    let memory_pool = MemoryPool::with_budget(16 << 20);
    let mut stalled: Vec<_> = (0..13).map(|_| waiting(&memory_pool, Direction::Responses, 1 << 20)).collect();
    let reader = memory_pool.open(None);
    let mut answer = pin!(reader.connection().reserve_response(1 << 20));
    assert!(tokio::time::timeout(Duration::from_secs(2), &mut answer).await.is_err());

    stalled.retain(|(open, _)| !is_cut(open));
    assert_eq!(stalled.len(), 11);
    assert!(tokio::time::timeout(Duration::from_secs(1), answer).await.is_ok());
}

#[test]
fn an_answer_above_the_budget_is_served() {
    let open = MemoryPool::with_budget(16 << 20).open(None);
    assert!(open.connection().can_buffer_response(100 << 20));
    let _answer = open.connection().charge_response(100 << 20);
    assert!(call(&open).is_some() && !is_cut(&open));
}

#[tokio::test]
async fn waiters_leave_room_for_a_call_of_every_connection() {
    let memory_pool = MemoryPool::with_budget(32 << 20);
    let connections = [(); 8].map(|()| memory_pool.open(None));
    let call = |open: &Registration| open.connection().take(Resource::Calls, CALL_BYTES, || Priority::Ordinary);
    let waiter = |open: &Registration| Some((call(open)?, open.connection().reserve_waiter()?));

    // The later connections are too small to have the first one closed.
    let waiting: Vec<_> = connections[..3].iter().flat_map(|open| std::iter::from_fn(|| waiter(open))).collect();
    assert!(waiting.len() > 3_000 && !connections.iter().any(is_cut));
    assert!(connections.iter().all(|open| call(open).is_some()));
}

#[tokio::test]
async fn waiters_leave_a_quarter_of_the_connections() {
    let memory_pool = MemoryPool::new();
    memory_pool.limit_waiters(4);
    let connections = [(); 4].map(|()| memory_pool.open(None));
    let mut waiting = connections.each_ref().map(|open| open.connection().reserve_waiter());
    assert_eq!(waiting.each_ref().map(Option::is_some), [true, true, true, false]);

    let second = connections[0].connection().reserve_waiter().expect("it shares the place of the first");
    waiting[0] = None;
    assert!(connections[3].connection().reserve_waiter().is_none());
    drop(second);
    assert!(connections[3].connection().reserve_waiter().is_some());
}

#[tokio::test]
async fn the_largest_campaign_may_wait_in_a_small_budget() {
    // A member charges nine times the request, and a proxy twice that.
    for (budget, copies) in [(32 << 20, 9), (64 << 20, 18)] {
        let open = MemoryPool::with_budget(budget).open(None);
        let _request = open.connection().reserve_request(copies * (3 << 19)).expect("it fits the share");
        let _waiter = open.connection().reserve_waiter().expect("nothing else is held");
        assert!(open.connection().reserve_request(64 << 10).is_some(), "there is no room to resign");
    }
}

#[tokio::test]
async fn waiters_with_large_requests_leave_room_for_a_call_of_every_connection() {
    for request_bytes in [9 << 10, 90 << 10, 900 << 10, 5 << 20] {
        let memory_pool = MemoryPool::with_budget(32 << 20);
        let connections = [(); 3].map(|()| memory_pool.open(None));
        let call = |open: &Registration| open.connection().take(Resource::Calls, CALL_BYTES, || Priority::Ordinary);
        let waiter = |open: &Registration| {
            let connection = open.connection();
            Some((call(open)?, connection.reserve_request(request_bytes)?, connection.reserve_waiter()?))
        };

        let waiting: Vec<_> = connections[..2].iter().flat_map(|open| std::iter::from_fn(|| waiter(open))).collect();
        assert!(waiting.len() > 2 && !connections.iter().any(is_cut), "{request_bytes}");
        assert!(connections.iter().all(|open| call(open).is_some()), "{request_bytes}");
    }
}

#[test]
fn a_connection_is_congested_once_unread_responses_leave_no_room_for_a_watcher() {
    let memory_pool = MemoryPool::with_budget(1_600_000);
    let (open, idle) = (memory_pool.open(None), memory_pool.open(None));
    let connection = open.connection();
    let watch = || connection.take(Resource::Watchers, 1, || Priority::Ordinary);

    let first = connection.charge_response(545_000);
    assert!(!connection.is_congested() && watch().is_some());

    let second = connection.charge_response(10_000);
    assert!(connection.is_congested() && watch().is_none());
    assert!(call(&open).is_some() && !idle.connection().is_congested());

    drop((first, second));
    let _held = (connection.reserve_request(600_000).expect("room"), connection.charge_response(10_000));
    assert!(!connection.is_congested() && watch().is_none(), "the responses are not the reason");
}
