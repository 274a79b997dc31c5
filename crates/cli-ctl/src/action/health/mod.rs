//! `health`: checks the endpoints, and prints the verdict and the remedies that the crate `health` derives from that.

mod observe;
mod support_file;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::{EndpointHealth, Format, Printable, write_out};
use quorate_go_compat::flags::Values;
use quorate_go_compat::secrets::redact;
use quorate_health::{Assessment, Finding, Tone, Verdict, assess};
use quorate_proto::etcdserverpb as pb;

use self::support_file::SupportFile;
use super::endpoint::{self, HealthError, Probe, member_list, probe};
use crate::client::Client;
use crate::invocation::{Invocation, printer};
use crate::settings::Settings;

/// The shortest pause between two rounds of `--watch`.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// `health`: prints one verdict for all endpoints, and repeats it with `--watch`.
pub(crate) async fn health(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = endpoint::settings(&mut invocation)?;
    let mut file = SupportFile::create(&invocation.values)?;
    let follows_members = invocation.values.is_set("cluster") || file.is_some();

    // An endpoint with a quorum has the current list. If there is none, a member gives its own.
    let quiet = Arc::new(settings.quiet());
    let mut listed = Vec::new();
    if follows_members {
        let first_list = match member_list(&quiet, true).await {
            Err(_) => member_list(&settings, false).await,
            confirmed => confirmed,
        };
        match (first_list, &mut file) {
            (Ok(members), _) => listed = members,
            (Err(failure), Some(file)) => file.note_missing("the member list", &failure.message),
            (Err(failure), None) => return Err(failure),
        }
    }

    let printer = printer(&settings);
    let mut interrupt = Interrupt::listen()?;
    let mut shown: Option<Vec<(String, bool)>> = None;
    let mut verdict = Verdict::Unhealthy;
    loop {
        let endpoints = Some(client_urls(&listed)).filter(|urls| !urls.is_empty());
        let endpoints = endpoints.unwrap_or_else(|| settings.endpoints.clone());
        let probes = join_all(endpoints.iter().map(|endpoint| {
            // A connection error is logged when an endpoint goes down, and not again in each round.
            let was_down = shown.iter().flatten().any(|(known, is_healthy)| *known == redact(endpoint) && !is_healthy);
            probe(if was_down { &quiet } else { &settings }, endpoint)
        }));
        let listing = async { if follows_members { members(&quiet, &endpoints).await } else { None } };
        let (mut probed, current_list) = tokio::select! {
            answers = join(probes, listing) => answers,
            () = interrupt.wait() => return Ok(()),
        };
        if let Some(members) = current_list.filter(|members| !client_urls(members).is_empty()) {
            listed = members;
            if client_urls(&listed) != endpoints {
                continue;
            }
        }

        flag_foreign_members(&mut probed);
        let mut healths: Vec<EndpointHealth> = probed.iter().map(Probe::health).collect();
        healths.extend(listed.iter().filter_map(unstarted_voter));

        // Error texts contain times and addresses, so only a change between healthy and unhealthy prints a new report.
        let current: Vec<_> = healths.iter().map(|health| (health.endpoint.clone(), health.error.is_none())).collect();
        if shown.as_ref() != Some(&current) {
            printer.print(Printable::EndpointHealth(&healths))?;
            let assessment = judge(&quiet, &invocation.values, &probed, &listed).await;
            print(&assessment, settings.format)?;
            if let Some(file) = file.take() {
                file.write(&quiet, &probed, &healths, &assessment).await?;
            }
            (shown, verdict) = (Some(current), assessment.verdict);
        }

        if !invocation.values.is_set("watch") {
            let failure = Failure::failed(format!("the cluster is {}", verdict.word()));
            return if verdict == Verdict::Healthy { Ok(()) } else { Err(failure) };
        }
        tokio::select! {
            () = tokio::time::sleep(invocation.values.duration("interval").max(INTERVAL_MIN)) => {}
            () = interrupt.wait() => return Ok(()),
        }
    }
}

/// Returns the alarms and the risks that `health` finds at these endpoints, as lines for the operator.
pub(super) async fn warnings(settings: &Arc<Settings>, flags: &Values, endpoints: &[String]) -> Vec<String> {
    let probes = join_all(endpoints.iter().map(|endpoint| probe(settings, endpoint))).await;
    judge(settings, flags, &probes, &[]).await.findings.iter().map(Finding::lines).collect()
}

async fn judge(settings: &Arc<Settings>, flags: &Values, probes: &[Probe], listed: &[pb::Member]) -> Assessment {
    let mut assessment = assess(&observe::cluster(settings, probes, listed).await);
    assessment.findings.extend(observe::own_certificates(flags));
    assessment
}

/// Scripts read the standard output, so it has only the verdict, and the explanations go to the standard error.
fn print(assessment: &Assessment, format: Format) -> Result<(), Failure> {
    for finding in assessment.all_findings() {
        eprintln!("{}", redact(&finding.lines()));
    }
    if format != Format::Simple {
        return Ok(());
    }

    if assessment.tone != Tone::Good {
        eprintln!("Summary: {}", assessment.summary);
    }
    write_out(format!("cluster is {}\n", assessment.verdict.word()).as_bytes())
}

fn client_urls(members: &[pb::Member]) -> Vec<String> {
    members.iter().flat_map(|member| member.client_urls.clone()).collect()
}

/// Fetches the current members from these endpoints. Returns `None` if no quorum answers.
async fn members(settings: &Arc<Settings>, endpoints: &[String]) -> Option<Vec<pb::Member>> {
    let mut client = Client::of_endpoints(settings, endpoints.to_vec()).await.ok()?;
    Some(client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await.ok()?.members)
}

/// Reports a voter that has never started as unhealthy. It has no endpoint yet, but counts toward the quorum.
fn unstarted_voter(member: &pb::Member) -> Option<EndpointHealth> {
    (member.client_urls.is_empty() && !member.is_learner).then(|| EndpointHealth {
        endpoint: member.peer_urls.join(","),
        took: Duration::ZERO,
        error: Some("this voter has never started, or still runs etcd".to_owned()),
    })
}

/// Marks an endpoint as unhealthy if its cluster ID differs from the most common one. Each member may be healthy by
/// itself, but a client of all these endpoints would treat them as one cluster.
fn flag_foreign_members(probes: &mut [Probe]) {
    let clusters: Vec<u64> = probes.iter().filter_map(|probe| probe.result.as_ref().ok().copied()).collect();
    let count = |cluster: u64| clusters.iter().filter(|other| **other == cluster).count();
    // `max_by_key` returns the last maximum, so the reversal lets the first cluster win a tie.
    let Some(majority) = clusters.iter().rev().copied().max_by_key(|cluster| count(*cluster)) else { return };

    for probe in probes {
        if let Ok(cluster_id) = probe.result
            && cluster_id != majority
        {
            probe.result = Err(HealthError::ForeignCluster { cluster_id, majority });
        }
    }
}
