//! The commands that contact each endpoint separately: `endpoint`, `defrag` and `move-leader`.
//!
//! If one endpoint fails, the others are still asked.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::quoratepb::{RevisionAnswer, RevisionQuestion};
use tokio::time::Instant;

use super::member::MemberWord;
use super::{alarm, warnings};
use crate::client::{Call, Client, OWN_ERROR};
use crate::invocation::OWN_PROGRAM;
use crate::invocation::{Invocation, printer};
use crate::settings::Settings;
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::{EndpointHealth, Format, Printable, write_out};
use quorate_go_compat::duration_text;

/// The shortest pause between two rounds of `health --watch`.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// What a server says to a user that may not read the key by which health is probed: it works.
const PERMISSION_DENIED: &str = "etcdserver: permission denied";
/// The beginning of the error for an endpoint that has an alarm, in etcd's words.
const ALARMS: &str = "Active Alarm(s): ";

/// The endpoints of the settings, or with `--cluster` those that the members advertise.
async fn endpoints(run: &Invocation, settings: &Arc<Settings>) -> Result<Vec<String>, Failure> {
    if !run.values.is_set("cluster") {
        return Ok(settings.endpoints.clone());
    }
    let client = Client::new(settings).await;
    let mut client = client.map_err(|failure| Failure::failed(failure.message))?;
    let members = client.ask(pb::MemberListRequest { linearizable: true }).await.map_err(|error| {
        let message = format!("failed to fetch endpoints from etcd cluster member list: {error}");
        Failure::failed(message)
    })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

/// The global flags of a command that takes `--cluster`: with it, what is wrong with them has the code of a refusal.
fn settings(run: &mut Invocation) -> Result<Arc<Settings>, Failure> {
    run.settings().map_err(|failure| match failure.code {
        failure::ARGUMENTS if run.values.is_set("cluster") => Failure::failed(failure.message),
        _ => failure,
    })
}

/// Asks one endpoint.
async fn ask<Request: Call>(
    settings: &Arc<Settings>,
    endpoint: &str,
    request: Request,
) -> Result<Request::Reply, Failure> {
    let mut client = Client::of_endpoints(settings, vec![endpoint.to_owned()]).await?;
    Ok(client.ask(request).await?)
}

/// `endpoint health`
pub(crate) async fn health(mut run: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut run)?;
    let endpoints = endpoints(&run, &settings).await?;
    let probes: FuturesUnordered<_> = endpoints.iter().map(|endpoint| probe(&settings, endpoint)).collect();
    // In the order in which they answered.
    let healths: Vec<EndpointHealth> = probes.map(|(health, _)| health).collect().await;
    let printer = printer(&settings);
    if settings.format == Format::Simple {
        for health in &healths {
            let line = printer.render(Printable::EndpointHealth(std::slice::from_ref(health)))?;
            match health.error {
                None => write_out(&line)?,
                Some(_) => eprint!("{}", String::from_utf8_lossy(&line)),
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

/// `health`: prints one verdict for all endpoints, and repeats it with `--watch`.
pub(crate) async fn cluster_health(mut run: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut run)?;
    let mut endpoints = endpoints(&run, &settings).await?;
    let follows_members = run.values.is_set("cluster");
    let printer = printer(&settings);
    let mut interrupt = Interrupt::listen()?;
    let quiet = Arc::new(settings.quiet());
    let mut shown: Option<Vec<(String, bool)>> = None;
    loop {
        let probes = futures::future::join_all(endpoints.iter().map(|endpoint| {
            // Why one cannot be reached is told as it goes down, and not in each round until it is back.
            let was_down = shown.iter().flatten().any(|(known, is_well)| known == endpoint && !is_well);
            probe(if was_down { &quiet } else { &settings }, endpoint)
        }));
        let listing = async { if follows_members { members(&quiet, &endpoints).await } else { None } };
        let (probed, listed) = tokio::select! {
            answers = futures::future::join(probes, listing) => answers,
            () = interrupt.wait() => return Ok(()),
        };
        let listed = listed.unwrap_or_default();
        let advertised: Vec<String> = listed.iter().flat_map(|member| member.client_ur_ls.clone()).collect();
        if !advertised.is_empty() && advertised != endpoints {
            endpoints = advertised;
            continue;
        }

        let mut healths = one_cluster(probed);
        healths.extend(listed.iter().filter_map(unstarted_voter));
        let state: Vec<Option<&str>> = healths.iter().map(|health| health.error.as_deref()).collect();
        let word = match state.iter().filter(|error| error.is_none()).count() {
            0 => "unhealthy",
            healthy if healthy < state.len() => "degraded",
            _ => "healthy",
        };
        // Reasons name times and addresses; only who is well and who is not is news.
        let news: Vec<_> = healths.iter().map(|health| (health.endpoint.clone(), health.error.is_none())).collect();
        if shown.as_ref() != Some(&news) {
            printer.print(Printable::EndpointHealth(&healths))?;
            for warning in warnings::gather(&quiet, &run.values, &answering(&healths)).await {
                eprintln!("{warning}");
            }
            if settings.format == Format::Simple {
                write_out(format!("cluster is {word}\n").as_bytes())?;
            }
            shown = Some(news);
        }
        if !run.values.is_set("watch") {
            let failure = Failure::failed(format!("the cluster is {word}"));
            return if word == "healthy" { Ok(()) } else { Err(failure) };
        }
        tokio::select! {
            () = tokio::time::sleep(run.values.duration("interval").max(INTERVAL_MIN)) => {}
            () = interrupt.wait() => return Ok(()),
        }
    }
}

/// Asks these endpoints for today's members. Returns `None` if no quorum answers.
async fn members(settings: &Arc<Settings>, endpoints: &[String]) -> Option<Vec<pb::Member>> {
    let mut client = Client::of_endpoints(settings, endpoints.to_vec()).await.ok()?;
    Some(client.ask(pb::MemberListRequest { linearizable: true }).await.ok()?.members)
}

/// Such a member has no endpoint yet, but the quorum counts it.
fn unstarted_voter(member: &pb::Member) -> Option<EndpointHealth> {
    (member.client_ur_ls.is_empty() && !member.is_learner).then(|| EndpointHealth {
        endpoint: member.peer_ur_ls.join(","),
        took: Duration::ZERO,
        error: Some("this voter was added, and has never started".to_owned()),
    })
}

/// Returns the endpoints that can be asked for warnings. The cause of an alarm may be a quota that differs.
fn answering(healths: &[EndpointHealth]) -> Vec<&str> {
    let answers = |health: &&EndpointHealth| {
        health.error.as_ref().is_none_or(|error| error.starts_with(ALARMS) || error.starts_with(OWN_ERROR))
    };
    healths.iter().filter(answers).map(|health| health.endpoint.as_str()).collect()
}

/// Members of different clusters may each be well; who asks them together takes them for one. Most of them are right.
fn one_cluster(probed: Vec<(EndpointHealth, Option<u64>)>) -> Vec<EndpointHealth> {
    let clusters: Vec<u64> = probed.iter().filter_map(|(_, cluster)| *cluster).collect();
    let count = |cluster: u64| clusters.iter().filter(|other| **other == cluster).count();
    // Of several that are as large the first one, hence backwards.
    let Some(usual) = clusters.iter().rev().copied().max_by_key(|cluster| count(*cluster)) else {
        return probed.into_iter().map(|(health, _)| health).collect();
    };
    let judge = |(health, cluster): (EndpointHealth, Option<u64>)| match cluster.filter(|cluster| *cluster != usual) {
        Some(other) => {
            let error = format!("it is a member of another cluster, {other:x}; most are of {usual:x}");
            EndpointHealth { error: Some(error), ..health }
        }
        None => health,
    };
    probed.into_iter().map(judge).collect()
}

/// Finds out whether an endpoint can read at its cluster's newest state and takes writes; then also which cluster that
/// is.
async fn probe(settings: &Arc<Settings>, endpoint: &str) -> (EndpointHealth, Option<u64>) {
    let started = Instant::now();
    let (cluster, error) = match ask_health(settings, endpoint).await {
        Ok(cluster) => (Some(cluster), None),
        Err(error) => (None, Some(error)),
    };
    (EndpointHealth { endpoint: endpoint.to_owned(), took: started.elapsed(), error }, cluster)
}

/// The endpoint's cluster, or what is wrong.
async fn ask_health(settings: &Arc<Settings>, endpoint: &str) -> Result<u64, String> {
    let client = Client::of_endpoints(settings, vec![endpoint.to_owned()]).await;
    let mut client = client.map_err(|failure| failure.message)?;
    let deadline = client.command_deadline();
    // Any key will do: the answer needs the leader and a quorum.
    match client.call(pb::RangeRequest { key: "health".into(), ..Default::default() }, deadline).await {
        Err(error) if error.message != PERMISSION_DENIED => return Err(error.to_string()),
        _ => {}
    }
    let listed = client.call(alarm::request(AlarmAction::Get, pb::AlarmMember::default()), deadline).await;
    let listed = listed.map_err(|_| "Unable to fetch the alarm list".to_owned())?;

    // etcd gives its status only to root.
    let obstacles = client.call(pb::StatusRequest {}, deadline).await.ok().map(|status| status.errors);
    hindrance(&listed.alarms, obstacles.as_deref()).map_or(Ok(listed.header.map_or(0, |header| header.cluster_id)), Err)
}

/// Returns why a member takes no writes, given the cluster's alarms and the errors of its status. A member that names
/// none is not hindered by the alarm of another one that repairs itself.
fn hindrance(alarms: &[pb::AlarmMember], obstacles: Option<&[String]>) -> Option<String> {
    if alarms.is_empty() || obstacles.is_some_and(<[String]>::is_empty) {
        return obstacles?.iter().find(|error| error.starts_with(OWN_ERROR)).cloned();
    }
    let names = alarms.iter().map(|alarm| format!("{} ", alarm.alarm().as_str_name()));
    Some(format!("{ALARMS}{}", names.collect::<String>()))
}

/// `endpoint status`
pub(crate) async fn status(mut run: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut run)?;
    let mut replies = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&run, &settings).await? {
        match ask(&settings, &endpoint, pb::StatusRequest {}).await {
            Ok(mut reply) => {
                if run.program == OWN_PROGRAM && settings.format == Format::Table {
                    reply.version.push_str(&release(&settings, &endpoint).await);
                }
                replies.push((endpoint, reply));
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

/// What follows etcd's version where people read it: the release, if the server is ours.
async fn release(settings: &Arc<Settings>, endpoint: &str) -> String {
    match ask(settings, endpoint, RevisionQuestion { release: true, ..Default::default() }).await {
        Ok(RevisionAnswer { release, .. }) if !release.is_empty() => format!(" (Quorate {release})"),
        _ => String::new(),
    }
}

/// `endpoint hashkv`
pub(crate) async fn hash_kv(mut run: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut run)?;
    let revision = run.values.int("rev");
    let mut replies = Vec::new();
    let mut last_failure = None;
    for endpoint in endpoints(&run, &settings).await? {
        match ask(&settings, &endpoint, pb::HashKvRequest { revision }).await {
            Ok(reply) => replies.push((endpoint, reply)),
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
pub(crate) async fn defragment(mut run: Invocation) -> Result<(), Failure> {
    let settings = settings(&mut run)?;
    let mut failed = false;
    for endpoint in endpoints(&run, &settings).await? {
        let started = Instant::now();
        let result = ask(&settings, &endpoint, pb::DefragmentRequest {}).await;
        let took = duration_text(started.elapsed());
        match result {
            Ok(_) => {
                let line = format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n");
                write_out(line.as_bytes())?;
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
pub(crate) async fn move_leader(mut run: Invocation) -> Result<(), Failure> {
    let [target] = run.words() else { return Err(Failure::arguments("move-leader command needs 1 argument")) };
    let target = MemberWord::read(&run, target).map_err(Failure::arguments)?;
    let settings = run.settings()?;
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
        return printer(&settings).tell(&reply, &format!("Leadership transferred from {leader:x} to {target:x}"));
    }
    let message = format!("no leader endpoint given at [{}]", settings.endpoints.join(" "));
    Err(Failure::arguments(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_hinders_a_member_unless_its_status_says_otherwise() {
        let alarms = [pb::AlarmMember { member_id: 1, alarm: pb::AlarmType::Corrupt as i32 }];
        let named = ["memberID:1 alarm:CORRUPT".to_owned()];
        assert_eq!(hindrance(&alarms, Some(&[])), None);
        for obstacles in [None, Some(&named[..])] {
            assert_eq!(hindrance(&alarms, obstacles).as_deref(), Some("Active Alarm(s): CORRUPT "));
        }
    }
}
