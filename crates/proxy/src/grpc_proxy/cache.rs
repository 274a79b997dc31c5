//! Caches the responses to serializable ranges briefly, because many clients often ask for the same range.
//!
//! A client that asks after a write through this proxy never gets a response that was requested before that write ended. No
//! response is older than [`AGE_MAX`].

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use quorate_net::grpc::status::Status;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// How long an answer is given again. As long may a member lag behind without anybody calling it broken.
const AGE_MAX: Duration = Duration::from_millis(500);
/// Answers kept at the most.
const ANSWERS_MAX: usize = 1_024;
/// A longer answer is given to those who wait for it, and not kept.
const ANSWER_BYTES_MAX: usize = 64 << 10;

type Answering = Shared<BoxFuture<'static, Result<Bytes, Status>>>;

/// First key and end of a range, as in requests: without an end it is one key, `\0` is the end of all keys.
pub(super) type Range = (Bytes, Bytes);

struct Entry {
    began: Instant,
    range: Range,
    answer: Answering,
}

/// See the module.
#[derive(Default)]
pub(super) struct Cache {
    entries: Mutex<HashMap<Bytes, Entry>>,
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
}

impl Cache {
    /// How many answers are kept.
    pub(super) fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// The answer to `request`, by `ask` unless somebody asked the same a moment ago.
    pub(super) async fn get(
        self: &Arc<Self>,
        request: Bytes,
        range: Range,
        ask: impl Future<Output = Result<Bytes, Status>> + Send + 'static,
    ) -> Result<Bytes, Status> {
        let answer = {
            let mut entries = self.entries.lock();
            match entries.get(&request).filter(|entry| entry.began.elapsed() < AGE_MAX) {
                Some(entry) => {
                    self.hits.fetch_add(1, Relaxed);
                    entry.answer.clone()
                }
                None => {
                    self.misses.fetch_add(1, Relaxed);
                    if entries.len() >= ANSWERS_MAX {
                        entries.retain(|_, entry| entry.began.elapsed() < AGE_MAX);
                    }
                    let began = Instant::now();
                    let answer = self.clone().keep(request.clone(), began, ask).boxed().shared();
                    if entries.len() < ANSWERS_MAX {
                        entries.insert(request, Entry { began, range, answer: answer.clone() });
                    }
                    answer
                }
            }
        };
        answer.await
    }

    /// Asks, and forgets what is not to be kept.
    async fn keep(
        self: Arc<Self>,
        request: Bytes,
        began: Instant,
        ask: impl Future<Output = Result<Bytes, Status>> + Send,
    ) -> Result<Bytes, Status> {
        let answer = ask.await;
        if answer.as_ref().map_or(true, |bytes| bytes.len() > ANSWER_BYTES_MAX) {
            let mut entries = self.entries.lock();
            if entries.get(&request).is_some_and(|entry| entry.began == began) {
                entries.remove(&request);
            }
        }
        answer
    }

    /// A write touched these keys; `None`: any.
    pub(super) fn forget(&self, written: Option<&Range>) {
        let mut entries = self.entries.lock();
        match written {
            None => entries.clear(),
            Some(written) => entries.retain(|_, entry| !overlap(&entry.range, written)),
        }
    }
}

fn overlap(one: &Range, other: &Range) -> bool {
    let begins_before_end_of = |key: &Bytes, (first, end): &Range| match &end[..] {
        [] => key <= first,
        [0] => true,
        end => &key[..] < end,
    };
    begins_before_end_of(&one.0, other) && begins_before_end_of(&other.0, one)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicUsize;

    fn range(first: &str, end: &str) -> Range {
        (Bytes::copy_from_slice(first.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
    }

    #[test]
    fn ranges_overlap_in_common_keys() {
        for (one, other, expected) in [
            (range("a", ""), range("a", ""), true),
            (range("a", ""), range("b", ""), false),
            (range("a", "c"), range("b", ""), true),
            (range("a", "c"), range("c", ""), false),
            (range("a", "c"), range("b", "d"), true),
            (range("a", "b"), range("b", "c"), false),
            (range("a", "\0"), range("z", ""), true),
            (range("b", "\0"), range("a", ""), false),
            (range("a", ""), range("a", "\0"), true),
        ] {
            assert_eq!((overlap(&one, &other), overlap(&other, &one)), (expected, expected), "{one:?} {other:?}");
        }
    }

    #[tokio::test]
    async fn one_answer_serves_all_until_a_write() {
        let cache = Arc::new(Cache::default());
        let asked = Arc::new(AtomicUsize::new(0));
        let get = |key: &str| {
            let asked = asked.clone();
            let ask = async move {
                tokio::task::yield_now().await;
                Ok(Bytes::from(asked.fetch_add(1, Relaxed).to_string()))
            };
            let (cache, range) = (cache.clone(), range(key, ""));
            async move { cache.get(range.0.clone(), range, ask).await }
        };
        let (one, two) = tokio::join!(get("a"), get("a"));
        assert_eq!((one.as_deref(), two.as_deref()), (Ok(&b"0"[..]), Ok(&b"0"[..])));
        cache.forget(Some(&range("b", "")));
        assert_eq!(get("a").await.as_deref(), Ok(&b"0"[..]));
        cache.forget(Some(&range("a", "")));
        assert_eq!(get("a").await.as_deref(), Ok(&b"1"[..]));
        let mut early = Box::pin(get("b"));
        assert!(futures::poll!(early.as_mut()).is_pending());
        cache.forget(None);
        assert_eq!(get("b").await.as_deref(), Ok(&b"2"[..]), "what began before a write is not for those after it");
        assert_eq!(early.await.as_deref(), Ok(&b"3"[..]));
    }
}
