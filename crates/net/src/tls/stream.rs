//! A connection, encrypted or not: an enumeration, so that plain connections pay no more than a branch.

use crate::socket::{Socket, stream_of_variants};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

/// What is read from and written to. An encrypted one holds back what it was given until it is flushed.
#[derive(Debug)]
pub enum Stream {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>),
}

impl Stream {
    /// Whether the other side showed a certificate; it was verified then.
    pub fn has_certificate(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(stream) => stream.get_ref().1.peer_certificates().is_some(),
        }
    }
}

stream_of_variants!(Stream: Plain, Tls);
