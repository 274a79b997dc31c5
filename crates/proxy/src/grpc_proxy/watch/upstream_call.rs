//! Reads the responses of a watch stream from a member, without buffering the large ones.

use super::passthrough::Passthrough;
use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use quorate_net::grpc::body::ChunkStream;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, announced};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_net::scheduler;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::WatchResponse;

/// A response is buffered up to this size for each watcher that receives it.
pub(super) const BUFFERED_BYTES_PER_WATCHER: usize = 256 << 10;
/// The bounds of that size for a shared watch. The lower one fits any single put with its previous value.
pub(super) const SHARED_BYTES_MIN: usize = 4 << 20;
pub(super) const SHARED_BYTES_MAX: usize = 32 << 20;

/// A response together with its encoding, which has no watch id.
#[derive(Clone, Debug)]
pub(super) struct EncodedResponse {
    pub(super) body: Bytes,
    pub(super) response: WatchResponse,
}

/// The call to a member, and the received bytes that are not consumed yet.
pub(super) struct UpstreamCall {
    answers: ChunkStream,
    pub(super) buffer: BytesMut,
    failure: Option<Status>,
    permit: Option<MemoryPermit>,
}

pub(super) enum NextResponse {
    Buffered(EncodedResponse),
    Large { first: i64 },
}

impl UpstreamCall {
    pub(super) fn new(answers: ChunkStream) -> Self {
        Self { answers, buffer: BytesMut::new(), failure: None, permit: None }
    }

    /// Reads until `bytes` have arrived, and charges them to `client`.
    pub(super) async fn fill(&mut self, bytes: usize, client: &ConnectionHandle) -> Result<(), Status> {
        while self.buffer.len() < bytes {
            if let Some(status) = &self.failure {
                return Err(status.clone());
            }
            match self.answers.next().await {
                Some(Ok(chunk)) => self.buffer.extend_from_slice(&chunk.bytes),
                Some(Err(status)) => self.failure = Some(status),
                None => self.failure = Some(Status::new(Code::Unavailable, "the server ended the watch")),
            }
            self.permit = None;
            self.permit = client.charge_response(self.buffer.capacity().max(bytes));
        }
        Ok(())
    }

    pub(super) async fn next_length(&mut self, client: &ConnectionHandle) -> Result<usize, Status> {
        if self.buffer.len() < FRAME_HEAD_BYTES {
            // A quiet watch keeps no buffer.
            (self.buffer, self.permit) = (BytesMut::from(&self.buffer[..]), None);
        }
        self.fill(FRAME_HEAD_BYTES, client).await?;
        Ok(announced(&self.buffer).expect("the head has arrived"))
    }

    /// Reads the revision of the next response's first event, without consuming the response.
    async fn peek(&mut self, client: &ConnectionHandle) -> Result<NextResponse, Status> {
        let length = self.next_length(client).await?;
        loop {
            let mut passthrough = Passthrough::new(length, &[]);
            passthrough
                .forward(&mut self.buffer[FRAME_HEAD_BYTES..].into(), &mut Vec::new())
                .ok_or_else(malformed_response)?;
            match passthrough.first_event_revision {
                Some(first) => return Ok(NextResponse::Large { first }),
                None if passthrough.is_complete() => return Err(malformed_response()),
                None => self.fill((2 * self.buffer.len()).min(FRAME_HEAD_BYTES + length), client).await?,
            }
        }
    }

    /// Consumes the next response, unless it is a fragment or too large to buffer for this number of `watchers`.
    pub(super) async fn next(&mut self, watchers: usize, client: &ConnectionHandle) -> Result<NextResponse, Status> {
        let end = FRAME_HEAD_BYTES + self.next_length(client).await?;
        let bytes_max = match watchers {
            ..=1 if client.can_buffer_response(end) => BUFFERED_BYTES_PER_WATCHER,
            ..=1 => scheduler::LARGE_BYTES as usize,
            _ => (watchers * BUFFERED_BYTES_PER_WATCHER).clamp(SHARED_BYTES_MIN, SHARED_BYTES_MAX),
        };
        if end > bytes_max {
            return self.peek(client).await;
        }
        self.fill(end, client).await?;

        scheduler::record_work(end as u64);
        let body = client.track_response(Bytes::copy_from_slice(&self.buffer[FRAME_HEAD_BYTES..end]));
        let response = WatchResponse::decode(body.clone()).map_err(|_| malformed_response())?;
        if response.fragment {
            return self.peek(client).await;
        }
        self.buffer.advance(end);
        Ok(NextResponse::Buffered(EncodedResponse { body, response }))
    }
}

pub(super) fn malformed_response() -> Status {
    Status::new(Code::Internal, "the server answers what is no watch")
}
