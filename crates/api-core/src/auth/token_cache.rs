//! A cache of recently verified tokens, so that not every call has to verify a signature.
//!
//! It also records when each token was last used. An entry is valid only for the `key` with which its token was verified.

use crate::auth::login::Login;
use bytes::Bytes;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Maximum number of tokens in one generation. The cache has two generations.
const GENERATION_TOKENS_MAX: usize = 32_768;

/// Maximum total size of the tokens in one generation.
const GENERATION_BYTES_MAX: usize = 8 << 20;

/// The content of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The user.
    pub name: Arc<str>,
    /// The auth store's revision that the token was issued at.
    pub revision: u64,
    /// Only a simple token that was verified has one.
    pub(crate) login: Option<Arc<Login>>,
}

impl Session {
    /// Returns the session of a user whose password was checked at an auth revision.
    pub fn new(name: impl Into<Arc<str>>, revision: u64) -> Self {
        Self { name: name.into(), revision, login: None }
    }
}

#[derive(Debug)]
struct Entry {
    session: Session,
    /// The session's expiry at the time when it was inserted.
    initial_expiry: Instant,
    /// The time by which later uses have extended the session. It is atomic, so that a use needs no exclusive lock.
    extension_ns: AtomicU64,
}

impl Entry {
    /// Records a use, and returns the session unless it has expired.
    fn touch(&self, now: Instant, on_hit: OnHit) -> Option<Session> {
        if self.initial_expiry + Duration::from_nanos(self.extension_ns.load(Relaxed)) <= now {
            return None;
        }
        if let OnHit::Renew(ttl) = on_hit {
            let extension = (now + ttl).saturating_duration_since(self.initial_expiry);
            self.extension_ns.fetch_max(u64::try_from(extension.as_nanos()).unwrap_or(u64::MAX), Relaxed);
        }
        Some(self.session.clone())
    }
}

type Generation = HashMap<Box<[u8]>, Entry>;

/// An approximate LRU cache with two generations. A token that is used moves to `young`. When `young` is full, it replaces `old`,
/// whose tokens are evicted. So the cache always keeps at least one generation of the most recently used tokens.
#[derive(Debug, Default)]
struct Table {
    key: Bytes,
    young: Generation,
    young_bytes: usize,
    old: Generation,
}

/// The table that all client threads share.
#[derive(Debug, Default)]
pub(crate) struct TokenCache(RwLock<Table>);

/// The effect of a cache hit on the session's expiry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OnHit {
    /// The session expires this long after the hit.
    Renew(Duration),
    /// The expiry does not change.
    KeepExpiry,
}

impl TokenCache {
    /// Returns the session of a token, if it is cached and has not expired.
    pub(crate) fn find(&self, key: &Bytes, token: &[u8], now: Instant, on_hit: OnHit) -> Option<Session> {
        let table = self.0.read();
        if table.key != *key {
            return None;
        }
        if let Some(entry) = table.young.get(token) {
            return entry.touch(now, on_hit);
        }
        let session = table.old.get(token)?.touch(now, on_hit)?;
        drop(table);

        let mut table = self.0.write();
        if let Some((token, entry)) = table.old.remove_entry(token) {
            table.insert_young(token, entry);
        }
        Some(session)
    }

    /// Caches a verified token.
    pub(crate) fn insert(&self, key: &Bytes, token: &[u8], session: Session, expiry: Instant) {
        let mut table = self.0.write();
        if table.key != *key {
            *table = Table { key: key.clone(), ..Table::default() };
        }
        table.old.remove(token);
        if table.young.remove(token).is_some() {
            table.young_bytes -= token.len();
        }
        table.insert_young(token.into(), Entry { session, initial_expiry: expiry, extension_ns: AtomicU64::new(0) });
    }

    /// Forgets all tokens.
    pub(crate) fn clear(&self) {
        *self.0.write() = Table::default();
    }
}

impl Table {
    /// Puts an entry that is in neither generation into the young one.
    fn insert_young(&mut self, token: Box<[u8]>, entry: Entry) {
        if self.young.len() >= GENERATION_TOKENS_MAX || self.young_bytes + token.len() > GENERATION_BYTES_MAX {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += token.len();
        self.young.insert(token, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn session(name: &str) -> Session {
        Session::new(name, 3)
    }

    #[test]
    fn a_token_is_renewed_by_use_and_expires_when_idle() {
        let begin = Instant::now();
        let at = |seconds: u64| begin + Duration::from_secs(seconds);
        let key = Bytes::from_static(b"key");
        let cache = TokenCache::default();
        cache.insert(&key, b"token", session("user"), at(300));
        assert_eq!(cache.find(&key, b"token", at(299), OnHit::Renew(TTL)), Some(session("user")));
        assert_eq!(cache.find(&key, b"token", at(598), OnHit::KeepExpiry), Some(session("user")));
        assert_eq!(cache.find(&key, b"token", at(599), OnHit::Renew(TTL)), None);
        assert_eq!(cache.find(&key, b"token", at(600), OnHit::KeepExpiry), None, "a late use renews nothing");
    }

    /// With an exclusive lock, this test would never end.
    #[test]
    fn uses_of_a_known_token_do_not_wait_for_each_other() {
        let (now, key, cache) = (Instant::now(), Bytes::from_static(b"key"), TokenCache::default());
        cache.insert(&key, b"token", session("user"), now + TTL);

        let _another_thread = cache.0.read();
        assert_eq!(cache.find(&key, b"token", now, OnHit::Renew(TTL)), Some(session("user")));
    }

    #[test]
    fn a_new_key_invalidates_all_tokens() {
        let now = Instant::now();
        let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
        let cache = TokenCache::default();
        cache.insert(&old, b"1", session("a"), now + TTL);
        assert_eq!(cache.find(&new, b"1", now, OnHit::KeepExpiry), None);
        cache.insert(&new, b"2", session("b"), now + TTL);
        assert_eq!(cache.find(&old, b"1", now, OnHit::KeepExpiry), None);
        assert_eq!(cache.find(&new, b"1", now, OnHit::KeepExpiry), None);
        assert_eq!(cache.find(&new, b"2", now, OnHit::KeepExpiry), Some(session("b")));
    }

    /// A token that stays in use is not evicted, however many other tokens are inserted.
    #[test]
    fn recently_used_tokens_are_kept_and_the_cache_is_bounded() {
        let now = Instant::now();
        let key = Bytes::from_static(b"key");
        let cache = TokenCache::default();
        cache.insert(&key, b"used", session("user"), now + TTL);
        cache.insert(&key, b"silent", session("silent"), now + TTL);
        for number in 0..10 * GENERATION_TOKENS_MAX {
            cache.insert(&key, number.to_string().as_bytes(), session("crowd"), now + TTL);
            if number % 1_000 == 0 {
                assert!(cache.find(&key, b"used", now, OnHit::Renew(TTL)).is_some(), "{number}");
            }
            let table = cache.0.read();
            assert!(table.young.len() <= GENERATION_TOKENS_MAX && table.old.len() <= GENERATION_TOKENS_MAX);
        }
        assert_eq!(cache.find(&key, b"silent", now, OnHit::KeepExpiry), None);
        let table = cache.0.read();
        let bytes: usize = table.young.keys().map(|token| token.len()).sum();
        assert_eq!(table.young_bytes, bytes);
    }

    #[test]
    fn the_cache_is_bounded_in_bytes() {
        let now = Instant::now();
        let key = Bytes::from_static(b"key");
        let cache = TokenCache::default();
        for number in 0..3 * GENERATION_BYTES_MAX / 32_768 {
            let token = format!("{number:032768}");
            cache.insert(&key, token.as_bytes(), session("long"), now + TTL);
            assert!(cache.0.read().young_bytes <= GENERATION_BYTES_MAX);
        }
        let table = cache.0.read();
        assert!(table.young.len() + table.old.len() <= 2 * GENERATION_BYTES_MAX / 32_768);
    }
}
