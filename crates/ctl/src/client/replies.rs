//! Reads the replies of a call over a channel.

use std::fmt;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use quorate_net::grpc::head::is_grpc;
use quorate_net::grpc::response::{CallResponse, Messages, ResponseError};
use quorate_net::grpc::status::{Code, GRPC_STATUS, Status};
use quorate_proto::Message;

use super::fault::Fault;

/// The replies of a call whose response has begun.
pub struct Replies(Messages);

impl Replies {
    /// Checks the headers of a response. Each reply may be `bytes_max` long.
    pub(super) async fn of(response: Response<Incoming>, bytes_max: usize) -> Result<Self, Fault> {
        let is_page = response.status() != StatusCode::OK
            || response.headers().get(CONTENT_TYPE).is_some_and(|name| !is_grpc(name.as_bytes()));
        if is_page && !response.headers().contains_key(GRPC_STATUS) {
            return Err(fault_of_page(response).await);
        }
        Ok(Self(CallResponse::new(response).map_err(Fault::Status)?.messages(bytes_max)))
    }

    /// Returns the next reply, or `None` if the call has ended in success. No reply is lost if the future is dropped.
    pub async fn next<Reply: Message + Default>(&mut self) -> Result<Option<Reply>, Fault> {
        self.0.read().await?.map(decode).transpose().map_err(Fault::Status)
    }

    /// Returns the encoded reply of a unary call, once the call has ended in success.
    pub(super) async fn only(mut self) -> Result<Bytes, Fault> {
        let missing = || Fault::Status(Status::new(Code::Internal, "Missing response message."));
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

/// Returns the fault for a response that is not gRPC, such as the error page of a load balancer.
async fn fault_of_page(response: Response<Incoming>) -> Fault {
    let (status, mut body) = (response.status(), response.into_body());
    while let Some(frame) = body.frame().await {
        let frame = match frame {
            Ok(frame) => frame,
            Err(error) => return Fault::Response(error),
        };
        if let Some(Err(status)) = frame.trailers_ref().and_then(Status::read) {
            return Fault::Status(status);
        }
        if let Some(flag) = frame.data_ref().and_then(|data| data.first()) {
            let text = format!(
                "protocol error: received message with invalid compression flag: {flag} (valid flags are 0 and 1) \
                 while receiving response with status: {status}"
            );
            return Fault::Status(Status::new(Code::Internal, text));
        }
    }

    // These are the codes that gRPC's specification gives to HTTP's.
    let code = match status.as_u16() {
        200 => return ResponseError::NoStatus.into(),
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    let text = format!("grpc-status header missing, mapped from HTTP status code {}", status.as_u16());
    Fault::Status(Status::new(code, text))
}
