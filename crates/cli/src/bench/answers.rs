//! Waiting for a server: for the answer to a call, and for the responses of a watch stream.
//!
//! A timeout, a stream that ends and a canceled watch each become a status, so they count like failures that the server
//! reports.

use super::connect::{Connection, MESSAGE_BYTES_MAX};
use futures::TryFutureExt;
use futures::channel::mpsc;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use std::collections::HashSet;
use std::time::Duration;
use tonic::{Response, Status, Streaming};

/// Waits for the outcome, but no longer than the timeout.
pub(crate) fn within<T>(
    timeout: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> impl Future<Output = Result<T, Status>> {
    let no_answer = move |_| Err(Status::deadline_exceeded(format!("no answer within {timeout:?}")));
    tokio::time::timeout(timeout, work).unwrap_or_else(no_answer)
}

/// Waits for the reply to a call, but no longer than the timeout.
pub(crate) async fn answer_of<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    within(timeout, call).await.map(Response::into_inner)
}

/// The next message of a stream that should go on.
pub(crate) async fn next_of<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    stream.message().await?.ok_or_else(|| Status::unavailable("the server ended the stream"))
}

/// A stream of requests that holds one request `number` times. The stream ends when the sender is dropped.
pub(crate) fn requests<T: Clone>(request: T, number: usize) -> (mpsc::Sender<T>, mpsc::Receiver<T>) {
    let (mut sender, stream) = mpsc::channel(number);
    for request in std::iter::repeat_n(request, number) {
        sender.try_send(request).expect("the channel has room for all requests");
    }
    (sender, stream)
}

/// A watch stream with equal watches on it.
#[derive(Debug)]
pub(crate) struct Watches {
    /// The stream ends when this is dropped.
    _requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watches {
    /// Opens `number` equal watches. Gives their ids when all are up.
    pub(crate) async fn open(
        connection: Connection,
        create: WatchCreateRequest,
        number: usize,
        timeout: Duration,
    ) -> Result<(Self, HashSet<i64>), Status> {
        let (sender, stream) =
            requests(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, number);
        let mut client = WatchClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut watches = Self { _requests: sender, responses: answer_of(timeout, client.watch(stream)).await? };
        let mut ids = HashSet::new();
        while ids.len() < number {
            let response = within(timeout, watches.next()).await?;
            // The keys may be in use already: what comes before all watches are up belongs to nobody's put.
            ids.extend(response.created.then_some(response.watch_id));
        }
        Ok((watches, ids))
    }

    /// Returns the next response. A response that ends its watch is an error.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Status> {
        let response = next_of(&mut self.responses).await?;
        if response.canceled {
            return Err(Status::cancelled(format!("watch canceled: {}", response.cancel_reason)));
        }
        Ok(response)
    }
}
