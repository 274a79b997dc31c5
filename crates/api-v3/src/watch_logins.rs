//! The users of a watch stream whose watchers [bring their own tokens](quorate_net::grpc::watch_login).

use crate::errors::decode_streamed;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use quorate_api_core::{ApiState, Origin, Request};
use quorate_net::client::call::TOKEN_KEY;
use quorate_net::grpc::status::Status;
use quorate_net::grpc::watch_login::{LOGINS_KEY, WatchLogin};
use quorate_proto::method::Method;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The estimated memory of a login without its token.
const LOGIN_BYTES: usize = 1 << 10;

/// The user of some watchers.
pub(super) struct Login {
    fields: WatchLogin,
    /// Stands for the stream that this user would have opened.
    pub(super) request: Arc<Request>,
}

impl Login {
    pub(super) fn bytes(&self) -> usize {
        LOGIN_BYTES + 2 * self.fields.token.len()
    }
}

/// The logins that have watchers on one stream.
pub(super) struct Logins {
    api: Arc<ApiState>,
    by_id: BTreeMap<u64, Arc<Login>>,
}

impl Logins {
    pub(super) fn if_requested(api: &Arc<ApiState>, metadata: &HeaderMap) -> Option<Self> {
        metadata.contains_key(LOGINS_KEY).then(|| Self { api: api.clone(), by_id: BTreeMap::new() })
    }

    /// Returns the login of an encoded create request. Neither the stream's token nor its certificate counts for it.
    pub(super) fn read(&self, origin: &Origin, message: &Bytes) -> Result<Arc<Login>, Status> {
        let fields: WatchLogin = decode_streamed(Method::Watch, message.clone())?;
        if let Some(known) = self.by_id.get(&fields.id).filter(|known| known.fields == fields) {
            return Ok(known.clone());
        }

        let mut metadata = HeaderMap::new();
        if let Ok(token) = HeaderValue::from_bytes(&fields.token) {
            metadata.insert(TOKEN_KEY, token);
        }
        let request = Request::new(&self.api, Origin { common_name: None, ..origin.clone() }, &metadata, false);
        // A slice would keep the whole message in memory.
        let fields = WatchLogin { token: Bytes::copy_from_slice(&fields.token), ..fields };
        Ok(Arc::new(Login { fields, request }))
    }

    /// Keeps the login of a new watcher.
    pub(super) fn keep(&mut self, login: &Arc<Login>) {
        self.by_id.insert(login.fields.id, login.clone());
    }

    /// Forgets the login of a watcher that has ended, unless another watcher has it.
    pub(super) fn release(&mut self, login: Arc<Login>) {
        let id = login.fields.id;
        drop(login);
        if self.by_id.get(&id).is_some_and(|kept| Arc::strong_count(kept) == 1) {
            self.by_id.remove(&id);
        }
    }
}
