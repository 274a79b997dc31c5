//! Keeps a command from combining a cluster's backup with the view of a gRPC proxy that has `--namespace`.
//!
//! The backup has the keys with the namespace, and the client sees them without it. So the same name stands for other keys.

use quorate_cli_common::failure::Failure;
use quorate_proto::code::Code;
use quorate_proto::quoratepb::HistoryRequest;

use super::server_error::is_refused_by_namespace;
use crate::client::Client;

const IN_NAMESPACE: &str = "the endpoint is a gRPC proxy with --namespace, so the backup has its keys under other names. Name a \
                            member in --endpoints, and put the namespace before the key or prefix";
const SERVER_REFUSALS: [Code; 4] =
    [Code::InvalidArgument, Code::PermissionDenied, Code::FailedPrecondition, Code::Unimplemented];

/// Fails if the client's endpoint is such a proxy, or gives no answer. etcd's proxy does not reveal its namespace.
pub(super) async fn ensure_no_namespace(client: &mut Client) -> Result<(), Failure> {
    // The proxy refuses this method itself. Any refusal of the empty request by a server shows that the call was passed on.
    match client.call_with_timeout(HistoryRequest::default()).await {
        Err(error) if is_refused_by_namespace(&error) => Err(Failure::failed(IN_NAMESPACE)),
        Err(error) if !SERVER_REFUSALS.contains(&error.code) => Err(error.into()),
        _ => Ok(()),
    }
}
