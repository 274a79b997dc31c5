//! JSON Web Tokens with etcd's claims: `username`, `revision`, `exp`.
//!
//! A member needs the private key to issue tokens; without it, the member only verifies them. This module handles the
//! compact form and the claims, and [`super::jwt_key`] the keys. No claim is trusted before the signature has been verified
//! with the configured method.

use crate::auth::clock::ClockReading;
use crate::auth::jwt_key::{IssueError, JwtKey};
use crate::auth::token_cache::{OnHit, Session, TokenCache};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde_json::{Value, json};
use std::time::Duration;

/// How long a token without an expiry is cached before its signature is checked again.
const CACHE_TTL_MAX: Duration = Duration::from_secs(300);

/// Issues and checks JSON Web Tokens.
#[derive(Debug)]
pub struct JwtTokens {
    key: JwtKey,
    ttl: Duration,
    cache: TokenCache,
}

impl JwtTokens {
    /// Tokens under a key that live for `ttl`.
    pub(crate) fn new(key: JwtKey, ttl: Duration) -> Self {
        Self { key, ttl, cache: TokenCache::default() }
    }

    /// A new token.
    pub(crate) fn issue(&self, session: &Session, now: ClockReading) -> Result<String, IssueError> {
        let header = json!({ "alg": self.key.method().name(), "typ": "JWT" });
        let expires_ms = now.wall_ms.saturating_add(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX));
        let claims = json!({ "exp": expires_ms / 1_000, "revision": session.revision, "username": &*session.name });
        let mut token = URL_SAFE_NO_PAD.encode(header.to_string());
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(claims.to_string(), &mut token);
        let signature = self.key.sign(token.as_bytes())?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }

    /// Returns the session of a valid token, or `None` if the token is forged, malformed, expired or not yet valid.
    pub(crate) fn check(&self, token: &[u8], now: ClockReading) -> Option<Session> {
        let key = Bytes::new();
        let known = self.cache.find(&key, token, now.monotonic, OnHit::KeepExpiry);
        if known.is_some() {
            return known;
        }
        // Verify the signature without holding the cache's lock, so that other tokens can be looked up meanwhile.
        let (session, left) = self.read(token, now)?;
        self.cache.insert(&key, token, session.clone(), now.monotonic + left);
        Some(session)
    }

    /// Verifies a token. Returns its session, and the minimum time for which it stays valid.
    fn read(&self, token: &[u8], now: ClockReading) -> Option<(Session, Duration)> {
        let last = token.iter().rposition(|&byte| byte == b'.')?;
        let (message, signature) = (&token[..last], URL_SAFE_NO_PAD.decode(&token[last + 1..]).ok()?);
        let first = message.iter().position(|&byte| byte == b'.')?;
        let part = |bytes: &[u8]| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(bytes).ok()?).ok();
        let header = part(&message[..first])?;
        if header.get("alg").and_then(Value::as_str) != Some(self.key.method().name()) || header.get("crit").is_some() {
            return None;
        }
        if !self.key.verify(message, &signature) {
            return None;
        }
        let claims = part(&message[first + 1..])?;
        let name = claims.get("username").and_then(Value::as_str)?;
        let revision = claims.get("revision").and_then(Value::as_f64)?;
        let seconds = now.wall_ms as f64 / 1_000.0;
        if time_claim(&claims, "nbf")?.is_some_and(|begin| seconds < begin) {
            return None;
        }
        let left = match time_claim(&claims, "exp")? {
            None => CACHE_TTL_MAX,
            Some(end) if seconds < end => {
                Duration::try_from_secs_f64(end - seconds).unwrap_or(CACHE_TTL_MAX).min(CACHE_TTL_MAX)
            }
            Some(_) => return None,
        };
        Some((Session::new(name, revision as u64), left))
    }
}

/// Reads a claim that holds seconds since 1970. Returns `Some(None)` if it is missing, and `None` if it is not a number.
fn time_claim(claims: &Value, name: &str) -> Option<Option<f64>> {
    match claims.get(name) {
        None | Some(Value::Null) => Some(None),
        Some(value) => value.as_f64().map(Some),
    }
}

#[cfg(test)]
mod tests;
