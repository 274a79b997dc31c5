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

/// Bytes of a page of metrics at the most.
const METRICS_BYTES_MAX: usize = 4 << 20;

/// One sample of the cluster's state.
pub(super) struct Look {
    pub(super) at: Instant,
    pub(super) cluster_id: u64,
    /// The members, sorted by name.
    pub(super) members: Vec<MemberLook>,
    /// The active alarms, or `None` if the user may not see them.
    pub(super) alarms: Option<Vec<pb::AlarmMember>>,
    /// How many leases there are; `None`: the caller may not see it.
    pub(super) leases: Option<usize>,
}

/// A member, and what it answered.
pub(super) struct MemberLook {
    pub(super) member: pb::Member,
    pub(super) status: Result<pb::StatusResponse, String>,
    /// `None`: the member does not serve them on this connection.
    pub(super) metrics: Option<Metrics>,
}

impl Look {
    /// Queries all members. A member that does not answer within `limit` is shown without figures.
    ///
    /// # Errors
    /// No endpoint says who the members are.
    pub(super) async fn take(client: &mut Client, limit: Duration) -> Result<Self, Failure> {
        let deadline = client.command_deadline();
        let list = client.call(pb::MemberListRequest { linearizable: false }, deadline).await;
        let list = list.map_err(|error| Failure::new(SERVER, error.to_string()))?;
        // Should this endpoint end, the others are asked.
        client.reach_also(list.members.iter().flat_map(|member| &member.client_ur_ls));
        let limit = limit.max(Duration::from_secs(1));
        // Both wait for a leader, and it is without one that the page is wanted most.
        let soon = Instant::now() + limit;
        let soon = Some(deadline.map_or(soon, |deadline| deadline.min(soon)));
        let alarms = client.call(alarm::request(AlarmAction::Get, pb::AlarmMember::default()), soon).await;
        let leases = client.call(pb::LeaseLeasesRequest {}, soon).await;
        // What does not answer is shown with its member, not beside the page.
        let settings = Arc::new(client.settings().quiet());
        let mut members =
            join_all(list.members.into_iter().map(|member| MemberLook::take(&settings, member, limit))).await;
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
        self.members.iter().filter_map(|look| look.status.as_ref().ok())
    }

    /// The member that the newest term names as leader.
    pub(super) fn leader(&self) -> Option<u64> {
        let newest = self.statuses().filter(|status| status.leader != 0).max_by_key(|status| status.raft_term)?;
        Some(newest.leader)
    }

    /// The highest index that anybody's log has.
    pub(super) fn last_index(&self) -> u64 {
        self.statuses().map(|status| status.raft_index).max().unwrap_or(0)
    }

    /// The newest revision that anybody has.
    pub(super) fn revision(&self) -> i64 {
        self.statuses().filter_map(|status| status.header.as_ref()).map(|header| header.revision).max().unwrap_or(0)
    }
}

impl MemberLook {
    async fn take(settings: &Arc<Settings>, member: pb::Member, limit: Duration) -> Self {
        if member.client_ur_ls.is_empty() {
            return Self { member, status: Err("not started".to_owned()), metrics: None };
        }
        let asked = tokio::time::timeout(limit, ask(settings, member.client_ur_ls.clone())).await;
        match asked {
            Ok(Ok((status, metrics))) => Self { member, status: Ok(status), metrics },
            Ok(Err(reason)) => Self { member, status: Err(reason), metrics: None },
            Err(_) => Self { member, status: Err("no answer".to_owned()), metrics: None },
        }
    }
}

async fn ask(
    settings: &Arc<Settings>,
    endpoints: Vec<String>,
) -> Result<(pb::StatusResponse, Option<Metrics>), String> {
    let mut client = Client::of_endpoints(settings, endpoints).await.map_err(|failure| failure.message)?;
    let status = client.ask(pb::StatusRequest {}).await.map_err(|error| error.message)?;
    Ok((status, metrics(&mut client).await))
}

/// The metrics over the connection that the calls use; etcd serves them on another one only.
async fn metrics(client: &mut Client) -> Option<Metrics> {
    let channel = client.connection(client.command_deadline()).await.ok()?;
    let response = channel.get("/metrics").await;
    let response = response.ok().filter(|response| response.status() == StatusCode::OK)?;
    let body = http_body_util::Limited::new(response.into_body(), METRICS_BYTES_MAX).collect().await.ok()?;
    std::str::from_utf8(&body.to_bytes()).ok().map(Metrics::parse)
}
