//! The body of a plain HTTP request. If the handler does not read all of it, the rest is drained, as Go's server does.
//!
//! Otherwise the server would close the connection (in HTTP/2, the stream) while the client is still writing, and the
//! client might never see the response.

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

/// The most bytes that are drained. This is the size of the largest form that etcd accepts.
const BYTES_MAX: usize = 10 << 20;
/// The longest time that draining may take.
const TIME_MAX: Duration = Duration::from_secs(5);

/// A request's body. Dropping it drains the unread rest in the background.
pub enum DrainingBody {
    /// The whole body is in memory.
    Whole(Bytes),
    /// The body is still arriving.
    Streaming {
        /// It is `None` only during the drop.
        body: Option<Incoming>,
        /// Whether the client sends the body without waiting for `100 Continue`.
        is_sending: bool,
    },
}

impl DrainingBody {
    /// Wraps the body of a request that hyper has parsed.
    pub fn wrap(request: Request<Incoming>) -> Request<Self> {
        let is_sending = request.version() == Version::HTTP_2 || !request.headers().contains_key(EXPECT);
        request.map(|body| match body.is_end_stream() {
            true => Self::Whole(Bytes::new()),
            false => Self::Streaming { body: Some(body), is_sending },
        })
    }
}

impl Drop for DrainingBody {
    fn drop(&mut self) {
        let Self::Streaming { body, is_sending: true } = self else { return };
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

impl Body for DrainingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut *self {
            Self::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Streaming { body, .. } => {
                body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Streaming { body, .. } => body.as_ref().is_none_or(Body::is_end_stream),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming { body, .. } => body.as_ref().map_or_else(SizeHint::default, Body::size_hint),
        }
    }
}
