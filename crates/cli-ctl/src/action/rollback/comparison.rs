//! Reads a range of keys at two points in time, side by side.
//!
//! The keys are listed without their values, and only a few values are read at a time.

use std::mem;

use bytes::Bytes;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::{request_op::Request, response_op::Response};
use quorate_proto::mvccpb::KeyValue;

use crate::action::pages::Pages;
use crate::action::server_error;
use crate::client::Client;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::restored::Restored;

/// The most values that are read at once. With the default limit of a request, they take at most 24 MiB.
pub(super) const VALUES_MAX: usize = 16;

pub(super) const COMPACTED: &str = "only a backup still has these keys (--backup=URL)";

/// All keys at one point in time.
pub(super) enum State {
    /// The cluster's history. If the revision is 0, the first read fixes it.
    Cluster { revision: i64 },
    /// A store that was restored from a backup.
    Backup(Box<Restored>),
}

impl State {
    /// Reads the next key without its value. A page may take any time, but a cluster that does not serve is an error.
    async fn next_key(&mut self, pages: &mut Pages, client: &mut Client) -> Result<Option<KeyValue>, Failure> {
        let fetch = async |range| self.range(client, pb::RangeRequest { keys_only: true, ..range }).await;
        pages.next_with(fetch).await.map_err(explain)
    }

    /// Returns the first key of a range.
    pub(super) async fn first_key(
        &mut self,
        client: &mut Client,
        (key, range_end): (Bytes, Bytes),
    ) -> Result<Option<Bytes>, Failure> {
        let range = pb::RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
        Ok(self.range(client, range).await.map_err(explain)?.kvs.pop().map(|kv| kv.key))
    }

    async fn range(&mut self, client: &mut Client, range: pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
        match self {
            Self::Cluster { revision } => {
                let reply = client.call_without_deadline(pb::RangeRequest { revision: *revision, ..range }).await?;
                if *revision == 0 {
                    *revision = reply.header.unwrap_or_default().revision;
                }
                Ok(reply)
            }
            Self::Backup(restored) => {
                restored.range(&range).map_err(|error| CallError { code: Code::DataLoss, message: error.to_string() })
            }
        }
    }

    /// Reads keys with their values. The result has one entry for each key.
    pub(super) async fn values(
        &mut self,
        client: &mut Client,
        keys: &[Bytes],
    ) -> Result<Vec<Option<KeyValue>>, CallError> {
        let get = |key: &Bytes, revision| pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
        if let Self::Cluster { revision } = *self {
            let read = |key| pb::RequestOp { request: Some(Request::RequestRange(get(key, revision))) };
            let value = |reply: pb::ResponseOp| match reply.response {
                Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
                _ => None,
            };
            let request = pb::TxnRequest { success: keys.iter().map(read).collect(), ..Default::default() };
            match client.call_idempotent(request, None).await {
                Ok(reply) => return Ok(reply.responses.into_iter().map(value).collect()),
                // A server with lower limits still answers single reads.
                Err(error) if server_error::is_request_too_large(&error) => {}
                Err(error) => return Err(error),
            }
        }

        let mut values = Vec::new();
        for key in keys {
            values.push(self.range(client, get(key, 0)).await?.kvs.pop());
        }
        Ok(values)
    }
}

pub(super) fn explain(error: CallError) -> Failure {
    match error.is_compacted() {
        true => Failure::failed(format!("{error}: {COMPACTED}")),
        false => error.into(),
    }
}

/// A key with its earlier and its later value.
pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) then: Option<KeyValue>,
    pub(super) now: Option<KeyValue>,
}

/// The listing of one state, which is at the key `next`.
struct Side<'a> {
    state: &'a mut State,
    pages: Pages,
    next: Option<KeyValue>,
}

impl<'a> Side<'a> {
    async fn start(client: &mut Client, range: (Bytes, Bytes), state: &'a mut State) -> Result<Self, Failure> {
        let mut pages = Pages::of_range(range, 0);
        Ok(Self { next: state.next_key(&mut pages, client).await?, state, pages })
    }

    /// Moves past a key, and returns its revision if this state has the key.
    async fn pass(&mut self, client: &mut Client, key: &Bytes) -> Result<Option<i64>, Failure> {
        if self.next.as_ref().is_none_or(|kv| kv.key != key) {
            return Ok(None);
        }
        let next = self.state.next_key(&mut self.pages, client).await?;
        Ok(mem::replace(&mut self.next, next).map(|kv| kv.mod_revision))
    }
}

pub(super) struct Comparison<'a> {
    then: Side<'a>,
    now: Side<'a>,
}

impl<'a> Comparison<'a> {
    pub(super) async fn start(
        client: &mut Client,
        range: (Bytes, Bytes),
        earlier: &'a mut State,
        later: &'a mut State,
    ) -> Result<Self, Failure> {
        let then = Side::start(client, range.clone(), earlier).await?;
        Ok(Self { then, now: Side::start(client, range, later).await? })
    }

    /// Returns the first key of either state that has not been passed.
    pub(super) fn peek(&self) -> Option<Bytes> {
        self.then.next.iter().chain(&self.now.next).map(|kv| kv.key.clone()).min()
    }

    /// Reads the next few keys that are wanted. `is_wanted` gets each key, and whether its values may differ.
    pub(super) async fn next(
        &mut self,
        client: &mut Client,
        mut is_wanted: impl FnMut(&[u8], bool) -> bool,
    ) -> Result<Option<Vec<Pair>>, Failure> {
        // A backup may be that of another timeline, in which the same revision wrote another value.
        let is_same_timeline = matches!(self.then.state, State::Cluster { .. });
        let mut keys = Vec::new();
        while let Some(key) = self.peek().filter(|_| keys.len() < VALUES_MAX) {
            let is_same_revision = self.then.pass(client, &key).await? == self.now.pass(client, &key).await?;
            if is_wanted(&key, !(is_same_timeline && is_same_revision)) {
                // A slice would keep its whole response in memory.
                keys.push(Bytes::copy_from_slice(&key));
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }

        let then = self.then.state.values(client, &keys).await.map_err(explain)?;
        let now = self.now.state.values(client, &keys).await.map_err(explain)?;
        let values = then.into_iter().zip(now);
        Ok(Some(keys.into_iter().zip(values).map(|(key, (then, now))| Pair { key, then, now }).collect()))
    }
}
