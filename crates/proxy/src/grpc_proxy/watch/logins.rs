//! Puts the watches of different logins on *common* streams when streams are scarce, because nginx spends one of its few connections
//! on each stream.
//!
//! A common stream has no credentials. The member [authorizes each watch](quorate_net::grpc::watch_login) by that watch's token, and
//! nothing is taken from a server that does not say so.

use super::multiplex::{KEY_BYTES_MAX, Multiplexer, STREAM_BYTES_MAX, Stream};
use crate::grpc_proxy::Proxy;
use crate::grpc_proxy::identity::{ByIdentity, split_token};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate_net::grpc::watch_login::{LOGINS_KEY, WatchLogin};
use quorate_proto::Message;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The streams that may have a token. Further logins join a common stream.
pub(super) static LOGIN_STREAMS: Semaphore = Semaphore::const_new(64 + RESERVED_STREAMS);
/// This many of them are kept for the watches that must wait at the member, as for a rate limit.
const RESERVED_STREAMS: usize = 32;
/// A common stream takes new logins up to this load. The rest is for their later watches, which no other stream accepts once their
/// tokens have expired.
const JOINING_BYTES_MAX: usize = STREAM_BYTES_MAX / 4;
/// After a server has declined a common stream, no login joins one for this long.
const DECLINED_PAUSE: Duration = Duration::from_secs(60);

/// The common streams of the proxy.
#[derive(Default)]
pub(super) struct CommonStreams {
    multiplexers: ByIdentity<Multiplexer>,
    declined_at: Mutex<Option<Instant>>,
}

impl CommonStreams {
    pub(super) fn note_declined(&self) {
        *self.declined_at.lock() = Some(Instant::now());
    }
}

/// A login that can use common streams.
pub(super) struct Login {
    /// The encoded fields that follow each of its create requests there.
    pub(super) fields: Vec<u8>,
    common: Arc<Multiplexer>,
    joined: Mutex<Weak<Stream>>,
}

impl Login {
    /// Returns `None` for a caller without a token, or with one that is too long for a shared stream.
    pub(super) fn of(proxy: &Proxy, identity: &HeaderMap) -> Option<Self> {
        let (token, mut metadata) = split_token(identity).filter(|(token, _)| token.len() <= KEY_BYTES_MAX)?;
        metadata.insert(LOGINS_KEY, HeaderValue::from_static("true"));
        let watches = &proxy.shared_watches;
        let common = watches.common_streams.multiplexers.get(&metadata, || Multiplexer::new(proxy, &metadata));
        let fields = WatchLogin { token: Bytes::copy_from_slice(token.as_bytes()), id: watches.new_serial() };
        Some(Self { fields: fields.encode_to_vec(), common, joined: Mutex::default() })
    }

    /// Returns the common stream that this login has joined, if it has room for `load`.
    pub(super) fn joined(&self, load: usize) -> Option<Arc<Stream>> {
        self.joined.lock().upgrade().filter(|stream| stream.has_room(load, STREAM_BYTES_MAX))
    }

    /// Joins a common stream, unless this login can have one of its own.
    pub(super) fn join_if_scarce(&self, proxy: &Arc<Proxy>, load: usize) -> Option<Arc<Stream>> {
        let declined_at = *proxy.shared_watches.common_streams.declined_at.lock();
        if LOGIN_STREAMS.available_permits() > RESERVED_STREAMS
            || declined_at.is_some_and(|at| at.elapsed() < DECLINED_PAUSE)
        {
            return None;
        }

        let stream = self.common.find(load, JOINING_BYTES_MAX).unwrap_or_else(|| self.common.open(proxy));
        *self.joined.lock() = Arc::downgrade(&stream);
        Some(stream)
    }
}
