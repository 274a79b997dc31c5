//! Where a request comes from, and the memory of its messages. Members and the gRPC proxy share this.

use bytes::Bytes;
use http_body::Body;
use quorate_net::connection::ConnectionInfo;
use quorate_net::grpc::request::{MessageReader, check};
use quorate_net::grpc::room::NO_ROOM;
use quorate_net::grpc::status::Status;
use quorate_net::load::{Held, Opened};
use quorate_net::turns::{self, LARGE_BYTES};
use quorate_proto::method::Method;
use std::sync::Arc;

/// Outside the KV service a request's texts are copied up to so many times: a lock's name becomes keys, ranges and transactions.
const COPIES: usize = 8;
/// A decoded message up to this size is not counted: the bound on calls bounds it.
const SMALL_BYTES: usize = 1 << 10;

/// The protocol by which a request came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Door {
    Grpc,
    Json,
    WebSocket,
    V2,
    /// A page that needs a user.
    Page,
    /// The peer port, which takes promotions as etcd's does.
    Peer,
}

impl Door {
    /// The name in the log.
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

/// The sender of a request, as far as its connection tells.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) door: Door,
    /// The connection, with its address and its share of the memory.
    pub(crate) connection: Opened,
    /// The name in the client's verified certificate.
    pub(crate) common_name: Option<Arc<str>>,
}

impl Origin {
    pub(crate) fn new(door: Door, info: &ConnectionInfo) -> Self {
        Self { door, connection: info.connection.clone(), common_name: info.common_name.clone() }
    }

    /// The messages of a request's body. Each is counted until its last part is dropped.
    pub(crate) fn messages<B>(&self, body: B, bytes_max: usize, encoding: Option<String>) -> MessageReader<B>
    where
        B: Body<Data = Bytes> + Unpin,
    {
        MessageReader::new(body, bytes_max, encoding).within(self.connection.clone())
    }

    /// Checks a message's shape, and waits until it may be decoded. Returns the permit for the decoded message and its copies,
    /// which may take a hundred times the bytes that were sent.
    pub(crate) async fn admit(
        &self,
        method: Method,
        message: &[u8],
        txn_levels_max: usize,
    ) -> Result<Option<Held>, Status> {
        let copies = if method.service() == Method::Put.service() { 0 } else { COPIES };
        let bytes = check(message, method.shape(), txn_levels_max)? + copies * message.len();
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }

        // The turn comes first, since a message that waits for it is not decoded yet.
        if bytes as u64 >= LARGE_BYTES {
            turns::next(self.connection.number()).await;
            turns::made(bytes as u64);
        }
        self.connection.hold_request(bytes).map(Some).ok_or(NO_ROOM)
    }
}
