//! Turns the outcome of a call into an HTTP response.

use crate::grpc::body::{ChunkStream, GRPC_CONTENT, ReplyBody, refused};
use crate::grpc::status::{Code, Status};
use bytes::Bytes;
use http::Response;
use http::header::CONTENT_TYPE;
use quorate_proto::method::service_exists;

/// The reply of a handler.
pub enum Reply {
    /// One framed message.
    Message(Bytes),
    /// A stream of framed messages.
    Stream(ChunkStream),
}

impl From<Bytes> for Reply {
    fn from(message: Bytes) -> Self {
        Self::Message(message)
    }
}

/// Splits a gRPC path of the form `/service/method` into the service and the method.
pub fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

/// Returns the error that gRPC-Go gives for a path with an unknown service or method.
pub fn unknown(path: &str) -> Status {
    let text = match split_path(path) {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if service_exists(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::new(Code::Unimplemented, text)
}

/// Builds the HTTP response for the outcome of a gRPC call.
pub fn response(outcome: Result<Reply, Status>) -> Response<ReplyBody> {
    let body = match outcome {
        Ok(Reply::Message(bytes)) => ReplyBody::Message(bytes),
        Ok(Reply::Stream(stream)) => ReplyBody::stream(stream),
        Err(status) => return refused(&status),
    };

    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_get_the_errors_of_grpc_go() {
        for (path, text) in [
            ("/foo.Bar/X", "unknown service foo.Bar"),
            ("/etcdserverpb.KV/X", "unknown method X for service etcdserverpb.KV"),
            ("/foo", "malformed method name: \"/foo\""),
            ("/a/b/X", "unknown service a/b"),
        ] {
            assert_eq!(unknown(path), Status::new(Code::Unimplemented, text));
        }
    }
}
