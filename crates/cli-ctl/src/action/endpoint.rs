//! The commands that contact each endpoint separately: `endpoint`, `defrag` and `move-leader`.
//!
//! If one endpoint fails, the others are still asked.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_go_compat::secrets::redact;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::quoratepb::{StatusQuery, StatusQueryReply};
use tokio::time::Instant;

use super::member::MemberArgument;
use super::{alarm, server_error};
use crate::client::{Call, Client};
use crate::invocation::QUORATE_PROGRAM;
use crate::invocation::{Invocation, printer};
use crate::settings::Settings;
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::print::{EndpointHealth, Format, Printable, write_out};
use quorate_cli_common::release::Release;
use quorate_go_compat::duration_text;

/// The beginning of the error of `move-leader` if no endpoint is the leader. `advice` has a hint for it.
pub(crate) const NO_LEADER_ENDPOINT: &str = "no leader endpoint given";

/// The reason why an endpoint is unhealthy.
#[derive(Debug, thiserror::Error)]
pub(super) enum HealthError {
    /// Holds the names of the alarms. As in etcdctl's text, a space follows each.
    #[error("Active Alarm(s): {0}")]
    Alarms(String),
    /// The member's status has an error that only Quorate reports.
    #[error("{0}")]
    WritesBlocked(String),
    /// The connection or a call has failed.
    #[error("{0}")]
    Failed(String),
    #[error("it is a member of another cluster, {cluster_id:x}; most are of {majority:x}")]
    ForeignCluster { cluster_id: u64, majority: u64 },
}

/// The result of one endpoint's health check.
pub(super) struct Probe {
    pub(super) endpoint: String,
    took: Duration,
    /// The endpoint's cluster ID, or the reason why it is unhealthy.
    pub(super) result: Result<u64, HealthError>,
    /// Whether a connection was made, and the login succeeded.
    pub(super) was_reached: bool,
}

impl Probe {
    pub(super) fn health(&self) -> EndpointHealth {
        let error = self.result.as_ref().err().map(|error| redact(&error.to_string()).into_owned());
        EndpointHealth { endpoint: redact(&self.endpoint).into_owned(), took: self.took, error }
    }
}

/// Returns the configured endpoints, or with `--cluster` the client URLs that the members advertise.
async fn endpoints(invocation: &Invocation, settings: &Arc<Settings>) -> Result<Vec<String>, Failure> {
    if !invocation.values.is_set("cluster") {
        return Ok(settings.endpoints.clone());
    }
    Ok(member_list(settings, true).await?.into_iter().flat_map(|member| member.client_urls).collect())
}

/// Fetches the members from the configured endpoints.
pub(super) async fn member_list(settings: &Arc<Settings>, linearizable: bool) -> Result<Vec<pb::Member>, Failure> {
    let client = Client::new(settings).await;
    let mut client = client.map_err(|failure| Failure::failed(failure.message))?;
    let list = client.call_with_timeout(pb::MemberListRequest { linearizable }).await.map_err(|error| {
        let message = format!("failed to fetch endpoints from etcd cluster member list: {error}");
        Failure::failed(message)
    })?;
    Ok(list.members)
}

/// Reads the global flags. With `--cluster`, an invalid flag gives the exit code of a server error.
pub(super) fn settings(invocation: &mut Invocation) -> Result<Arc<Settings>, Failure> {
    invocation.settings().map_err(|failure| match failure.code {
        failure::ARGUMENTS if invocation.values.is_set("cluster") => Failure::failed(failure.message),
        _ => failure,
    })
}

/// Sends a request to one endpoint.
async fn call_endpoint<Request: Call>(
    settings: &Arc<Settings>,
    endpoint: &str,
    request: Request,
) -> Result<Request::Reply, Failure> {
    let mut client = Client::of_endpoints(settings, vec![endpoint.to_owned()]).await?;
    Ok(client.call_with_timeout(request).await?)
}

/// `endpoint health`
pub(crate) async fn health(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut invocation)?;
    let endpoints = endpoints(&invocation, &settings).await?;
    let probes: FuturesUnordered<_> = endpoints.iter().map(|endpoint| probe(&settings, endpoint)).collect();
    // The results are in the order in which the endpoints answered.
    let healths: Vec<EndpointHealth> = probes.map(|probe| probe.health()).collect().await;
    let printer = printer(&settings);
    if settings.format == Format::Simple {
        for health in &healths {
            let line = printer.render(Printable::EndpointHealth(std::slice::from_ref(health)))?;
            match health.error {
                None if settings.release > Release::V3_4 => write_out(&line)?,
                _ => eprint!("{}", String::from_utf8_lossy(&line)),
            }
        }
    } else {
        printer.print(Printable::EndpointHealth(&healths))?;
    }
    if healths.iter().any(|health| health.error.is_some()) {
        return Err(Failure::failed("unhealthy cluster"));
    }
    Ok(())
}

/// Tests whether an endpoint serves linearizable reads and accepts writes.
pub(super) async fn probe(settings: &Arc<Settings>, endpoint: &str) -> Probe {
    let started = Instant::now();
    let (result, was_reached) = match Client::of_endpoints(settings, vec![endpoint.to_owned()]).await {
        Ok(mut client) => (check_health(&mut client).await, client.was_connected()),
        Err(failure) => (Err(HealthError::Failed(failure.message)), false),
    };
    Probe { endpoint: endpoint.to_owned(), took: started.elapsed(), result, was_reached }
}

/// Returns the endpoint's cluster ID, or the reason why it is unhealthy.
async fn check_health(client: &mut Client) -> Result<u64, HealthError> {
    let deadline = client.command_deadline();
    // Any key will do: the answer needs the leader and a quorum. A denied permission counts as an answer.
    match client.call(pb::RangeRequest { key: "health".into(), ..Default::default() }, deadline).await {
        Err(error) if !server_error::is_permission_denied(&error) => {
            return Err(HealthError::Failed(error.to_string()));
        }
        _ => {}
    }
    let listed = client.call(alarm::request(AlarmAction::Get, pb::AlarmMember::default()), deadline).await;
    let listed = listed.map_err(|_| HealthError::Failed("Unable to fetch the alarm list".to_owned()))?;

    // etcd gives its status only to root.
    let status_errors = client.call(pb::StatusRequest {}, deadline).await.ok().map(|status| status.errors);
    write_blocker(&listed.alarms, status_errors.as_deref())
        .map_or(Ok(listed.header.map_or(0, |header| header.cluster_id)), Err)
}

/// Returns why a member accepts no writes, given the cluster's alarms and the errors in its status. A member that
/// reports no errors is not blocked by the alarm of another member that is repairing itself.
fn write_blocker(alarms: &[pb::AlarmMember], status_errors: Option<&[String]>) -> Option<HealthError> {
    if alarms.is_empty() || status_errors.is_some_and(<[String]>::is_empty) {
        return status_errors?
            .iter()
            .find(|error| server_error::is_quorate_specific(error))
            .cloned()
            .map(HealthError::WritesBlocked);
    }
    let names = alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name()));
    Some(HealthError::Alarms(names.collect()))
}

/// `endpoint status`
pub(crate) async fn status(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut invocation)?;
    let mut replies = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&invocation, &settings).await? {
        match call_endpoint(&settings, &endpoint, pb::StatusRequest {}).await {
            Ok(mut reply) => {
                if invocation.program == QUORATE_PROGRAM && settings.format == Format::Table {
                    reply.version.push_str(&release(&settings, &endpoint).await);
                }
                replies.push((redact(&endpoint).into_owned(), reply));
            }
            Err(failure) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({})", failure.message);
                failed = true;
            }
        }
    }
    printer(&settings).print(Printable::EndpointStatus(&replies))?;
    if failed { Err(Failure::failed("")) } else { Ok(()) }
}

/// Returns the suffix for the version in the status table: Quorate's release, or nothing for another server.
async fn release(settings: &Arc<Settings>, endpoint: &str) -> String {
    match call_endpoint(settings, endpoint, StatusQuery { release: true, ..Default::default() }).await {
        Ok(StatusQueryReply { release, .. }) if !release.is_empty() => format!(" (Quorate {release})"),
        _ => String::new(),
    }
}

/// `endpoint hashkv`
pub(crate) async fn hash_kv(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut invocation)?;
    let revision = invocation.values.int("rev");
    let mut replies = Vec::new();
    let mut last_failure = None;
    for endpoint in endpoints(&invocation, &settings).await? {
        match call_endpoint(&settings, &endpoint, pb::HashKvRequest { revision }).await {
            Ok(reply) => replies.push((redact(&endpoint).into_owned(), reply)),
            Err(failure) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({})", failure.message);
                last_failure = Some(failure);
            }
        }
    }
    printer(&settings).print(Printable::EndpointHashKv(&replies))?;
    last_failure.map_or(Ok(()), Err)
}

/// `defrag`
pub(crate) async fn defragment(mut invocation: Invocation) -> Result<(), Failure> {
    invocation.refuse_words_after(0, "name the members in --endpoints, or use --cluster")?;
    if !invocation.values.text("data-dir").is_empty() {
        return quorate_cli_utl::defragment_directory(&invocation.values);
    }

    let settings = settings(&mut invocation)?;
    let mut failed = false;
    for endpoint in endpoints(&invocation, &settings).await? {
        let started = Instant::now();
        let result = call_endpoint(&settings, &endpoint, pb::DefragmentRequest {}).await;
        let took = duration_text(started.elapsed());
        match result {
            Ok(_) => {
                let time = if settings.release >= Release::V3_6 { format!(". took {took}") } else { String::new() };
                write_out(format!("Finished defragmenting etcd member[{}]{time}\n", redact(&endpoint)).as_bytes())?;
            }
            Err(failure) => {
                let reason = failure.message;
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({reason})");
                failed = true;
            }
        }
    }
    if failed { Err(Failure::failed("")) } else { Ok(()) }
}

/// `move-leader`
pub(crate) async fn move_leader(mut invocation: Invocation) -> Result<(), Failure> {
    let [target] = invocation.words() else { return Err(Failure::arguments("move-leader command needs 1 argument")) };
    let target = MemberArgument::read(&invocation, target).map_err(Failure::arguments)?;
    let settings = invocation.settings()?;
    if settings.endpoints.is_empty() {
        Client::new(&settings).await?;
    }
    for endpoint in &settings.endpoints {
        let mut client = Client::of_endpoints(&settings, vec![endpoint.clone()]).await?;
        let deadline = client.command_deadline();
        let status = client.call(pb::StatusRequest {}, deadline).await?;
        let leader = status.leader;
        if status.header.unwrap_or_default().member_id != leader {
            continue;
        }
        let target = target.id(&mut client).await?;
        let reply = client.call(pb::MoveLeaderRequest { target_id: target }, deadline).await?;
        return printer(&settings)
            .print_with_text(&reply, &format!("Leadership transferred from {leader:x} to {target:x}"));
    }
    let message = format!("{NO_LEADER_ENDPOINT} at [{}]", settings.endpoints.join(" "));
    Err(Failure::arguments(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_blocks_writes_unless_the_member_reports_no_errors() {
        let alarms = [pb::AlarmMember { member_id: 1, alarm: pb::AlarmType::Corrupt as i32 }];
        let named = ["memberID:1 alarm:CORRUPT".to_owned()];
        assert!(write_blocker(&alarms, Some(&[])).is_none());
        for status_errors in [None, Some(&named[..])] {
            assert_eq!(write_blocker(&alarms, status_errors).unwrap().to_string(), "Active Alarm(s): CORRUPT ");
        }
    }
}
