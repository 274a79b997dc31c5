//! A connection with or without TLS. It is an enum, so that a plaintext connection pays only for a branch.

use super::credential::Credential;
use super::revocable::Revocable;
use crate::socket::{Socket, stream_of_variants};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection's byte stream. With TLS, written bytes may stay in a buffer until the stream is flushed.
#[derive(Debug)]
pub enum Stream {
    Plain(Socket),
    Tls(Box<Revocable>),
}

impl Stream {
    pub(crate) fn socket(&self) -> &Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.inner.get_ref().0,
        }
    }

    /// Returns the certificate that the other side presented in the handshake.
    pub fn credential(&self) -> Option<Credential> {
        let Self::Tls(stream) = self else { return None };
        Credential::of_chain(stream.inner.get_ref().1.peer_certificates()?)
    }
}

stream_of_variants!(Stream: Plain, Tls);
