//! Says who a caller is, and so which callers may share a stream to a member.

use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The headers that identify the caller, or require a leader.
const IDENTITY: [&str; 3] = ["authorization", "hasleader", "token"];

/// Returns the headers that are listed in [`IDENTITY`].
pub(super) fn identity(headers: &HeaderMap) -> HeaderMap {
    // The values are copied, so that they do not keep the connection's buffer alive.
    let named = |name: &str| {
        Some((
            HeaderName::from_bytes(name.as_bytes()).ok()?,
            HeaderValue::from_bytes(headers.get(name)?.as_bytes()).ok()?,
        ))
    };
    IDENTITY.iter().filter_map(|name| named(name)).collect()
}

/// Returns whether a caller presents a token.
pub(super) fn has_credentials(metadata: &HeaderMap) -> bool {
    metadata.contains_key("token") || metadata.contains_key("authorization")
}

/// Returns the token that a member would use, and the identity without any token.
pub(super) fn split_token(identity: &HeaderMap) -> Option<(HeaderValue, HeaderMap)> {
    let mut rest = identity.clone();
    let (token, authorization) = (rest.remove("token"), rest.remove("authorization"));
    Some((token.or(authorization)?, rest))
}

/// The values that callers with equal [`identity`] share. A value lives as long as a caller holds it.
pub(super) struct ByIdentity<T>(Mutex<HashMap<[Option<HeaderValue>; IDENTITY.len()], Weak<T>>>);

impl<T> Default for ByIdentity<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> ByIdentity<T> {
    /// Returns the value that other callers with this identity hold, or else a new one.
    pub(super) fn get(&self, identity: &HeaderMap, new: impl FnOnce() -> T) -> Arc<T> {
        let mut values = self.0.lock();
        if values.len() == values.capacity() {
            // Room for as many again amortizes the sweep.
            values.retain(|_, value| value.strong_count() > 0);
            let living = values.len();
            values.reserve(living);
        }

        let entry = values.entry(IDENTITY.map(|name| identity.get(name).cloned())).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let value = Arc::new(new());
            *entry = Arc::downgrade(&value);
            value
        })
    }
}
