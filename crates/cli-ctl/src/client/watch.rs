//! A watch that resumes after a broken connection.
//!
//! Invariant: every event is delivered exactly once, also across a change of endpoint, unless the caller asks for
//! [`Watch::repeating_last`].

use std::time::Duration;

use futures::SinkExt;
use futures::channel::mpsc;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use quorate_proto::method::Method;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep};

use super::Client;
use super::retry::RetryState;
use quorate_cli_common::failure::CallError;
use quorate_cli_common::watch_reply::WatchReply;
use quorate_net::client::http2::stream_body;
use quorate_net::client::replies::Replies;
use quorate_net::client::watch_cursor::WatchCursor;

/// How many requests of one watch may wait to be sent.
const REQUESTS_WAITING_MAX: usize = 4;
/// A watch that tracks progress requests a progress notification after so long without a reply.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The id in the answer to a request for progress.
const ALL_WATCHES: i64 = -1;
/// The reason for a watch that begins below the compaction.
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// The reason for a watch that the server ended without saying why.
const UNEXPLAINED: &str = "etcdserver: mvcc: required revision is a future revision";

type Stream = (mpsc::Sender<pb::WatchRequest>, Replies);

/// A watch of one range.
pub(crate) struct Watch {
    client: Client,
    /// The request that creates the watch. Its start revision is replaced by that of the cursor.
    create: pb::WatchCreateRequest,
    cursor: WatchCursor,
    stream: Option<Stream>,
    /// Each message asks for a progress notification.
    progress_requests: Option<broadcast::Receiver<()>>,
    /// How many of them wait for an answer.
    unanswered: u32,
    tracks_progress: bool,
    repeats_last: bool,
    reports_resumption: bool,
    is_resuming: bool,
    /// The error that the next stream must recover from. It is kept here, since [`Self::next`] may be dropped
    /// meanwhile.
    error: Option<CallError>,
    retries: RetryState,
}

impl Watch {
    /// Prepares a watch. The stream is opened when the first reply is awaited.
    pub(crate) fn new(client: Client, create: pb::WatchCreateRequest) -> Self {
        Self {
            client,
            cursor: WatchCursor::at(create.start_revision),
            create,
            stream: None,
            progress_requests: None,
            unanswered: 0,
            tracks_progress: false,
            repeats_last: false,
            reports_resumption: false,
            is_resuming: false,
            error: None,
            retries: RetryState::default(),
        }
    }

    /// Makes the watch request a progress notification for each message on `progress_requests`. A request waits while there is
    /// no stream.
    pub(crate) fn with_progress_requests(self, progress_requests: broadcast::Receiver<()>) -> Self {
        Self { progress_requests: Some(progress_requests), ..self }
    }

    /// The same watch, which follows the store's revision while its keys do not change. Otherwise it would resume at
    /// its last event, which a compaction may have passed. Under etcd's name it does not, since etcdctl's does not.
    pub(crate) fn tracking_progress(self) -> Self {
        Self { tracks_progress: self.client.settings().is_quorate_ctl, ..self }
    }

    /// The same watch, which delivers its last revision again after each broken connection, so that its reader can
    /// compare them.
    pub(crate) fn repeating_last(self) -> Self {
        Self { repeats_last: true, ..self }
    }

    /// The same watch, which delivers a reply without events each time that it has resumed on a new stream.
    pub(crate) fn reporting_resumption(self) -> Self {
        Self { reports_resumption: true, ..self }
    }

    /// Returns a client of the member that serves the watch.
    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Treats the stream as broken, because no member has answered at its endpoint `since` then. A watch without a connection
    /// has noticed that by itself.
    pub(crate) fn interrupt(&mut self, since: Instant) {
        if self.client.channel.is_some() && self.error.is_none() {
            let message = format!("no member answers at {}", self.client.route.targets[self.client.preferred].name);
            self.error = Some(CallError { code: Code::Unavailable, message });
            self.retries.since.get_or_insert(since);
        }
    }

    /// Waits for the next reply. The one in which [`WatchReply::ended`] is set is the last.
    ///
    /// This may be dropped at any time: no reply is lost by it.
    pub(crate) async fn next(&mut self) -> WatchReply {
        loop {
            if let Some(error) = self.error.clone() {
                // Even the first stream may then reach a cluster with other data than its reader has seen.
                (self.stream, self.is_resuming) = (None, true);
                if let Err(error) = self.client.prepare_retry(error, &mut self.retries, None).await {
                    return WatchReply { ended: Some(error.to_string()), ..WatchReply::default() };
                }
                self.error = None;
            }

            match self.receive().await {
                Ok(reply) => {
                    if let Some(reply) = self.read(reply) {
                        return reply;
                    }
                }
                Err(error) => self.error = Some(error),
            }
        }
    }

    /// Waits for a reply of the stream, which it opens if there is none. A cancellation that a retry can fix is
    /// returned as an error.
    async fn receive(&mut self) -> Result<pb::WatchResponse, CallError> {
        if self.stream.is_none() {
            self.stream = Some(self.open().await?);
        }

        let (requests, replies) = self.stream.as_mut().expect("opened above");
        let reply = loop {
            tokio::select! {
                reply = replies.next::<pb::WatchResponse>() => break reply,
                () = next_progress_request(&mut self.progress_requests) => self.unanswered = self.unanswered.saturating_add(1),
                () = sleep(PROGRESS_INTERVAL), if self.tracks_progress => {}
            }
            let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            // A stream that has ended is noticed, and made again, by the next reading.
            let _ = requests.send(pb::WatchRequest { request_union }).await;
        };

        let ended = || CallError { code: Code::Unavailable, message: "the stream of events ended".to_owned() };
        let reply = reply.map_err(|error| self.client.classify(error, None))?.ok_or_else(ended)?;
        match reply.canceled.then(|| CallError::from_cancel_reason(&reply.cancel_reason)) {
            Some(error) if self.client.retry_action(&error, None).is_some() => Err(error),
            _ => Ok(reply),
        }
    }

    async fn open(&mut self) -> Result<Stream, CallError> {
        let (mut requests, outgoing) = mpsc::channel(REQUESTS_WAITING_MAX);
        let create = pb::WatchCreateRequest { start_revision: self.cursor.start_revision(), ..self.create.clone() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let request = pb::WatchRequest { request_union };
        self.client.measure(&request)?;
        requests.send(request).await.expect("the receiver is held here");
        Ok((requests, self.client.open_stream(Method::Watch, stream_body(outgoing)).await?))
    }

    fn read(&mut self, reply: pb::WatchResponse) -> Option<WatchReply> {
        match reply.events.last().and_then(|event| event.kv.as_ref()) {
            Some(last) if self.repeats_last => self.cursor = WatchCursor::at(last.mod_revision),
            None if self.repeats_last && !reply.created => {}
            _ => self.cursor.record(&reply),
        }

        if reply.canceled {
            let ended = match (reply.compact_revision, reply.cancel_reason.as_str()) {
                (0, "") => UNEXPLAINED.to_owned(),
                (0, reason) => reason.to_owned(),
                _ => COMPACTED.to_owned(),
            };
            // A watch that was never created has no revision to report.
            let header = reply.header.filter(|_| reply.compact_revision != 0 || !reply.created);
            let compact_revision = reply.compact_revision;
            return Some(WatchReply { header, events: Vec::new(), compact_revision, ended: Some(ended) });
        }
        if reply.created {
            self.retries.end();
            let is_reported = std::mem::take(&mut self.is_resuming) && self.reports_resumption;
            return is_reported.then(|| WatchReply { header: reply.header, ..WatchReply::default() });
        }
        if reply.watch_id == ALL_WATCHES && self.tracks_progress {
            // The reader gets only as many answers as it has asked for.
            self.unanswered = self.unanswered.checked_sub(1)?;
        }
        Some(WatchReply { header: reply.header, events: reply.events, compact_revision: 0, ended: None })
    }
}

/// Waits for the next request for progress. Without a receiver, it never returns.
async fn next_progress_request(progress_requests: &mut Option<broadcast::Receiver<()>>) {
    match progress_requests {
        // A request that was missed needs no answer of its own, since the next one covers it.
        Some(progress_requests) => drop(progress_requests.recv().await),
        None => std::future::pending().await,
    }
}
