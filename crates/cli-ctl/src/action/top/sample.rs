//! Collects the status and metrics of all members for one refresh of `top`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::StatusCode;
use http_body_util::BodyExt;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use tokio::time::Instant;

use super::metrics::Metrics;
use crate::action::alarm;
use crate::client::Client;
use crate::settings::Settings;
use quorate_cli_common::failure::{Failure, SERVER};

/// The largest `/metrics` page that is read.
const METRICS_BYTES_MAX: usize = 4 << 20;

/// One sample of the cluster's state.
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) cluster_id: u64,
    /// The members, sorted by name.
    pub(super) members: Vec<MemberSample>,
    /// The active alarms, or `None` if the user may not see them.
    pub(super) alarms: Option<Vec<pb::AlarmMember>>,
    /// The number of leases, or `None` if the user may not see it.
    pub(super) leases: Option<usize>,
}

/// A member with its status and metrics.
pub(super) struct MemberSample {
    pub(super) member: pb::Member,
    pub(super) status: Result<pb::StatusResponse, String>,
    /// The metrics, or `None` if the member does not serve them on this connection.
    pub(super) metrics: Option<Metrics>,
}

impl Sample {
    /// Queries all members. A member that does not answer within `timeout` is shown without figures.
    ///
    /// # Errors
    /// No endpoint returns the member list.
    pub(super) async fn take(client: &mut Client, timeout: Duration) -> Result<Self, Failure> {
        let deadline = client.command_deadline();
        let list = client.call(pb::MemberListRequest { linearizable: false }, deadline).await;
        let list = list.map_err(|error| Failure::new(SERVER, error.to_string()))?;
        // If this endpoint fails, the other members are tried.
        client.add_fallback_endpoints(list.members.iter().flat_map(|member| &member.client_urls));
        let timeout = timeout.max(Duration::from_secs(1));
        // Both calls wait for a leader. They get a short deadline, because the page is needed most when there is none.
        let short_deadline = Instant::now() + timeout;
        let short_deadline = Some(deadline.map_or(short_deadline, |deadline| deadline.min(short_deadline)));
        let alarms = client.call(alarm::request(AlarmAction::Get, pb::AlarmMember::default()), short_deadline).await;
        let leases = client.call(pb::LeaseLeasesRequest {}, short_deadline).await;
        // A connection error is shown in the member's row, and not logged.
        let settings = Arc::new(client.settings().quiet());
        let mut members =
            join_all(list.members.into_iter().map(|member| MemberSample::take(&settings, member, timeout))).await;
        members.sort_by(|one, other| one.member.name.cmp(&other.member.name));
        Ok(Self {
            at: Instant::now(),
            cluster_id: list.header.unwrap_or_default().cluster_id,
            members,
            alarms: alarms.ok().map(|reply| reply.alarms),
            leases: leases.ok().map(|reply| reply.leases.len()),
        })
    }

    /// The status of each member that answered.
    fn statuses(&self) -> impl Iterator<Item = &pb::StatusResponse> {
        self.members.iter().filter_map(|sample| sample.status.as_ref().ok())
    }

    /// The member that the newest term names as leader.
    pub(super) fn leader(&self) -> Option<u64> {
        let newest = self.statuses().filter(|status| status.leader != 0).max_by_key(|status| status.raft_term)?;
        Some(newest.leader)
    }

    /// The highest log index of any member.
    pub(super) fn last_index(&self) -> u64 {
        self.statuses().map(|status| status.raft_index).max().unwrap_or(0)
    }

    /// The newest revision of any member.
    pub(super) fn revision(&self) -> i64 {
        self.statuses().filter_map(|status| status.header.as_ref()).map(|header| header.revision).max().unwrap_or(0)
    }
}

impl MemberSample {
    async fn take(settings: &Arc<Settings>, member: pb::Member, timeout: Duration) -> Self {
        if member.client_urls.is_empty() {
            return Self { member, status: Err("not started".to_owned()), metrics: None };
        }
        let result = tokio::time::timeout(timeout, query_member(settings, member.client_urls.clone())).await;
        match result {
            Ok(Ok((status, metrics))) => Self { member, status: Ok(status), metrics },
            Ok(Err(reason)) => Self { member, status: Err(reason), metrics: None },
            Err(_) => Self { member, status: Err("no answer".to_owned()), metrics: None },
        }
    }
}

async fn query_member(
    settings: &Arc<Settings>,
    endpoints: Vec<String>,
) -> Result<(pb::StatusResponse, Option<Metrics>), String> {
    let mut client = Client::of_endpoints(settings, endpoints).await.map_err(|failure| failure.message)?;
    let status = client.call_with_timeout(pb::StatusRequest {}).await.map_err(|error| error.message)?;
    Ok((status, metrics(&mut client).await))
}

/// Fetches the metrics over the gRPC connection. etcd serves them only on a separate connection.
async fn metrics(client: &mut Client) -> Option<Metrics> {
    let channel = client.connection(client.command_deadline()).await.ok()?;
    let response = channel.get("/metrics").await;
    let response = response.ok().filter(|response| response.status() == StatusCode::OK)?;
    let body = http_body_util::Limited::new(response.into_body(), METRICS_BYTES_MAX).collect().await.ok()?;
    std::str::from_utf8(&body.to_bytes()).ok().map(Metrics::parse)
}
