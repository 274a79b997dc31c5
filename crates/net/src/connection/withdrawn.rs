//! Serves a connection to a member that has withdrawn from its clients.
//!
//! HTTP/2 gets a GOAWAY in place of the server's settings. To a gRPC client that is a failed attempt to connect, so it sends its
//! calls elsewhere. HTTP/1 gets one response at most, which is enough for a health check.

use super::{HEAD_BYTES_MAX, Rewound, ServeError, Version, first_bytes};
use crate::grpc::body::ResponseFuture;
use crate::tls::Stream;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::time::timeout;

/// The lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The most characters of a reason that are sent.
const REASON_CHARACTERS_MAX: usize = 1_000;

/// Turns HTTP/2 away with `reason`, and passes an HTTP/1 request to `handler`. If that returns `None`, the connection is closed.
pub async fn serve_withdrawn(
    mut stream: Stream,
    reason: &str,
    handler: &(dyn Fn(Request<Incoming>) -> Option<ResponseFuture> + Sync),
) {
    let serving = async {
        let (first, version) = first_bytes(&mut stream).await?;
        if version == Version::Http2 {
            stream.write_all(&go_away(reason)).await?;
            stream.shutdown().await?;
            // Unread bytes would cause a reset, which can overtake the reason.
            copy(&mut stream.take(HEAD_BYTES_MAX as u64), &mut sink()).await?;
            return Ok(());
        }

        let service = service_fn(|request| {
            let response = handler(request).ok_or_else(|| std::io::Error::other("the member has withdrawn"));
            async { std::io::Result::Ok(response?.await) }
        });
        let mut builder = Builder::new();
        builder.keep_alive(false).half_close(true).max_buf_size(HEAD_BYTES_MAX).title_case_headers(true);
        builder.serve_connection(TokioIo::new(Rewound { first, stream }), service).await.map_err(ServeError::from)
    };

    // A broken connection affects only its own client.
    let _ = timeout(CONNECTION_TIMEOUT, serving).await;
}

/// Returns a GOAWAY frame which says that no stream was processed, with `reason` as its debug data (RFC 9113, section 6.8).
fn go_away(reason: &str) -> Vec<u8> {
    const KIND_FLAGS_AND_STREAM: [u8; 6] = [7, 0, 0, 0, 0, 0];
    const LAST_STREAM_AND_CODE: [u8; 8] = [0; 8];

    let reason: String = reason.chars().take(REASON_CHARACTERS_MAX).collect();
    let length = ((LAST_STREAM_AND_CODE.len() + reason.len()) as u32).to_be_bytes();
    [&length[1..], &KIND_FLAGS_AND_STREAM, &LAST_STREAM_AND_CODE, reason.as_bytes()].concat()
}
