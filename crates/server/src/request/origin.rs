//! Describes where a request comes from, and accounts for the memory of its messages. The gRPC proxy uses this module,
//! too.

use bytes::Bytes;
use http_body::Body;
use quorate_net::connection::ConnectionInfo;
use quorate_net::grpc::request::{MessageReader, check};
use quorate_net::grpc::room::NO_ROOM;
use quorate_net::grpc::status::Status;
use quorate_net::load::{MemoryPermit, Opened};
use quorate_net::turns::{self, LARGE_BYTES};
use quorate_proto::method::Method;
use std::sync::Arc;

/// Assumed number of copies that a handler makes of a request's bytes. For example, the lock service copies a lock's
/// name into keys, ranges and transactions. `decoded_bytes` uses this number to estimate a request's memory, except for
/// requests to the KV service.
const COPIES: usize = 8;
/// A decoded message up to this size needs no memory permit. The number of concurrent calls is limited, so all such
/// messages together use little memory.
const SMALL_BYTES: usize = 1 << 10;

/// The protocol over which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientProtocol {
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
pub(crate) struct Origin {
    pub(crate) protocol: ClientProtocol,
    /// The client's connection. It knows the client's address, and counts the memory that its requests hold.
    pub(crate) connection: Opened,
    /// The common name in the client's verified certificate.
    pub(crate) common_name: Option<Arc<str>>,
}

impl Origin {
    pub(crate) fn new(protocol: ClientProtocol, info: &ConnectionInfo) -> Self {
        Self { protocol, connection: info.connection.clone(), common_name: info.common_name.clone() }
    }

    /// Returns a reader for the messages in a request's body. Each message counts against the connection's memory limit
    /// until the last `Bytes` that points into the message is dropped.
    pub(crate) fn messages<B>(&self, body: B, bytes_max: usize, encoding: Option<String>) -> MessageReader<B>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        MessageReader::new(body, bytes_max, encoding).within(self.connection.clone())
    }

    /// Checks an encoded message's structure, and estimates the bytes of memory that the decoded message and the
    /// handler's copies will need. This can be a hundred times the encoded size. Returns `None` if the estimate is so
    /// small that no memory permit is needed.
    pub(crate) fn decoded_bytes(
        method: Method,
        message: &[u8],
        txn_levels_max: usize,
    ) -> Result<Option<usize>, Status> {
        let copies = if method.service() == Method::Put.service() { 0 } else { COPIES };
        let bytes = check(message, method.shape(), txn_levels_max)? + copies * message.len();
        Ok((bytes > SMALL_BYTES).then_some(bytes))
    }

    /// Reserves `bytes` of memory for decoding a message, as estimated by [`Self::decoded_bytes`]. Fails with `NO_ROOM`
    /// if too little memory is free. For a large message, first lets the thread's other connections run.
    pub(crate) async fn reserve_decoding(&self, bytes: usize) -> Result<MemoryPermit, Status> {
        // Decoding a large message keeps this thread busy. So first wait in `turns::next`, which lets the connections
        // of this thread take turns at expensive work. Reserve the memory after that wait, because it is not needed
        // until decoding starts.
        if bytes as u64 >= LARGE_BYTES {
            turns::next(self.connection.number()).await;
            turns::made(bytes as u64);
        }
        self.connection.hold_request(bytes).ok_or(NO_ROOM)
    }
}
