//! `--only-cluster`: binds a command that was printed for one cluster to that cluster.
//!
//! The shell into which a user pastes the command may point at any cluster. Clusters with equal flags have equal cluster IDs, so
//! a cluster is named by the random ID of its timeline. Only a cluster without one, such as etcd, is named by its cluster ID.

use quorate_cli_common::failure::{CallError, Failure};
use quorate_go_compat::flags::{Flag, Kind, Values};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{StatusQuery, StatusQueryReply};

use crate::client::{Client, Deadline};

const NAME: &str = "only-cluster";

pub(crate) const ONLY_CLUSTER: Flag =
    Flag::new(NAME, Kind::Text, "refuse to run unless the endpoints lead to the cluster with this ID");

/// Returns the ID that names the client's cluster.
async fn cluster_name(client: &mut Client) -> Result<u64, CallError> {
    match about(client, client.command_deadline()).await?.timeline {
        0 => cluster_id(client).await,
        timeline => Ok(timeline),
    }
}

/// Returns what a member says about its release and its timeline. The answer of etcd is empty.
pub(super) async fn about(client: &mut Client, deadline: Deadline) -> Result<StatusQueryReply, CallError> {
    match client.call(StatusQuery { release: true, ..StatusQuery::default() }, deadline).await {
        // etcd shows its status only to root.
        Err(error) if super::server_error::is_permission_denied(&error) => Ok(StatusQueryReply::default()),
        answer => answer,
    }
}

/// Returns the cluster ID. It needs no permission, and at a member also no quorum.
async fn cluster_id(client: &mut Client) -> Result<u64, CallError> {
    let id_in = |header: Option<pb::ResponseHeader>| header.unwrap_or_default().cluster_id;
    match id_in(client.call_with_timeout(pb::MemberListRequest::default()).await?.header) {
        // A gRPC proxy answers MemberList itself, without the ID, but passes this call on.
        0 => Ok(id_in(client.call_with_timeout(pb::LeaseTimeToLiveRequest::default()).await?.header)),
        id => Ok(id),
    }
}

/// Returns the flag that binds a command to the client's cluster.
///
/// # Errors
/// A call fails.
pub(super) async fn flag_for(client: &mut Client) -> Result<String, CallError> {
    Ok(format!("--{NAME}={:016x}", cluster_name(client).await?))
}

/// Fails if the flag names another cluster than the client's, or if that cannot be found out.
pub(super) async fn ensure_cluster(client: &mut Client, values: &Values) -> Result<(), Failure> {
    let Some(text) = values.given(NAME) else { return Ok(()) };
    let wanted = u64::from_str_radix(text, 16)
        .map_err(|_| Failure::arguments(format!("--{NAME} needs an ID in hexadecimal digits, not {text:?}")))?;

    // The command may have been printed by a member of a release that reports no timeline.
    let found = cluster_name(client).await?;
    if wanted == found || wanted == cluster_id(client).await? {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "this command is for the cluster {wanted:016x}, but {} leads to the cluster {found:016x}. Nothing was changed. Point \
         --endpoints or ETCDCTL_ENDPOINTS at the right cluster. A recovery also changes a cluster's ID",
        client.endpoint()
    )))
}
