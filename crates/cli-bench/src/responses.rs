//! Waits for the response to a call, and for the responses of a watch stream.
//!
//! A timeout, a stream that ends and a canceled watch each become a status, so they count like failures that the server
//! reports.

use super::connect::Connection;
use futures::TryFutureExt;
use futures::channel::mpsc;
use quorate_net::client::http2::stream_body;
use quorate_net::client::replies::Replies;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use quorate_proto::method::Method;
use std::collections::HashSet;
use std::time::Duration;

/// Waits for the outcome, but no longer than the timeout.
pub(crate) fn with_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = Result<T, Status>>,
) -> impl Future<Output = Result<T, Status>> {
    let no_answer = move |_| Err(Status::new(Code::DeadlineExceeded, format!("no answer within {timeout:?}")));
    tokio::time::timeout(timeout, future).unwrap_or_else(no_answer)
}

/// Returns the next message of a stream. The end of the stream is an error.
pub(crate) async fn next_message<T: Message + Default>(stream: &mut Replies) -> Result<T, Status> {
    stream.next().await?.ok_or_else(|| Status::new(Code::Unavailable, "the server ended the stream"))
}

/// A stream of requests that holds one request `number` times. The stream ends when the sender is dropped.
pub(crate) fn requests<T: Clone>(request: T, number: usize) -> (mpsc::Sender<T>, mpsc::Receiver<T>) {
    let (mut sender, stream) = mpsc::channel(number);
    for request in std::iter::repeat_n(request, number) {
        sender.try_send(request).expect("the channel has room for all requests");
    }
    (sender, stream)
}

/// A watch stream that carries identical watches.
#[derive(Debug)]
pub(crate) struct Watches {
    /// The stream ends when this is dropped.
    _requests: mpsc::Sender<WatchRequest>,
    responses: Replies,
}

impl Watches {
    /// Opens `number` identical watches, and returns their IDs once the server has created them all.
    pub(crate) async fn open(
        connection: Connection,
        create: WatchCreateRequest,
        number: usize,
        timeout: Duration,
    ) -> Result<(Self, HashSet<i64>), Status> {
        let (sender, stream) =
            requests(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, number);
        let responses = with_timeout(timeout, connection.open(Method::Watch, stream_body(stream))).await?;
        let mut watches = Self { _requests: sender, responses };
        let mut ids = HashSet::new();
        while ids.len() < number {
            let response = with_timeout(timeout, watches.next()).await?;
            // Other clients may write these keys. Events that arrive now are not from this run, so they are skipped.
            ids.extend(response.created.then_some(response.watch_id));
        }
        Ok((watches, ids))
    }

    /// Returns the next response. A response that ends its watch is an error.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Status> {
        let response: WatchResponse = next_message(&mut self.responses).await?;
        if response.canceled {
            return Err(Status::new(Code::Canceled, format!("watch canceled: {}", response.cancel_reason)));
        }
        Ok(response)
    }
}
