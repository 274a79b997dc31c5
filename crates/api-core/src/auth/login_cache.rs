//! A cache of recently verified logins, so that repeated logins of a client cost one bcrypt computation.
//!
//! The cache holds no password, only a keyed digest of the password and its bcrypt hash. The key is random for each
//! process, so an entry is useless for another hash, user or process.

use crate::auth::single_flight::CheckKey;
use ring::hmac;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Maximum number of users in the cache.
const LOGINS_MAX: usize = 1_024;

/// The time after which a cached login expires.
const LOGIN_AGE_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
struct Login {
    hash: Box<[u8]>,
    digest: hmac::Tag,
    since: Instant,
}

/// The newest verified login of each user.
#[derive(Debug)]
pub(crate) struct LoginCache {
    key: hmac::Key,
    entries: HashMap<Box<str>, Login>,
}

impl LoginCache {
    /// Creates an empty cache. `key` must be random.
    pub(crate) fn new(key: [u8; 32]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &key), entries: HashMap::new() }
    }

    /// Returns whether this password was recently verified for this user against this hash. Evicts the user's entry if it has
    /// expired or belongs to another hash.
    pub(crate) fn contains(&mut self, name: &str, hash: &[u8], password: &[u8], now: Instant) -> bool {
        let Some(login) = self.entries.get(name) else {
            return false;
        };
        if *login.hash != *hash || now.saturating_duration_since(login.since) >= LOGIN_AGE_MAX {
            self.entries.remove(name);
            return false;
        }
        // `verify` compares in constant time.
        hmac::verify(&self.key, &self.check_key(name, Some(hash), password), login.digest.as_ref()).is_ok()
    }

    /// Returns the keyed digest that identifies a check of this password against this hash.
    pub(crate) fn check_key(&self, name: &str, hash: Option<&[u8]>, password: &[u8]) -> CheckKey {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [name.as_bytes(), hash.unwrap_or_default(), password] {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let digest = context.sign();
        digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Caches a verified login, unless the cache is full.
    pub(crate) fn insert(&mut self, name: &str, hash: &[u8], password: &[u8], now: Instant) {
        if self.entries.len() >= LOGINS_MAX && !self.entries.contains_key(name) {
            self.entries.retain(|_, login| now.saturating_duration_since(login.since) < LOGIN_AGE_MAX);
            if self.entries.len() >= LOGINS_MAX {
                return;
            }
        }
        let digest = hmac::sign(&self.key, &self.check_key(name, Some(hash), password));
        let login = Login { hash: hash.into(), digest, since: now };
        self.entries.insert(name.into(), login);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_verified_password_is_cached() {
        let now = Instant::now();
        let mut logins = LoginCache::new([3; 32]);
        logins.insert("user", b"hash", b"password", now);
        assert!(logins.contains("user", b"hash", b"password", now));
        assert!(!logins.contains("user", b"hash", b"Password", now));
        assert!(!logins.contains("other", b"hash", b"password", now));
        assert!(logins.contains("user", b"hash", b"password", now), "a wrong password ends nothing");
    }

    #[test]
    fn a_changed_hash_evicts_the_entry() {
        let now = Instant::now();
        let mut logins = LoginCache::new([3; 32]);
        logins.insert("user", b"hash", b"password", now);
        assert!(!logins.contains("user", b"other", b"password", now));
        assert!(logins.entries.is_empty());
    }

    #[test]
    fn entries_expire_and_the_cache_is_bounded() {
        let now = Instant::now();
        let mut logins = LoginCache::new([3; 32]);
        logins.insert("user", b"hash", b"password", now);
        assert!(!logins.contains("user", b"hash", b"password", now + LOGIN_AGE_MAX));
        for number in 0..LOGINS_MAX + 5 {
            logins.insert(&number.to_string(), b"hash", b"password", now);
        }
        assert_eq!(logins.entries.len(), LOGINS_MAX);
        logins.insert("late", b"hash", b"password", now + LOGIN_AGE_MAX);
        assert_eq!(logins.entries.len(), 1);
    }

    #[test]
    fn the_table_shows_no_password() {
        let mut logins = LoginCache::new([3; 32]);
        logins.insert("user", b"hash", b"open sesame", Instant::now());
        assert!(!format!("{logins:?}").contains("sesame"));
    }
}
