//! Describes where a request comes from, and accounts for the memory of its messages.

use bytes::Bytes;
use http_body::Body;
use quorate_net::connection::ConnectionInfo;
use quorate_net::grpc::request::MessageReader;
use quorate_net::memory::ConnectionHandle;
use std::sync::Arc;

/// The protocol over which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    Grpc,
    Json,
    WebSocket,
    V2,
    /// An HTTP request for a page that requires authentication.
    Page,
    /// The peer port, which accepts requests to promote a learner, as etcd's peer port does.
    Peer,
}

impl ClientProtocol {
    /// Returns the protocol's name for log lines.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Json => "json",
            Self::WebSocket => "websocket",
            Self::V2 => "v2",
            Self::Page => "page",
            Self::Peer => "peer",
        }
    }
}

/// The facts about a request's sender that are known from its connection.
#[derive(Clone, Debug)]
pub struct Origin {
    pub protocol: ClientProtocol,
    /// The client's connection. It knows the client's address, and counts the memory that its requests hold.
    pub connection: ConnectionHandle,
    /// The common name in the client's verified certificate.
    pub common_name: Option<Arc<str>>,
}

impl Origin {
    pub fn new(protocol: ClientProtocol, info: &ConnectionInfo) -> Self {
        Self { protocol, connection: info.connection.clone(), common_name: info.common_name.clone() }
    }

    /// Returns a reader for the messages in a request's body. Each message counts against the connection's memory limit
    /// until the last `Bytes` that points into the message is dropped.
    pub fn messages<B>(&self, body: B, bytes_max: usize, encoding: Option<String>) -> MessageReader<B>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        MessageReader::new(body, bytes_max, encoding).within(self.connection.clone())
    }
}
