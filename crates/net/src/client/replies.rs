//! Reads the replies of a call over a channel.

use std::fmt;

use crate::grpc::head::is_grpc;
use crate::grpc::response::{CallResponse, Messages, ResponseError};
use crate::grpc::status::{Code, GRPC_STATUS, Status};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use hyper::body::Incoming;
use quorate_proto::Message;

use super::channel_error::ChannelError;

/// gRPC's error for a stream that ends inside a message.
const TRUNCATED: &str = "unexpected EOF";

/// The replies of a call whose response has begun.
pub struct Replies(Messages);

impl Replies {
    /// Checks the headers of a response. Each reply may be `bytes_max` long.
    pub(super) fn of(response: Response<Incoming>, bytes_max: usize) -> Result<Self, ChannelError> {
        let is_page = response.status() != StatusCode::OK
            || response.headers().get(CONTENT_TYPE).is_some_and(|name| !is_grpc(name.as_bytes()));
        if is_page && !response.headers().contains_key(GRPC_STATUS) {
            return Err(ChannelError::Status(status_of_page(response.status())));
        }
        Ok(Self(CallResponse::new(response).map_err(ChannelError::Status)?.messages(bytes_max)))
    }

    /// Returns the next reply, or `None` if the call has ended in success. No reply is lost if the future is dropped.
    pub async fn next<Reply: Message + Default>(&mut self) -> Result<Option<Reply>, ChannelError> {
        match self.0.read().await {
            // A proxy that loses its member inside a message may still send trailers. The stream broke all the same.
            Err(ResponseError::Status(status)) if status.message == TRUNCATED => Err(ChannelError::NoStatus),
            read => read?.map(decode).transpose().map_err(ChannelError::Status),
        }
    }

    /// Returns the encoded reply of a unary call, once the call has ended in success.
    pub(super) async fn only(mut self) -> Result<Bytes, ChannelError> {
        let missing = || ChannelError::Status(Status::new(Code::Internal, "Missing response message."));
        let reply = self.0.read().await?.ok_or_else(missing)?;
        while self.0.read().await?.is_some() {}
        Ok(reply)
    }
}

impl fmt::Debug for Replies {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Replies")
    }
}

/// Decodes a reply.
pub fn decode<Reply: Message + Default>(encoded: Bytes) -> Result<Reply, Status> {
    Reply::decode(encoded).map_err(|error| Status::new(Code::Internal, error.to_string()))
}

/// Returns the status for a response that is not gRPC, such as the error page of a load balancer.
fn status_of_page(status: StatusCode) -> Status {
    // These are the codes that gRPC's specification gives to HTTP's.
    let code = match status.as_u16() {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    Status::new(code, format!("the server's answer is not gRPC: HTTP status {status}"))
}
