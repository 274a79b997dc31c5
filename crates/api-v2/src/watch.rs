//! `?wait=true`: sends the response headers at once, and then one line for each event.
//!
//! A client gets no event that happened after it lost the permission to read it. etcd checks permissions only when the
//! watch begins.

use super::json;
use bytes::Bytes;
use futures::stream;
use quorate_api_core::{Authorized, Stopping};
use quorate_net::grpc::body::{BodyAborted, ReplyBody};
use quorate_net::memory::{MemoryPermit, Priority, Resource};
use quorate_store::v2::{Code, Fault, WatchPoll, WatchSpec, Watcher};
use std::sync::Arc;
use tokio::sync::Notify;

/// The estimated memory of a watcher without its path, and the number of copies of the path that it holds.
const WATCHER_BYTES: usize = 1 << 10;
const PATH_COPIES: usize = 3;

/// The user and the key of a watch, which are kept to authorize it again.
pub(super) struct WatchAuth {
    pub(super) call: Authorized,
    /// The key as the client named it, without the tree's internal prefix.
    pub(super) key: Box<[u8]>,
    /// The value of [`quorate_store::reader::V2Reader::permissions_generation`] at the last permission check.
    pub(super) permissions_generation: (u64, u64),
}

struct WatchState {
    auth: WatchAuth,
    recursive: bool,
    watcher: Watcher,
    woken: Arc<Notify>,
    stopping: Stopping,
    _held: MemoryPermit,
}

/// Starts a watch, and returns the tree's index and the response body. The body ends when the watcher ends. If the server stops,
/// the body is aborted instead, so that the client retries at another member. A client would mistake a normal end for a response
/// without an event.
pub(super) fn begin(spec: &WatchSpec, auth: WatchAuth) -> Result<(u64, ReplyBody), Fault> {
    let call = &auth.call;
    let bytes = WATCHER_BYTES + PATH_COPIES * spec.path.len();
    let Some(_held) = call.connection().take(Resource::Watchers, bytes, || Priority::Ordinary) else {
        let (cause, index) = (b"too many watchers".to_vec(), call.reader().v2().index());
        return Err(Fault { code: Code::TooManyWatchers, cause, index });
    };

    let stopping = call.request().stopping();
    let woken = Arc::new(Notify::new());
    let wake = woken.clone();
    let watcher = call.reader().v2().watch(spec, Box::new(move || wake.notify_one()))?;
    let index = watcher.index;
    let state = WatchState { auth, recursive: spec.recursive, watcher, woken, stopping, _held };
    let lines = stream::unfold(state, |mut state| async move {
        let line = state.next().await?;
        Some((line, state))
    });
    Ok((index, ReplyBody::Events(Box::pin(lines))))
}

impl WatchState {
    /// Call this after taking an event and before sending it. Then no event is sent that was written after the user lost the
    /// permission.
    fn is_still_authorized(&mut self) -> bool {
        let permissions_generation = self.auth.call.reader().v2().permissions_generation();
        if permissions_generation == self.auth.permissions_generation {
            return true;
        }
        self.auth.permissions_generation = permissions_generation;
        self.auth.call.may_keep_watching(&self.auth.key, self.recursive)
    }

    async fn next(&mut self) -> Option<Result<Bytes, BodyAborted>> {
        loop {
            match self.watcher.take() {
                // End the watch. The client gets the permission error when it retries.
                WatchPoll::Event(_) if !self.is_still_authorized() => return None,
                WatchPoll::Event(event) => {
                    return Some(Ok(json::event_when_scheduled(&event, true, self.auth.call.connection())
                        .await
                        .into()));
                }
                WatchPoll::End => return None,
                WatchPoll::Nothing => {}
            }
            tokio::select! {
                () = self.woken.notified() => {}
                _ = self.stopping.wait_for(|stopping| *stopping) => return Some(Err(BodyAborted)),
                _ = self.auth.call.member().displaced() => return Some(Err(BodyAborted)),
            }
        }
    }
}
