//! Forwards lease renewals.
//!
//! If a member fails before it answers, the renewal is sent to another member. A duplicate renewal is harmless, and a lease
//! must not expire because one member failed.

use super::{Proxy, Stopping, passes};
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

/// Renewals of one stream that wait for their answers, as many as a member takes; further ones are read when there is room.
const UNANSWERED_MAX: usize = 256;
/// Answers that wait for the client to take them.
const ANSWERS_MAX: usize = 64;
/// Pause before the cluster is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Serves a stream of renewals until its client, or the proxy, has enough.
pub(super) fn keep_alive(
    proxy: Arc<Proxy>,
    metadata: HeaderMap,
    mut reader: MessageReader<Incoming>,
    mut stopping: Stopping,
) -> ChunkStream {
    let (answers, mut told) = mpsc::channel(ANSWERS_MAX);
    tokio::spawn(async move {
        let renewals =
            Renewals { proxy, metadata, answers: answers.clone(), unanswered: VecDeque::new(), is_read: false };
        let end = tokio::select! {
            end = renewals.run(&mut reader) => end,
            () = answers.closed() => return,
            // A sender that is gone means the same.
            _ = stopping.wait_for(|stop| *stop) => Err(Status::new(Code::Unavailable, "the proxy is stopping")),
        };
        if let Err(status) = end {
            // Without a client there is nobody to tell.
            let _ = answers.send(Err(status)).await;
        }
    });
    Box::pin(futures::stream::poll_fn(move |cx| told.poll_recv(cx)))
}

struct Renewals {
    proxy: Arc<Proxy>,
    metadata: HeaderMap,
    answers: mpsc::Sender<Result<Chunk, Status>>,
    /// Framed, in the order in which they are answered.
    unanswered: VecDeque<Bytes>,
    /// Whether the client has nothing more to ask.
    is_read: bool,
}

impl Renewals {
    /// Ends well when the client has asked all it had to ask, and knows all answers.
    async fn run(mut self, reader: &mut MessageReader<Incoming>) -> Result<(), Status> {
        loop {
            while self.unanswered.is_empty() {
                if self.is_read {
                    return Ok(());
                }
                self.read(poll_fn(|cx| reader.poll_message(cx)).await)?;
            }
            let first = self.unanswered[0].clone();
            let connecting = self.proxy.balancer.open_stream(Method::LeaseKeepAlive, &self.metadata, first);
            let lost = match connecting.await {
                Ok(connection) => self.serve(connection, reader).await,
                Err(status) => Err(status),
            };
            match lost {
                Ok(()) => return Ok(()),
                Err(status) if passes(&status, &self.metadata) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(status) => return Err(status),
            }
        }
    }

    /// Over one connection, which was told the first renewal; the error is how it ended.
    async fn serve(&mut self, mut member: StreamingCall, reader: &mut MessageReader<Incoming>) -> Result<(), Status> {
        // How many of the renewals without an answer the member was told.
        let mut asked = 1;
        loop {
            if self.is_read && self.unanswered.is_empty() {
                return Ok(());
            }
            let has_room = !self.is_read && self.unanswered.len() < UNANSWERED_MAX;
            tokio::select! {
                room = member.requests.reserve(), if asked < self.unanswered.len() => {
                    let gone = |_| Status::new(Code::Unavailable, "the member ended the call");
                    room.map_err(gone)?.send(self.unanswered[asked].clone());
                    asked += 1;
                }
                renewal = poll_fn(|cx| reader.poll_message(cx)), if has_room => self.read(renewal)?,
                answer = member.answers.next() => {
                    let silent = || Status::new(Code::Unavailable, "the member ended the call");
                    let answer = framed_bytes(&answer?.ok_or_else(silent)?);
                    self.unanswered.pop_front();
                    asked = asked.saturating_sub(1);
                    // A client that is gone ends all this.
                    let _ = self.answers.send(Ok(Chunk { bytes: answer, messages: 1 })).await;
                }
            }
        }
    }

    fn read(&mut self, renewal: Option<Result<Bytes, Status>>) -> Result<(), Status> {
        match renewal {
            Some(renewal) => {
                // Only the id is kept, whatever else the message holds.
                let request: LeaseKeepAliveRequest = decode(renewal?, Method::LeaseKeepAlive.shape(), 1)?;
                self.unanswered.push_back(framed(&request));
            }
            None => self.is_read = true,
        }
        Ok(())
    }
}
