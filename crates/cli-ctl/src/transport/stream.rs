//! A connection to a server, whether over TCP, a Unix socket or TLS.

use tokio::io::{AsyncRead, AsyncWrite};

/// Bytes in both directions.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<Any: AsyncRead + AsyncWrite + Send + Unpin> Transport for Any {}

/// A stream to a server, of whichever kind.
pub type Stream = Box<dyn Transport>;
