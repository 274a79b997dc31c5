//! `?wait=true`: sends the response headers at once, and then one line for each event.
//!
//! A client gets no event that happened after it lost the permission to read it. etcd checks permissions only when the
//! watch begins.

use super::json;
use bytes::Bytes;
use futures::stream;
use quorate_api_core::{Authorized, Stopping};
use quorate_net::grpc::body::{BrokenOff, ReplyBody};
use quorate_net::load::{MemoryPermit, Priority, Resource};
use quorate_store::v2::{Code, Fault, Taken, WatchSpec, Watcher};
use std::sync::Arc;
use tokio::sync::Notify;

/// The memory of a watcher beside its path, and how often the path is kept.
const WATCHER_BYTES: usize = 1 << 10;
const PATH_COPIES: usize = 3;

/// Whom a watch was let through for, and what it is about.
pub(super) struct Right {
    pub(super) call: Authorized,
    /// Without the tree's first part.
    pub(super) key: Box<[u8]>,
    /// [`quorate_store::reader::V2Reader::rights_mark`] as of which it was judged last.
    pub(super) mark: (u64, u64),
}

struct Waiting {
    right: Right,
    recursive: bool,
    watcher: Watcher,
    woken: Arc<Notify>,
    stopping: Stopping,
    _held: MemoryPermit,
}

/// Begins to watch: the tree's index, and the body that ends with the watcher, or breaks off when the server
/// stops: clients then ask another member, and would take an end for an answer without an event.
pub(super) fn begin(spec: &WatchSpec, right: Right) -> Result<(u64, ReplyBody), Fault> {
    let call = &right.call;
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
    let waiting = Waiting { right, recursive: spec.recursive, watcher, woken, stopping, _held };
    let lines = stream::unfold(waiting, |mut waiting| async move {
        let line = waiting.next().await?;
        Some((line, waiting))
    });
    Ok((index, ReplyBody::Events(Box::pin(lines))))
}

impl Waiting {
    /// To be asked behind the taking of an event: what was written after a right went is not sent.
    fn may_go_on(&mut self) -> bool {
        let mark = self.right.call.reader().v2().rights_mark();
        if mark == self.right.mark {
            return true;
        }
        self.right.mark = mark;
        self.right.call.may_go_on_watching(&self.right.key, self.recursive)
    }

    async fn next(&mut self) -> Option<Result<Bytes, BrokenOff>> {
        loop {
            match self.watcher.take() {
                // Whoever asks again is told why.
                Taken::Event(_) if !self.may_go_on() => return None,
                Taken::Event(event) => {
                    return Some(Ok(json::event_in_turn(&event, true, self.right.call.connection()).await.into()));
                }
                Taken::End => return None,
                Taken::Nothing => {}
            }
            tokio::select! {
                () = self.woken.notified() => {}
                _ = self.stopping.wait_for(|stopping| *stopping) => return Some(Err(BrokenOff)),
            }
        }
    }
}
