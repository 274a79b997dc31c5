//! Bytes and bodies that carry the permit which counts them.

use super::{ConnectionHandle, Direction, MemoryPermit, Resource, SMALL_BYTES, SMALL_REQUEST_BYTES, StallGuard};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// A message up to this size is copied, because it may be a slice that would keep a larger buffer of the connection
/// alive.
const FRAME_BYTES: usize = 16 << 10;

impl ConnectionHandle {
    /// Attaches a permit to the bytes of a request, so that they are counted until the last slice of them is dropped.
    /// Returns `None` if the budget refuses them.
    pub fn track_request(&self, bytes: Bytes) -> Option<Bytes> {
        if bytes.len() <= SMALL_REQUEST_BYTES {
            return Some(copy_small(&bytes));
        }
        let _held = self.reserve_request(bytes.len())?;
        let bytes = if bytes.len() <= FRAME_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        Some(Bytes::from_owner(CountedBytes { bytes, _held }))
    }

    /// Like [`Self::track_request`], but for bytes of a reply. They already exist, so they are never refused.
    pub fn track_response(&self, bytes: Bytes) -> Bytes {
        match self.charge_response(bytes.len()) {
            None => bytes,
            _held => Bytes::from_owner(CountedBytes { bytes, _held }),
        }
    }
}

impl MemoryPermit {
    /// Attaches this call's permit to its response body. The body's bytes are counted until they are sent to the
    /// client. `head` is the permit for the request's headers, and is held as long as the body.
    pub fn attach_to_body<B: Body>(self, body: B, head: Option<Box<Self>>) -> CountedBody<B> {
        let bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        let initial = self.connection.count(Resource::Buffers, bytes);
        CountedBody {
            body,
            initial,
            unpolled: Some(self.connection.wait_for_client(Direction::Responses)),
            call: self,
            _head: head,
        }
    }
}

/// Copies a small slice. The smallest sizes take a single allocation, however often the copy is split. A plain `Bytes`
/// copy takes a second allocation when it is first shared.
fn copy_small(bytes: &[u8]) -> Bytes {
    match bytes.len() {
        ..=64 => Inline::<64>::copy(bytes),
        65..=384 => Inline::<384>::copy(bytes),
        _ => Bytes::copy_from_slice(bytes),
    }
}

/// Up to `N` bytes that are stored in the same allocation as their reference count.
struct Inline<const N: usize> {
    length: usize,
    bytes: [u8; N],
}

impl<const N: usize> Inline<N> {
    fn copy(source: &[u8]) -> Bytes {
        let mut inline = Self { length: source.len(), bytes: [0; N] };
        inline.bytes[..source.len()].copy_from_slice(source);
        Bytes::from_owner(inline)
    }
}

impl<const N: usize> AsRef<[u8]> for Inline<N> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Bytes together with the permit that counts them.
struct CountedBytes<Held> {
    bytes: Bytes,
    _held: Held,
}

impl<Held> AsRef<[u8]> for CountedBytes<Held> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A response body whose bytes are counted against the connection. See [`MemoryPermit::attach_to_body`].
pub struct CountedBody<B> {
    body: B,
    /// The permit for the bytes that the body already held when it was created.
    initial: Option<MemoryPermit>,
    /// Set unless the body waits for its source. A body that is not polled is held up by the client's flow control.
    unpolled: Option<StallGuard>,
    call: MemoryPermit,
    _head: Option<Box<MemoryPermit>>,
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let unpolled = self.unpolled.take();
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.unpolled = unpolled.or_else(|| Some(self.call.connection.wait_for_client(Direction::Responses)));

        let initial = self.initial.take();
        let count = |bytes: Bytes| {
            if bytes.len() < SMALL_BYTES {
                return bytes;
            }
            let connection = &self.call.connection;
            let permit = initial.or_else(|| connection.count(Resource::Buffers, bytes.len()));
            Bytes::from_owner(CountedBytes { bytes, _held: (permit, connection.wait_for_client(Direction::Responses)) })
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(count))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
