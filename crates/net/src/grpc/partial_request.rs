//! Limits the memory and the time that a partly received request may use.
//!
//! A request counts against the memory limit for requests ([`crate::memory`]) as its bytes arrive. The length that it
//! announces is not reserved in advance. A request that would exceed the limit is refused at once. A request that
//! stays incomplete fails after [`ARRIVAL_TIMEOUT`].

use crate::grpc::failure::{TOO_MANY_REQUESTS, fixed};
use crate::grpc::status::{Code, Status};
use crate::memory::{ConnectionHandle, Direction, MemoryPermit, Priority, Resource, StallGuard};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Sleep;

/// How long a request may take to arrive completely, counted from when its first piece is buffered.
pub const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A JSON request or a form-encoded v2 request of up to this size does not count against the memory limit. The total
/// memory of such requests is still bounded, because the number of calls in progress is limited.
const SMALL_BYTES: usize = 1 << 10;

/// The status for a request that is refused because requests already hold too much memory.
pub const MEMORY_EXHAUSTED: Status = TOO_MANY_REQUESTS;

/// The status for a request that did not arrive completely in time.
pub const TOO_SLOW: Status = fixed(Code::DeadlineExceeded, "the rest of the request took too long");

/// The memory permit and the deadline of a request that arrives in pieces.
#[derive(Debug)]
pub struct PartialRequest(Box<Reservation>);

#[derive(Debug)]
struct Reservation {
    /// `None` while the request is too small to be counted.
    held: Option<(MemoryPermit, StallGuard)>,
    deadline: Pin<Box<Sleep>>,
}

impl PartialRequest {
    fn begin() -> Self {
        Self(Box::new(Reservation { held: None, deadline: Box::pin(tokio::time::sleep(ARRIVAL_TIMEOUT)) }))
    }

    /// Grows the memory reservation of a partly received request to `bytes` in total. Returns false if that would
    /// exceed the memory limit for requests.
    ///
    /// The request's first reservation also starts `ARRIVAL_TIMEOUT`, unless that is running.
    pub fn reserve(this: &mut Option<Self>, connection: &ConnectionHandle, bytes: usize) -> bool {
        if let Some((permit, _)) = this.as_mut().and_then(|this| this.0.held.as_mut()) {
            return permit.grow_to(bytes);
        }

        let Some(permit) = connection.take(Resource::Requests, bytes, || Priority::Ordinary) else { return false };
        this.get_or_insert_with(Self::begin).0.held = Some((permit, connection.wait_for_client(Direction::Requests)));
        true
    }

    /// Like [`Self::reserve`], but for a JSON request or a form-encoded v2 request. If `bytes` is at most `SMALL_BYTES`,
    /// this function succeeds without reserving memory.
    pub fn reserve_text(this: &mut Option<Self>, connection: &ConnectionHandle, bytes: usize) -> bool {
        bytes <= SMALL_BYTES || Self::reserve(this, connection, bytes)
    }

    /// Like [`Self::poll_deadline`], but starts the deadline of a request that has reserved nothing.
    pub fn poll_late(this: &mut Option<Self>, cx: &mut Context<'_>) -> Poll<()> {
        this.get_or_insert_with(Self::begin).poll_deadline(cx)
    }

    /// Returns `Ready` when the request's deadline has passed.
    pub fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.deadline.as_mut().poll(cx)
    }
}
