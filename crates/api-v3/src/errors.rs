//! Adapts errors to what etcd returns for each method. The same failure has a different text in a streaming call, and a different
//! code in the lock and election services.

use bytes::Bytes;
use quorate_net::grpc::failure::STOPPED;
use quorate_net::grpc::request::decode;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::Message;
use quorate_proto::method::{Kind, Method};

/// Decodes one message of a client's stream. The decoded message is not counted against the connection's memory limit,
/// because the caller uses and drops it at once.
pub(super) fn decode_streamed<M: Message + Default>(method: Method, bytes: Bytes) -> Result<M, Status> {
    decode(bytes, method.shape(), 1).map_err(|status| adapt_decode_error(method, status))
}

/// Adapts a decoding error to the kind of the method: gRPC-Go uses a different text for streaming methods.
pub(super) fn adapt_decode_error(method: Method, status: Status) -> Status {
    match status.message.strip_prefix("grpc: error unmarshalling request: ") {
        Some(reason) if method.kind() != Kind::Unary => {
            Status::new(status.code, format!("grpc: failed to unmarshal the received message: {reason}"))
        }
        _ => status,
    }
}

/// Returns the error that etcd would send for `method`. etcd's lock and election services keep an error's text, but
/// replace its gRPC code with `Unknown`. Only the error `STOPPED` (the server is stopping) keeps its code. Errors of
/// other services are returned unchanged.
pub(super) fn adapt_error(method: Method, status: Status) -> Status {
    let is_untyped = [Method::Lock.service(), Method::Campaign.service()].contains(&method.service());
    if is_untyped && status != STOPPED { Status { code: Code::Unknown, ..status } } else { status }
}
