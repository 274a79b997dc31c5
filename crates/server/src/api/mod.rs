//! The services of the v3 API.
//!
//! [`call`] takes a call through the request layer. [`action`] says what each request needs, and [`dispatch`] which handler
//! answers it. A handler gets a valid request and an [`Authorized`](crate::request::Authorized).

mod action;
mod auth;
mod backup;
mod call;
mod checks;
pub(crate) mod cluster;
mod dispatch;
mod downgrade;
mod election;
mod header;
mod health;
mod kv;
mod lease;
mod lock;
pub(crate) mod maintenance;
mod patience;
mod queue;
mod range;
mod snapshot;
mod untaken;
mod watch;
mod wire;

pub(crate) use call::{Opened, UnaryCall, call, open};

use crate::request::Reply;
use http::Response;
use http::header::CONTENT_TYPE;
use quorate_net::grpc::body::{GRPC_CONTENT, ReplyBody, refused};
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::method::service_exists;

pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

/// What gRPC-Go says of a path that nobody serves.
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

/// The response to a call that came to its outcome.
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
    fn paths_that_nobody_serves_get_grpc_gos_words() {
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
