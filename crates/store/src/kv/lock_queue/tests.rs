//! Tests locks and elections while the store is written and compacted between two reads.

use super::*;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

#[derive(Default)]
struct History {
    keys: BTreeMap<Bytes, KeyValue>,
    events: Vec<Event>,
    compacted: i64,
}

/// A store whose revisions are its events. Whoever waits is polled again by the test.
#[derive(Clone, Default)]
struct Keys(Arc<Mutex<History>>);

impl Keys {
    /// The first key of a store is made at revision 2.
    fn new() -> Self {
        let keys = Self::default();
        keys.put(&"another".into(), "");
        keys
    }

    fn put(&self, key: &Bytes, value: &'static str) -> i64 {
        let mut history = self.0.lock();
        let mod_revision = history.events.len() as i64 + 1;
        let create_revision = history.keys.get(key).map_or(mod_revision, |kv| kv.create_revision);
        let kv =
            KeyValue { key: key.clone(), value: value.into(), create_revision, mod_revision, ..Default::default() };
        history.keys.insert(key.clone(), kv.clone());
        history.events.push(Event { r#type: EventType::Put as i32, kv: Some(kv), prev_kv: None });
        create_revision
    }

    fn delete(&self, key: &Bytes) {
        let mut history = self.0.lock();
        history.keys.remove(key);
        let kv = KeyValue { key: key.clone(), mod_revision: history.events.len() as i64 + 1, ..Default::default() };
        history.events.push(Event { r#type: EventType::Delete as i32, kv: Some(kv), prev_kv: None });
    }

    fn compact(&self) {
        let mut history = self.0.lock();
        history.compacted = history.events.len() as i64;
    }
}

impl StoreAccess for Keys {
    type Error = Infallible;
    type EventStream = Cursor;

    async fn read(&mut self, request: RangeRequest) -> Result<RangeResponse, Infallible> {
        let history = self.0.lock();
        let end =
            if request.range_end.is_empty() { [&request.key[..], b"\0"].concat().into() } else { request.range_end };
        let mut kvs: Vec<KeyValue> = history.keys.range(request.key..end).map(|(_, kv)| kv.clone()).collect();
        kvs.retain(|kv| request.max_create_revision == 0 || kv.create_revision <= request.max_create_revision);
        kvs.sort_by_key(|kv| kv.create_revision);
        if request.sort_order == SortOrder::Descend as i32 {
            kvs.reverse();
        }
        kvs.truncate(if request.limit == 0 { usize::MAX } else { request.limit as usize });
        let header = ResponseHeader { revision: history.events.len() as i64, ..Default::default() };
        Ok(RangeResponse { header: Some(header), kvs, ..Default::default() })
    }

    fn watch_keys(&mut self, request: WatchCreateRequest) -> Cursor {
        Cursor { keys: self.clone(), next: request.start_revision, request }
    }
}

struct Cursor {
    keys: Keys,
    request: WatchCreateRequest,
    next: i64,
}

impl EventStream for Cursor {
    type Error = Infallible;

    async fn next(&mut self) -> Result<Option<(ResponseHeader, Vec<Event>)>, Infallible> {
        poll_fn(|_| {
            let history = self.keys.0.lock();
            if self.next <= history.compacted {
                return Poll::Ready(Ok(None));
            }
            let revision = history.events.len() as i64;
            let mut events = history.events[self.next as usize - 1..].to_vec();
            let is_meant = |key: &Bytes| match &self.request.range_end[..] {
                [] => *key == self.request.key,
                end => *key >= self.request.key && &key[..] < end,
            };
            events.retain(|event| event.kv.as_ref().is_some_and(|kv| is_meant(&kv.key)));
            self.next = revision + 1;
            match events.is_empty() {
                true => Poll::Pending,
                false => Poll::Ready(Ok(Some((ResponseHeader { revision, ..Default::default() }, events)))),
            }
        })
        .await
    }
}

/// What a future comes to after it was polled once; `None`: it waits.
fn look<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

#[test]
fn keys_are_named_as_etcd_names_them() {
    assert_eq!(Queue::new(b"L3").key(0x3cee_a1fe_8521_2a51), "L3/3ceea1fe85212a51");
    assert_eq!(Queue::new(b"").key(7), "/7");
    assert_eq!(Queue::new(b"n").key(-9), "n/-9");
    assert_eq!(Queue::new(b"n").key(i64::MIN), "n/-8000000000000000");
}

#[test]
fn a_turn_comes_when_all_older_keys_are_gone_and_only_to_who_still_stands() {
    let (queue, mut store) = (Queue::new(b"q"), Keys::new());
    let keys = [9, 5, 1].map(|lease| queue.key(lease));
    let places = keys.clone().map(|key| QueueEntry { revision: store.put(&key, ""), key });
    let watched = store.clone();
    store.put(&Bytes::from("q0"), "beside the queue");
    let [first, second, third] = &places;
    let own = look(first.await_turn(&queue, &mut store)).expect("no older key").expect("no error").expect("it stands");
    assert_eq!(own.kvs[0].key, first.key);

    let mut last = pin!(third.await_turn(&queue, &mut store));
    let mut look_again = || last.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(look_again().is_pending());
    // The first goes while nobody hears of it: the second is still there.
    watched.delete(&first.key);
    watched.compact();
    assert!(look_again().is_pending());
    watched.delete(&second.key);
    watched.delete(&third.key);
    watched.compact();
    assert!(matches!(look_again(), Poll::Ready(Ok(None))), "its own key is gone");
}

#[test]
fn a_waiter_learns_at_once_that_its_key_is_gone() {
    for (is_compacted, is_created_again) in [(false, false), (true, false), (false, true)] {
        let (queue, mut store) = (Queue::new(b"q"), Keys::new());
        let [_owner, waiter] =
            [1, 2].map(|lease| queue.key(lease)).map(|key| QueueEntry { revision: store.put(&key, ""), key });
        let watched = store.clone();
        let mut turn = pin!(waiter.await_turn(&queue, &mut store));
        assert!(look(turn.as_mut()).is_none());

        watched.put(&waiter.key, "a new value keeps the position");
        assert!(look(turn.as_mut()).is_none());

        watched.delete(&waiter.key);
        if is_compacted {
            watched.compact();
        }
        if is_created_again {
            watched.put(&waiter.key, "");
        }
        assert!(matches!(look(turn), Some(Ok(None))));
    }
}

#[test]
fn every_word_is_told_once() {
    let (queue, store) = (Queue::new(b"q"), Keys::new());
    let mut observer = Observer::new(store.clone(), queue.clone());
    let mut next = || look(observer.next()).map(|said| said.expect("no error").1.value);
    assert_eq!(next(), None);
    let (first, second) = (queue.key(1), queue.key(2));
    store.put(&first, "a");
    store.put(&second, "older than the last word of the first");
    assert_eq!(next().expect("the first leads"), "a");
    store.put(&first, "b");
    store.put(&first, "c");
    assert_eq!([next(), next()], [Some("b".into()), Some("c".into())]);
    assert_eq!(next(), None);
    store.compact();
    assert_eq!(next(), None, "it was told");
    store.delete(&first);
    assert_eq!(next().expect("the second leads"), "older than the last word of the first");
    store.delete(&second);
    assert_eq!(next(), None);
    store.put(&first, "a");
    assert_eq!(next().expect("it is a new one"), "a");
}
