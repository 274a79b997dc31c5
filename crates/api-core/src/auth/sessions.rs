//! A cache of recently verified tokens, so that not every call has to verify a signature.
//!
//! It also records when each token was last used. An entry is valid only for the `key` with which its token was verified.

use bytes::Bytes;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Tokens of one generation at the most: two generations are remembered.
const GENERATION_TOKENS_MAX: usize = 32_768;

/// Bytes of the tokens of one generation at the most.
const GENERATION_BYTES_MAX: usize = 8 << 20;

/// The content of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The user.
    pub name: Arc<str>,
    /// The auth store's revision that the token was issued at.
    pub revision: u64,
}

#[derive(Debug)]
struct Entry {
    session: Session,
    /// The end of the session when it was entered.
    first_until: Instant,
    /// By how much its uses have prolonged it since. This is atomic, so that a use needs no exclusive lock.
    prolonged_ns: AtomicU64,
}

impl Entry {
    /// Notes a use, and returns the session unless it is over.
    fn used(&self, now: Instant, r#use: Use) -> Option<Session> {
        if self.first_until + Duration::from_nanos(self.prolonged_ns.load(Relaxed)) <= now {
            return None;
        }
        if let Use::Renews(ttl) = r#use {
            let prolonged = (now + ttl).saturating_duration_since(self.first_until);
            self.prolonged_ns.fetch_max(u64::try_from(prolonged.as_nanos()).unwrap_or(u64::MAX), Relaxed);
        }
        Some(self.session.clone())
    }
}

type Generation = HashMap<Box<[u8]>, Entry>;

/// The table: what was used since the last turn, and what was used before that. When the first is full it becomes the
/// second, and what was not used in all that time is forgotten. So the tokens that are used most recently are kept, as many
/// as one generation holds at the least.
#[derive(Debug, Default)]
struct Table {
    key: Bytes,
    young: Generation,
    young_bytes: usize,
    old: Generation,
}

/// The table that all client threads share.
#[derive(Debug, Default)]
pub(crate) struct Sessions(RwLock<Table>);

/// What a use does to a session's time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    /// It starts over.
    Renews(Duration),
    /// It goes on.
    Leaves,
}

impl Sessions {
    /// The session of a token that is in the table and not over.
    pub(crate) fn find(&self, key: &Bytes, token: &[u8], now: Instant, r#use: Use) -> Option<Session> {
        let table = self.0.read();
        if table.key != *key {
            return None;
        }
        if let Some(entry) = table.young.get(token) {
            return entry.used(now, r#use);
        }
        let session = table.old.get(token)?.used(now, r#use)?;
        drop(table);

        let mut table = self.0.write();
        if let Some((token, entry)) = table.old.remove_entry(token) {
            table.keep(token, entry);
        }
        Some(session)
    }

    /// Remembers a token that was found good.
    pub(crate) fn enter(&self, key: &Bytes, token: &[u8], session: Session, until: Instant) {
        let mut table = self.0.write();
        if table.key != *key {
            *table = Table { key: key.clone(), ..Table::default() };
        }
        table.old.remove(token);
        if table.young.remove(token).is_some() {
            table.young_bytes -= token.len();
        }
        table.keep(token.into(), Entry { session, first_until: until, prolonged_ns: AtomicU64::new(0) });
    }

    /// Forgets all tokens.
    pub(crate) fn clear(&self) {
        *self.0.write() = Table::default();
    }
}

impl Table {
    /// Puts an entry that is in neither generation into the young one.
    fn keep(&mut self, token: Box<[u8]>, entry: Entry) {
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
        Session { name: name.into(), revision: 3 }
    }

    #[test]
    fn a_use_renews_and_silence_ends() {
        let begin = Instant::now();
        let at = |seconds: u64| begin + Duration::from_secs(seconds);
        let key = Bytes::from_static(b"key");
        let sessions = Sessions::default();
        sessions.enter(&key, b"token", session("user"), at(300));
        assert_eq!(sessions.find(&key, b"token", at(299), Use::Renews(TTL)), Some(session("user")));
        assert_eq!(sessions.find(&key, b"token", at(598), Use::Leaves), Some(session("user")));
        assert_eq!(sessions.find(&key, b"token", at(599), Use::Renews(TTL)), None);
        assert_eq!(sessions.find(&key, b"token", at(600), Use::Leaves), None, "a late use renews nothing");
    }

    /// With an exclusive lock, this test would never end.
    #[test]
    fn uses_of_a_known_token_do_not_wait_for_each_other() {
        let (now, key, sessions) = (Instant::now(), Bytes::from_static(b"key"), Sessions::default());
        sessions.enter(&key, b"token", session("user"), now + TTL);

        let _another_thread = sessions.0.read();
        assert_eq!(sessions.find(&key, b"token", now, Use::Renews(TTL)), Some(session("user")));
    }

    #[test]
    fn another_key_ends_all() {
        let now = Instant::now();
        let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
        let sessions = Sessions::default();
        sessions.enter(&old, b"1", session("a"), now + TTL);
        assert_eq!(sessions.find(&new, b"1", now, Use::Leaves), None);
        sessions.enter(&new, b"2", session("b"), now + TTL);
        assert_eq!(sessions.find(&old, b"1", now, Use::Leaves), None);
        assert_eq!(sessions.find(&new, b"1", now, Use::Leaves), None);
        assert_eq!(sessions.find(&new, b"2", now, Use::Leaves), Some(session("b")));
    }

    /// Whoever goes on using a token keeps it, whatever many others do with theirs.
    #[test]
    fn what_is_used_is_kept_and_the_table_is_bounded() {
        let now = Instant::now();
        let key = Bytes::from_static(b"key");
        let sessions = Sessions::default();
        sessions.enter(&key, b"used", session("user"), now + TTL);
        sessions.enter(&key, b"silent", session("silent"), now + TTL);
        for number in 0..10 * GENERATION_TOKENS_MAX {
            sessions.enter(&key, number.to_string().as_bytes(), session("crowd"), now + TTL);
            if number % 1_000 == 0 {
                assert!(sessions.find(&key, b"used", now, Use::Renews(TTL)).is_some(), "{number}");
            }
            let table = sessions.0.read();
            assert!(table.young.len() <= GENERATION_TOKENS_MAX && table.old.len() <= GENERATION_TOKENS_MAX);
        }
        assert_eq!(sessions.find(&key, b"silent", now, Use::Leaves), None);
        let table = sessions.0.read();
        let bytes: usize = table.young.keys().map(|token| token.len()).sum();
        assert_eq!(table.young_bytes, bytes);
    }

    #[test]
    fn long_tokens_take_the_room_of_many() {
        let now = Instant::now();
        let key = Bytes::from_static(b"key");
        let sessions = Sessions::default();
        for number in 0..3 * GENERATION_BYTES_MAX / 32_768 {
            let token = format!("{number:032768}");
            sessions.enter(&key, token.as_bytes(), session("long"), now + TTL);
            assert!(sessions.0.read().young_bytes <= GENERATION_BYTES_MAX);
        }
        let table = sessions.0.read();
        assert!(table.young.len() + table.old.len() <= 2 * GENERATION_BYTES_MAX / 32_768);
    }
}
