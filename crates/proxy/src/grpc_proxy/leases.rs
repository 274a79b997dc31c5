//! Forwards lease renewals.
//!
//! If a member fails or stays silent, the renewal is sent to another member. A duplicate renewal is harmless, and a lease
//! must not expire because one member failed.

use super::{Proxy, Stopping, is_retryable};
use bytes::Bytes;
use http::HeaderMap;
use hyper::body::Incoming;
use quorate_net::client::balancer::StreamingCall;
use quorate_net::grpc::body::{Chunk, ChunkStream};
use quorate_net::grpc::request::{MessageReader, decode, framed, framed_bytes};
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;
use quorate_proto::method::Method;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

/// The maximum number of unanswered renewals on one stream, as at a member. Further renewals are not read until one is
/// answered.
const UNANSWERED_MAX: usize = 256;
/// The maximum number of responses that wait for the client to read them.
const RESPONSES_MAX: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A member may stay silent for this long before the next one is asked. The time is twice the last wait, so that a
/// slow cluster can answer at all.
const SILENCE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const SILENCE_TIMEOUT_MAX: Duration = Duration::from_secs(16);

/// Serves a stream of renewals until the client leaves or the proxy stops.
pub(super) fn keep_alive(
    proxy: Arc<Proxy>,
    metadata: HeaderMap,
    mut reader: MessageReader<Incoming>,
    mut stopping: Stopping,
) -> ChunkStream {
    let (responses, mut receiver) = mpsc::channel(RESPONSES_MAX);
    tokio::spawn(async move {
        let renewals = Renewals {
            proxy,
            metadata,
            responses: responses.clone(),
            unanswered: VecDeque::new(),
            is_half_closed: false,
            silence_timeout: SILENCE_TIMEOUT_MIN,
        };
        let end = tokio::select! {
            end = renewals.run(&mut reader) => end,
            () = responses.closed() => return,
            // A dropped sender also means that the proxy stops.
            _ = stopping.wait_for(|stop| *stop) => Err(Status::new(Code::Unavailable, "the proxy is stopping")),
        };
        if let Err(status) = end {
            // The send fails only if the client has left.
            let _ = responses.send(Err(status)).await;
        }
    });
    Box::pin(futures::stream::poll_fn(move |cx| receiver.poll_recv(cx)))
}

struct Renewals {
    proxy: Arc<Proxy>,
    metadata: HeaderMap,
    responses: mpsc::Sender<Result<Chunk, Status>>,
    /// The framed renewals, in the order in which they are answered.
    unanswered: VecDeque<Bytes>,
    /// Whether the client has closed its sending side.
    is_half_closed: bool,
    silence_timeout: Duration,
}

impl Renewals {
    /// Returns `Ok` when the client has closed its sending side and all renewals are answered.
    async fn run(mut self, reader: &mut MessageReader<Incoming>) -> Result<(), Status> {
        loop {
            while self.unanswered.is_empty() {
                if self.is_half_closed {
                    return Ok(());
                }
                self.read(poll_fn(|cx| reader.poll_message(cx)).await)?;
            }
            let first = self.unanswered[0].clone();
            let connecting = self.proxy.balancer.open_stream(Method::LeaseKeepAlive, &self.metadata, first);
            let connected = timeout(self.silence_timeout, connecting).await;
            let outcome = match connected {
                Ok(Ok(connection)) => self.serve(connection, reader).await,
                Ok(Err(status)) => Err(status),
                Err(_) => Err(self.leave_silent_member()),
            };
            match outcome {
                Ok(()) => return Ok(()),
                Err(status) if is_retryable(&status, &self.metadata) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(status) => return Err(status),
            }
        }
    }

    /// Forwards renewals over one call, which was opened with the first unanswered renewal.
    async fn serve(&mut self, mut member: StreamingCall, reader: &mut MessageReader<Incoming>) -> Result<(), Status> {
        // The number of unanswered renewals that this member has been sent.
        let mut sent = 1;
        let mut waiting_since = Instant::now();
        loop {
            if self.is_half_closed && self.unanswered.is_empty() {
                return Ok(());
            }
            let can_read = !self.is_half_closed && self.unanswered.len() < UNANSWERED_MAX;
            tokio::select! {
                slot = member.requests.reserve(), if sent < self.unanswered.len() => {
                    let gone = |_| Status::new(Code::Unavailable, "the member ended the call");
                    slot.map_err(gone)?.send(self.unanswered[sent].clone());
                    if sent == 0 {
                        waiting_since = Instant::now();
                    }
                    sent += 1;
                }
                () = sleep_until(waiting_since + self.silence_timeout), if sent > 0 => return Err(self.leave_silent_member()),
                renewal = poll_fn(|cx| reader.poll_message(cx)), if can_read => self.read(renewal)?,
                response = member.answers.next() => {
                    let silent = || Status::new(Code::Unavailable, "the member ended the call");
                    let response = framed_bytes(&response?.ok_or_else(silent)?);
                    self.unanswered.pop_front();
                    sent = sent.saturating_sub(1);
                    // If the client has left, `keep_alive` drops this future.
                    let _ = self.responses.send(Ok(Chunk { bytes: response, messages: 1 })).await;
                    self.silence_timeout = (2 * waiting_since.elapsed()).clamp(SILENCE_TIMEOUT_MIN, SILENCE_TIMEOUT_MAX);
                    waiting_since = Instant::now();
                }
            }
        }
    }

    /// Returns the error after which the renewals are sent to another member.
    fn leave_silent_member(&mut self) -> Status {
        self.proxy.balancer.avoid_silent_servers();
        self.silence_timeout = (2 * self.silence_timeout).min(SILENCE_TIMEOUT_MAX);
        Status::new(Code::Unavailable, "the member does not answer")
    }

    fn read(&mut self, renewal: Option<Result<Bytes, Status>>) -> Result<(), Status> {
        match renewal {
            Some(renewal) => {
                // Only the id is kept, whatever else the message holds.
                let request: LeaseKeepAliveRequest = decode(renewal?, Method::LeaseKeepAlive.shape(), 1)?;
                self.unanswered.push_back(framed(&request));
            }
            None => self.is_half_closed = true,
        }
        Ok(())
    }
}
