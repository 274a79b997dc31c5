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

/// How long a response is served from the cache. A healthy member may lag behind by as much.
const AGE_MAX: Duration = Duration::from_millis(500);
const ENTRIES_MAX: usize = 1_024;
/// A larger response goes to the callers that already wait for it, but is not cached.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

type SharedResponse = Shared<BoxFuture<'static, Result<Bytes, Status>>>;

/// The key and range end, as in requests. An empty end means one key, and `\0` means all following keys.
pub(super) type Range = (Bytes, Bytes);

struct Entry {
    requested_at: Instant,
    range: Range,
    response: SharedResponse,
}

/// The cached and pending responses, by their encoded requests.
#[derive(Default)]
pub(super) struct Cache {
    entries: Mutex<HashMap<Bytes, Entry>>,
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
}

impl Cache {
    pub(super) fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// Returns the cached or pending response to `request`. Runs `fetch` if there is no recent one.
    pub(super) async fn get(
        self: &Arc<Self>,
        request: Bytes,
        range: Range,
        fetch: impl Future<Output = Result<Bytes, Status>> + Send + 'static,
    ) -> Result<Bytes, Status> {
        let response = {
            let mut entries = self.entries.lock();
            match entries.get(&request).filter(|entry| entry.requested_at.elapsed() < AGE_MAX) {
                Some(entry) => {
                    self.hits.fetch_add(1, Relaxed);
                    entry.response.clone()
                }
                None => {
                    self.misses.fetch_add(1, Relaxed);
                    if entries.len() >= ENTRIES_MAX {
                        entries.retain(|_, entry| entry.requested_at.elapsed() < AGE_MAX);
                    }
                    let requested_at = Instant::now();
                    let response = self.clone().fetch_or_evict(request.clone(), requested_at, fetch).boxed().shared();
                    if entries.len() < ENTRIES_MAX {
                        entries.insert(request, Entry { requested_at, range, response: response.clone() });
                    }
                    response
                }
            }
        };
        response.await
    }

    /// Runs `fetch`, and removes the entry if the result is an error or too large.
    async fn fetch_or_evict(
        self: Arc<Self>,
        request: Bytes,
        requested_at: Instant,
        fetch: impl Future<Output = Result<Bytes, Status>> + Send,
    ) -> Result<Bytes, Status> {
        let response = fetch.await;
        if response.as_ref().map_or(true, |bytes| bytes.len() > RESPONSE_BYTES_MAX) {
            let mut entries = self.entries.lock();
            if entries.get(&request).is_some_and(|entry| entry.requested_at == requested_at) {
                entries.remove(&request);
            }
        }
        response
    }

    /// Removes the entries that overlap a written range. `None` removes all entries.
    pub(super) fn invalidate(&self, written: Option<&Range>) {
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
        let fetches = Arc::new(AtomicUsize::new(0));
        let get = |key: &str| {
            let fetches = fetches.clone();
            let fetch = async move {
                tokio::task::yield_now().await;
                Ok(Bytes::from(fetches.fetch_add(1, Relaxed).to_string()))
            };
            let (cache, range) = (cache.clone(), range(key, ""));
            async move { cache.get(range.0.clone(), range, fetch).await }
        };
        let (one, two) = tokio::join!(get("a"), get("a"));
        assert_eq!((one.as_deref(), two.as_deref()), (Ok(&b"0"[..]), Ok(&b"0"[..])));
        cache.invalidate(Some(&range("b", "")));
        assert_eq!(get("a").await.as_deref(), Ok(&b"0"[..]));
        cache.invalidate(Some(&range("a", "")));
        assert_eq!(get("a").await.as_deref(), Ok(&b"1"[..]));
        let mut early = Box::pin(get("b"));
        assert!(futures::poll!(early.as_mut()).is_pending());
        cache.invalidate(None);
        assert_eq!(get("b").await.as_deref(), Ok(&b"2"[..]), "what began before a write is not for those after it");
        assert_eq!(early.await.as_deref(), Ok(&b"3"[..]));
    }
}
