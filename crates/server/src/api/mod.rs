//! The services of the v3 API.
//!
//! [`call()`] passes each call through the request layer. [`action`] validates the request and names the permission that
//! it needs, and [`dispatch`] chooses the handler. So a handler always receives a valid request and an
//! [`Authorized`](crate::request::Authorized).

mod action;
mod auth;
mod backup;
mod call;
mod checks;
pub(crate) mod cluster;
mod dispatch;
mod downgrade;
mod eager_progress;
mod election;
mod errors;
mod header;
mod health;
mod inspect;
mod kv;
mod lease;
mod lock;
pub(crate) mod maintenance;
mod operator;
mod promotion;
mod queue;
mod range;
mod snapshot;
mod stalled_reply;
mod watch;
mod watch_response;

pub(crate) use call::{Opened, UnaryCall, call, open};
pub(crate) use promotion::promotion;

use crate::request::Reply;
use http::Response;
use http::header::CONTENT_TYPE;
use quorate_net::grpc::body::{GRPC_CONTENT, ReplyBody, refused};
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::method::service_exists;

/// Splits a gRPC path of the form `/service/method` into the service and the method.
pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

/// Returns the error that gRPC-Go gives for a path with an unknown service or method.
pub(crate) fn unknown(path: &str) -> Status {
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
pub(crate) fn response(outcome: Result<Reply, Status>) -> Response<ReplyBody> {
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
