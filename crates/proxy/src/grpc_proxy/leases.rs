//! Forwards lease renewals. Those of all callers without credentials share a stream to a member.
//!
//! If a member fails or stays silent, the renewal is sent to another member. A duplicate renewal is harmless, and a lease
//! must not expire because one member failed.

use super::identity::has_credentials;
use super::{Proxy, Stopping, is_retryable};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::HeaderMap;
use hyper::body::Incoming;
use quorate_net::client::balancer::StreamingCall;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::{MessageReader, decode, framed, framed_bytes};
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;
use quorate_proto::method::Method;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

/// The maximum number of a client's renewals that are unanswered or unread, as at a member. Further ones are not read.
const CLIENT_RENEWALS_MAX: usize = 256;
/// The maximum number of unanswered renewals on a stream to a member.
const UNANSWERED_MAX: usize = 4_096;
/// nginx spends one of its few connections on each open stream. So only this many callers with a token
/// keep their stream between renewals. The others open a new one each time, with their own token.
static IDLE_STREAMS: Semaphore = Semaphore::const_new(64);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A member may stay silent for this long before the next one is asked. The time is twice the last wait, so that a
/// slow cluster can answer at all.
const SILENCE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const SILENCE_TIMEOUT_MAX: Duration = Duration::from_secs(16);

/// A framed request, and the place for its framed response. The response waits there, so a client that does not read delays no other.
pub(super) struct Renewal {
    request: Bytes,
    response: oneshot::Sender<Result<Bytes, Status>>,
}

/// The queue of a task that sends renewals to the cluster. The task ends when this is dropped.
pub(super) type Renewer = mpsc::Sender<Renewal>;

/// Serves a stream of renewals until the client leaves or the proxy stops.
pub(super) fn keep_alive(
    proxy: &Arc<Proxy>,
    metadata: &HeaderMap,
    mut reader: MessageReader<Incoming>,
    mut stopping: Stopping,
) -> ChunkStream {
    let start = || {
        let (renewer, queue) = mpsc::channel(CLIENT_RENEWALS_MAX);
        let (proxy, metadata, unanswered) = (proxy.clone(), metadata.clone(), VecDeque::new());
        tokio::spawn(Renewals { proxy, metadata, queue, unanswered, silence_timeout: SILENCE_TIMEOUT_MIN }.run());
        renewer
    };
    // A token may have expired since another caller opened a stream with it.
    let renewer = if has_credentials(metadata) { Arc::new(start()) } else { proxy.renewers.get(metadata, start) };

    let requests = stream::poll_fn(move |cx| reader.poll_message(cx));
    let mut responses = requests.map(move |message| renew(renewer.clone(), message)).buffered(CLIENT_RENEWALS_MAX);

    // A dropped sender also means that the proxy stops.
    let mut stopped = Box::pin(async move { drop(stopping.wait_for(|stop| *stop).await) }.fuse());
    let responses = stream::poll_fn(move |cx| match stopped.poll_unpin(cx) {
        Poll::Ready(()) => Poll::Ready(Some(Err(proxy_stops()))),
        Poll::Pending => responses.poll_next_unpin(cx),
    });
    responses.map_ok(|bytes| Chunk { bytes, messages: 1 }).boxed()
}

fn proxy_stops() -> Status {
    Status::new(Code::Unavailable, "the proxy is stopping")
}

async fn renew(renewer: Arc<Renewer>, message: Result<Bytes, Status>) -> Result<Bytes, Status> {
    // Only the id is kept, whatever else the message holds.
    let request: LeaseKeepAliveRequest = decode(message?, Method::LeaseKeepAlive.shape(), 1)?;
    let (response, answered) = oneshot::channel();
    renewer.send(Renewal { request: framed(&request), response }).await.map_err(|_| proxy_stops())?;
    answered.await.map_err(|_| proxy_stops())?
}

struct Renewals {
    proxy: Arc<Proxy>,
    metadata: HeaderMap,
    queue: mpsc::Receiver<Renewal>,
    /// The renewals in the order in which they are answered.
    unanswered: VecDeque<Renewal>,
    silence_timeout: Duration,
}

impl Renewals {
    /// Returns when no client is left.
    async fn run(mut self) {
        loop {
            self.unanswered.retain(|renewal| !renewal.response.is_closed());
            if self.unanswered.is_empty() {
                let Some(renewal) = self.queue.recv().await else { return };
                self.unanswered.push_back(renewal);
            }

            let first = self.unanswered[0].request.clone();
            let connecting = self.proxy.balancer.open_stream(Method::LeaseKeepAlive, &self.metadata, first);
            let outcome = match timeout(self.silence_timeout, connecting).await {
                Ok(Ok(connection)) => self.serve(connection).await,
                Ok(Err(status)) => Err(status),
                Err(_) => Err(self.leave_silent_member()),
            };
            match outcome {
                Ok(()) => {}
                Err(status) if is_retryable(&status, &self.metadata) => tokio::time::sleep(RETRY_PAUSE).await,
                // A member answers in order, so the error belongs to the first renewal. The others are sent again.
                Err(status) => self.answer(Err(status)),
            }
        }
    }

    /// Forwards renewals over one call, which was opened with the first unanswered renewal. Returns when the call is not needed.
    async fn serve(&mut self, mut member: StreamingCall) -> Result<(), Status> {
        let ended = || Status::new(Code::Unavailable, "the member ended the call");
        // The number of unanswered renewals that this member has been sent.
        let mut sent = 1;
        let mut waiting_since = Instant::now();
        let mut right_to_idle = None;
        loop {
            if self.unanswered.is_empty() && right_to_idle.is_none() && has_credentials(&self.metadata) {
                let Ok(permit) = IDLE_STREAMS.try_acquire() else { return Ok(()) };
                right_to_idle = Some(permit);
            }

            tokio::select! {
                slot = member.requests.reserve(), if sent < self.unanswered.len() => {
                    let requests: Vec<_> = self.unanswered.range(sent..).map(|renewal| &renewal.request[..]).collect();
                    slot.map_err(|_| ended())?.send(requests.concat().into());
                    if sent == 0 {
                        waiting_since = Instant::now();
                    }
                    sent = self.unanswered.len();
                }
                () = sleep_until(waiting_since + self.silence_timeout), if sent > 0 => return Err(self.leave_silent_member()),
                renewal = self.queue.recv(), if self.unanswered.len() < UNANSWERED_MAX => match renewal {
                    Some(renewal) => self.unanswered.push_back(renewal),
                    None => return Ok(()),
                },
                response = member.answers.next() => {
                    // An error that ends an idle call belongs to no renewal.
                    let response = response.map_err(|status| if sent > 0 { status } else { ended() })?;
                    self.answer(Ok(framed_bytes(&response.ok_or_else(ended)?)));
                    sent = sent.saturating_sub(1);
                    self.silence_timeout = (2 * waiting_since.elapsed()).clamp(SILENCE_TIMEOUT_MIN, SILENCE_TIMEOUT_MAX);
                    waiting_since = Instant::now();
                }
            }
        }
    }

    fn answer(&mut self, response: Result<Bytes, Status>) {
        if let Some(renewal) = self.unanswered.pop_front() {
            // The send fails only if the client has left.
            let _ = renewal.response.send(response);
        }
    }

    /// Returns the error after which the renewals are sent to another member.
    fn leave_silent_member(&mut self) -> Status {
        self.proxy.balancer.avoid_silent_servers();
        self.silence_timeout = (2 * self.silence_timeout).min(SILENCE_TIMEOUT_MAX);
        Status::new(Code::Unavailable, "the member does not answer")
    }
}
