//! Simple tokens, which hold the user and the time of the login, and are signed with the cluster's token key.
//!
//! The key is part of the replicated auth state. So every member accepts the tokens of every other member, even if it has
//! restarted or joined since the login, and a login needs no log entry. A token expires one TTL after it was issued, or after its
//! last use at the member that checks it. It becomes invalid earlier if its user is deleted or changes the password (the caller
//! compares [`Session::revision`] with the user's), if the user logs out with it, or if authentication is turned off,
//! which removes the key.

use crate::auth::clock::{ClockReading, ClusterTime};
use crate::auth::login::Login;
use crate::auth::token_cache::{OnHit, Session, TokenCache};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use rand::Rng;
use ring::hmac;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Bytes of a token key.
pub const KEY_BYTES: usize = 32;

/// The first byte of what is sealed.
const FORMAT: u8 = 2;

/// Format, revision, time of issue (ms since 1970), a random number, and the two parts of a [`ClusterTime`].
const HEAD_BYTES: usize = 1 + 5 * 8;

/// Issues and checks simple tokens.
#[derive(Debug)]
pub struct SimpleTokens {
    ttl: Duration,
    cache: TokenCache,
    /// The origin of the monotonic clock by which the sessions were admitted; 0: there was none yet.
    origin_ms: AtomicU64,
}

/// The signed part of a token. Its signature may not have been verified yet.
struct Body<'a> {
    revision: u64,
    issued_ms: u64,
    login_id: u64,
    cluster: ClusterTime,
    name: &'a str,
}

impl Body<'_> {
    fn session(&self) -> Session {
        let login = Some(Arc::new(Login::new(self.login_id, self.revision)));
        Session { login, ..Session::new(self.name, self.revision) }
    }

    /// Returns the token's age by the cluster's monotonic clock, or by the time of day if all members have restarted since. Clocks
    /// differ a little, so a time of issue in the future counts like one that is as far in the past.
    fn age(&self, now: ClockReading) -> Duration {
        Duration::from_millis(if self.cluster.origin_ms == now.cluster.origin_ms {
            now.cluster.age_ms.abs_diff(self.cluster.age_ms)
        } else {
            now.wall_ms.abs_diff(self.issued_ms)
        })
    }
}

impl SimpleTokens {
    /// Tokens that live for `ttl` after each use.
    pub(crate) fn new(ttl: Duration) -> Self {
        Self { ttl, cache: TokenCache::default(), origin_ms: AtomicU64::new(0) }
    }

    /// A new token for a user whose password was checked at an auth revision.
    pub(crate) fn issue(&self, key: &Bytes, session: &Session, now: ClockReading) -> String {
        let mut body = Vec::with_capacity(HEAD_BYTES + session.name.len());
        body.push(FORMAT);
        body.extend_from_slice(&session.revision.to_be_bytes());
        body.extend_from_slice(&now.wall_ms.to_be_bytes());
        body.extend_from_slice(&rand::rng().next_u64().to_be_bytes());
        body.extend_from_slice(&now.cluster.origin_ms.to_be_bytes());
        body.extend_from_slice(&now.cluster.age_ms.to_be_bytes());
        body.extend_from_slice(session.name.as_bytes());

        let seal = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &body);
        let mut token = URL_SAFE_NO_PAD.encode(&body);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(seal.as_ref(), &mut token);
        token
    }

    /// A member that starts without contact to the cluster checks tokens by its own wall clock. So the cache is cleared when the
    /// member gets the cluster's clock.
    fn follow_clock(&self, now: ClockReading) {
        let origin_ms = now.cluster.origin_ms;
        if self.origin_ms.load(Ordering::Relaxed) != origin_ms && self.origin_ms.swap(origin_ms, Ordering::Relaxed) != 0
        {
            self.cache.clear();
        }
    }

    /// Returns the session of a valid token, or `None` if the token is forged or has expired.
    pub(crate) fn check(&self, key: &Bytes, token: &[u8], now: ClockReading) -> Option<Session> {
        self.follow_clock(now);
        let known = self.cache.find(key, token, now.monotonic, OnHit::Renew(self.ttl));
        if known.is_some() {
            return known;
        }
        // Verify the signature without holding the cache's lock.
        let body = unseal(key, token)?;
        let said = read(&body)?;
        if said.age(now) >= self.ttl {
            return None;
        }
        let session = said.session();
        self.cache.insert(key, token, session.clone(), now.monotonic + self.ttl);
        Some(session)
    }
}

/// Returns the auth revision that a token claims, without verifying its signature.
pub(crate) fn claimed_revision(token: &[u8]) -> Option<u64> {
    let (body, _) = split(token)?;
    read(&body).map(|body| body.revision)
}

/// Returns the session of a token that the cluster has issued, even if the token has expired.
pub(crate) fn sealed_session(key: &Bytes, token: &[u8]) -> Option<Session> {
    read(&unseal(key, token)?).map(|body| body.session())
}

/// Returns the signed part of a token, unless the signature is wrong.
fn unseal(key: &Bytes, token: &[u8]) -> Option<Vec<u8>> {
    let (body, seal) = split(token)?;
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), &body, &seal).ok()?;
    Some(body)
}

fn split(token: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let dot = token.iter().position(|&byte| byte == b'.')?;
    let decode = |part: &[u8]| URL_SAFE_NO_PAD.decode(part).ok();
    Some((decode(&token[..dot])?, decode(&token[dot + 1..])?))
}

fn read(body: &[u8]) -> Option<Body<'_>> {
    let number = |at: usize| body.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
    if *body.first()? != FORMAT {
        return None;
    }

    let cluster = ClusterTime { origin_ms: number(25)?, age_ms: number(33)? };
    let name = std::str::from_utf8(body.get(HEAD_BYTES..)?).ok()?;
    Some(Body { revision: number(1)?, issued_ms: number(9)?, login_id: number(17)?, cluster, name })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    const TTL: Duration = Duration::from_secs(300);

    fn moments() -> impl Fn(u64) -> ClockReading {
        let begin = Instant::now();
        move |seconds| ClockReading {
            monotonic: begin + Duration::from_secs(seconds),
            wall_ms: 1_000_000 + seconds * 1_000,
            cluster: ClusterTime { origin_ms: 7, age_ms: seconds * 1_000 },
        }
    }

    fn session() -> Session {
        Session::new("user", 9)
    }

    #[test]
    fn every_member_with_the_key_accepts_a_token() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let token = SimpleTokens::new(TTL).issue(&key, &session(), at(0));
        let other = SimpleTokens::new(TTL);
        let checked = other.check(&key, token.as_bytes(), at(299)).unwrap();
        assert_eq!(Session { login: None, ..checked }, session());
        assert_eq!(claimed_revision(token.as_bytes()), Some(9));
        let wrong_key = Bytes::from_static(&[8; KEY_BYTES]);
        assert_eq!(other.check(&wrong_key, token.as_bytes(), at(1)), None);
    }

    #[test]
    fn a_token_lives_on_by_being_used() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let tokens = SimpleTokens::new(TTL);
        let token = tokens.issue(&key, &session(), at(0));
        for seconds in [200, 400, 600] {
            assert!(tokens.check(&key, token.as_bytes(), at(seconds)).is_some(), "{seconds}");
        }
        assert_eq!(tokens.check(&key, token.as_bytes(), at(900)), None);
        assert_eq!(SimpleTokens::new(TTL).check(&key, token.as_bytes(), at(300)), None);
    }

    /// Each of ten thousand clients uses its token once in two thirds of the time to live. A full table drops the token that
    /// was used least recently, and never refuses a new one: a client whose use is not noted would be logged out.
    #[test]
    fn ten_thousand_clients_stay_logged_in() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let tokens = SimpleTokens::new(TTL);
        let issued: Vec<String> = (0..10_000).map(|_| tokens.issue(&key, &session(), at(0))).collect();
        for round in 1..=5 {
            let thrown_out =
                issued.iter().filter(|token| tokens.check(&key, token.as_bytes(), at(200 * round)).is_none()).count();
            assert_eq!(thrown_out, 0, "round {round}");
        }
    }

    #[test]
    fn a_changed_token_is_none() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let tokens = SimpleTokens::new(TTL);
        let token = tokens.issue(&key, &session(), at(0)).into_bytes();
        assert_ne!(token, tokens.issue(&key, &session(), at(0)).into_bytes(), "two log-ins, two tokens");
        for position in 0..token.len() {
            let mut changed = token.clone();
            changed[position] = if changed[position] == b'A' { b'B' } else { b'A' };
            assert_eq!(tokens.check(&key, &changed, at(0)), None, "{position}");
        }
        for text in ["", ".", "nonsense", "nonsense.5", "AQ.AQ"] {
            assert_eq!(tokens.check(&key, text.as_bytes(), at(0)), None, "{text}");
            assert_eq!(claimed_revision(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn the_time_of_day_counts_only_for_a_token_of_another_monotonic_clock() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let is_good = |issued: ClockReading, now: ClockReading| {
            let token = SimpleTokens::new(TTL).issue(&key, &session(), issued);
            SimpleTokens::new(TTL).check(&key, token.as_bytes(), now).is_some()
        };
        assert!(is_good(at(0), ClockReading { wall_ms: 0, ..at(299) }));
        assert!(!is_good(at(0), ClockReading { wall_ms: at(0).wall_ms, ..at(300) }));

        let restarted = ClusterTime { origin_ms: 8, age_ms: 0 };
        assert!(is_good(at(0), ClockReading { cluster: restarted, ..at(299) }));
        assert!(!is_good(at(0), ClockReading { cluster: restarted, ..at(300) }));
    }

    #[test]
    fn a_token_that_a_wrong_clock_admitted_ends_when_the_member_rejoins() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let token = SimpleTokens::new(TTL).issue(&key, &session(), at(0));
        let restarted = SimpleTokens::new(TTL);
        let alone =
            ClockReading { wall_ms: at(0).wall_ms, cluster: ClusterTime { origin_ms: 8, age_ms: 0 }, ..at(900) };
        assert!(restarted.check(&key, token.as_bytes(), alone).is_some());
        assert_eq!(restarted.check(&key, token.as_bytes(), at(901)), None);
    }

    #[test]
    fn clocks_may_differ() {
        let at = moments();
        let key = Bytes::from_static(&[7; KEY_BYTES]);
        let ahead = SimpleTokens::new(TTL).issue(&key, &session(), at(100));
        assert!(SimpleTokens::new(TTL).check(&key, ahead.as_bytes(), at(0)).is_some());
        let far_ahead = SimpleTokens::new(TTL).issue(&key, &session(), at(3_600));
        assert_eq!(SimpleTokens::new(TTL).check(&key, far_ahead.as_bytes(), at(0)), None);
    }
}
