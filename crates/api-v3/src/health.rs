//! gRPC's standard health service (`grpc.health.v1.Health`), which load balancers call.
//!
//! Its messages are small enough to encode by hand: field 1 of a request is a service name, and field 1 of a response is a
//! status. As in etcd, only the empty name is known. It stands for the whole server.

use bytes::Bytes;
use futures::StreamExt;
use quorate_api_core::{AbortSignal, Reply, Request};
use quorate_net::grpc::body::Chunk;
use quorate_net::grpc::request::decode;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::{AuthUserGetRequest, StatusRequest};
use quorate_proto::shape::FLAT;

/// The framed response with the status SERVING.
const SERVING: &[u8] = &[0, 0, 0, 0, 2, 0x08, 1];

/// The framed response to List. It has one entry: the whole server is SERVING.
const LIST: &[u8] = &[0, 0, 0, 0, 8, 0x0a, 6, 0x0a, 0, 0x12, 2, 0x08, 1];

/// The framed response with the status SERVICE_UNKNOWN.
const SERVICE_UNKNOWN: &[u8] = &[0, 0, 0, 0, 2, 0x08, 3];

fn is_for_whole_server(bytes: Bytes) -> Result<bool, Status> {
    // `AuthUserGetRequest` has the same wire format: one string in field 1.
    let request: AuthUserGetRequest = decode(bytes, &FLAT, 1)?;
    Ok(request.name.is_empty())
}

pub(super) fn check(bytes: Bytes) -> Result<Bytes, Status> {
    if is_for_whole_server(bytes)? {
        Ok(Bytes::from_static(SERVING))
    } else {
        Err(Status::new(Code::NotFound, "unknown service"))
    }
}

pub(super) fn list(bytes: Bytes) -> Result<Bytes, Status> {
    // The request has no fields, so any empty message type can validate it.
    let StatusRequest {} = decode(bytes, &FLAT, 1)?;
    Ok(Bytes::from_static(LIST))
}

/// Sends the status once and keeps the stream open. The status does not change while the server runs.
pub(super) fn watch(request: &Request, bytes: Bytes) -> Result<Reply, Status> {
    let status = if is_for_whole_server(bytes)? { SERVING } else { SERVICE_UNKNOWN };
    let first = Chunk { bytes: Bytes::from_static(status), messages: 1 };
    let stream = futures::stream::once(std::future::ready(Ok(first))).chain(futures::stream::pending());
    Ok(AbortSignal::new(request).wrap(stream.boxed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_as_a_whole_serves() {
        assert_eq!(check(Bytes::new()).unwrap(), SERVING);
        assert_eq!(list(Bytes::new()).unwrap(), LIST);
        assert_eq!(
            check(Bytes::from_static(b"\x0a\x0fetcdserverpb.KV")),
            Err(Status::new(Code::NotFound, "unknown service"))
        );
        assert_eq!(check(Bytes::from_static(b"\x0a\x0fetcd")).unwrap_err().code, Code::Internal);
    }
}
