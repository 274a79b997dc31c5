//! A connection, encrypted or not: an enumeration, so that plain connections pay no more than a branch.

use super::credential::Credential;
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
    /// The certificate that the other side showed; it was verified then.
    pub fn credential(&self) -> Option<Credential> {
        let Self::Tls(stream) = self else { return None };
        Credential::of_chain(stream.get_ref().1.peer_certificates()?)
    }
}

stream_of_variants!(Stream: Plain, Tls);
