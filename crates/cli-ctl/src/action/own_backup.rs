//! Tells whether a backup has the same keys and revisions as the cluster that a command talks to.

use quorate_backup::catalog::StoredSeries;
use quorate_cli_common::failure::Failure;
use quorate_proto::etcdserverpb as pb;

use super::only_cluster::about;
use crate::client::Client;

const THROUGH_PROXY: &str = "the endpoint is a gRPC proxy, behind which keys may have other names than in the backup. Name a member in \
                             --endpoints. If the proxy has a --namespace, put that before the key or prefix";

/// What a cluster has in common with the series of its own backup.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    pub(super) cluster_id: u64,
    /// 0 if the server reports none, as etcd does.
    timeline: u64,
}

impl Identity {
    /// Fails at any gRPC proxy, because a proxy does not reveal its namespace.
    pub(super) async fn of(client: &mut Client) -> Result<Self, Failure> {
        // A proxy answers this call itself, without the cluster ID.
        let header = client.call_with_timeout(pb::MemberListRequest::default()).await?.header;
        match header.unwrap_or_default().cluster_id {
            0 => Err(Failure::failed(THROUGH_PROXY)),
            cluster_id => Ok(Self { cluster_id, timeline: about(client, client.command_deadline()).await?.timeline }),
        }
    }

    /// The cluster ID is not enough, because equal flags give equal IDs.
    pub(super) fn has_written(self, series: &StoredSeries) -> bool {
        series.manifest.as_ref().is_some_and(|manifest| {
            manifest.cluster_id == self.cluster_id
                && [0, manifest.timeline.unwrap_or_default().id].contains(&self.timeline)
        })
    }
}
