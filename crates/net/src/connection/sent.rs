//! What a client sends with its request: read by whoever answers, and to its end when nobody wants it any more.
//!
//! Invariant: what is not wanted is read all the same, beside the answer, as by Go. Otherwise the connection (over HTTP/2 the
//! stream) would be closed on a client that is still writing, which then may never see its answer.

use bytes::Bytes;
use http::header::EXPECT;
use http::{Request, Version};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Bytes that are read for nothing at the most: the largest form that etcd takes.
const BYTES_MAX: usize = 10 << 20;
/// How long they are waited for.
const TIME_MAX: Duration = Duration::from_secs(5);

/// A request's body; what is left of it is read when it is dropped.
pub enum Sent {
    /// All of it is here, and was not taken yet.
    Whole(Bytes),
    /// It comes by the connection.
    Arriving {
        /// `None` behind its drop alone.
        body: Option<Incoming>,
        /// Whether the client sends the rest without being asked to.
        comes: bool,
    },
}

impl Sent {
    /// The body of a request that is still to be read from its connection.
    pub fn arriving(request: Request<Incoming>) -> Request<Self> {
        let comes = request.version() == Version::HTTP_2 || !request.headers().contains_key(EXPECT);
        request.map(|body| match body.is_end_stream() {
            true => Self::Whole(Bytes::new()),
            false => Self::Arriving { body: Some(body), comes },
        })
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        let Self::Arriving { body, comes: true } = self else { return };
        let Some(mut body) = body.take().filter(|body| !body.is_end_stream()) else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        runtime.spawn(timeout(TIME_MAX, async move {
            let mut left = BYTES_MAX;
            while left > 0
                && let Some(Ok(frame)) = body.frame().await
            {
                left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
            }
        }));
    }
}

impl Body for Sent {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut *self {
            Self::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Arriving { body, .. } => {
                body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Arriving { body, .. } => body.as_ref().is_none_or(Body::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Arriving { body, .. } => body.as_ref().map_or_else(SizeHint::default, Body::size_hint),
        }
    }
}
