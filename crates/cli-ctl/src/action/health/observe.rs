//! Gathers the facts from which the crate `health` judges, at the members' client ports.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::{join, join_all};
use quorate_go_compat::flags::Values;
use quorate_go_compat::secrets::redact;
use quorate_go_compat::{since_1970_ns, word};
use quorate_health::{
    Backup, Cluster, Figures, Finding, Member, PAUSE_LEASES, Report, Role, State, cluster_name, expiry,
};
use quorate_net::tls::{CertificateNames, read_file};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{ActivityRequest, BackupRequest, BackupResponse, LimitStatus, StatusQuery};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::action::endpoint::{HealthError, Probe};
use crate::client::Client;
use crate::settings::Settings;

pub(super) const SETTINGS_PAGE: &str = "/quorate/settings";

/// The answers of one endpoint. A part that it did not give is empty.
#[derive(Default)]
struct Answer {
    member_id: u64,
    /// The ID by which `--only-cluster` names its cluster.
    cluster_name: u64,
    report: Option<Report>,
    listed: Vec<pb::Member>,
    limits: Vec<LimitStatus>,
    backup: Option<Backup>,
    pauses_s: [i64; 3],
}

pub(super) fn now_s() -> i64 {
    since_1970_ns(SystemTime::now()) / 1_000_000_000
}

/// Asks the endpoints that were probed for the details. `listed` is the member list if they come from it, and otherwise empty.
pub(super) async fn cluster(settings: &Arc<Settings>, probes: &[Probe], listed: &[pb::Member]) -> Cluster {
    let answers = join_all(probes.iter().map(|probe| ask(settings, probe))).await;
    let answers: Vec<Answer> = answers.into_iter().map(Option::unwrap_or_default).collect();
    let unstarted = listed.iter().filter(|entry| entry.client_urls.is_empty());
    let unstarted: Vec<Member> = unstarted.map(|entry| Member::listed(entry, State::NotStarted, None)).collect();

    let mut lists = std::iter::once(listed).chain(answers.iter().map(|answer| answer.listed.as_slice()));
    let listed = lists.find(|list| !list.is_empty()).unwrap_or_default();
    let checked = probes.iter().zip(&answers).map(|(probe, answer)| member(probe, answer, listed));

    // The rest comes from the replicated state, so one answer is enough.
    Cluster {
        members: checked.chain(unstarted).collect(),
        listed: listed.to_vec(),
        id: answers.iter().map(|answer| answer.cluster_name).find(|name| *name != 0).unwrap_or(0),
        backup: answers.iter().find_map(|answer| answer.backup.clone()),
        limits: answers
            .iter()
            .map(|answer| &answer.limits)
            .find(|limits| !limits.is_empty())
            .cloned()
            .unwrap_or_default(),
        pauses_s: answers.iter().map(|answer| answer.pauses_s).max().unwrap_or_default(),
        now_s: now_s(),
    }
}

fn member(probe: &Probe, answer: &Answer, listed: &[pb::Member]) -> Member {
    let state = match &probe.result {
        Ok(_) => State::Serving,
        Err(HealthError::Alarms(_)) => State::Alarm,
        Err(HealthError::WritesBlocked(_)) => State::NoWrite,
        Err(HealthError::ForeignCluster { .. }) => State::Foreign,
        Err(HealthError::Failed(_)) if answer.report.is_some() => State::NoRead,
        Err(HealthError::Failed(_)) => State::Unreachable,
    };

    // An endpoint may lack its scheme.
    let address = |url: &str| url.rsplit("://").next().map(str::to_owned);
    let is_at_endpoint =
        |entry: &&pb::Member| entry.client_urls.iter().any(|url| address(url) == address(&probe.endpoint));
    let entry = listed.iter().find(|entry| entry.id == answer.member_id).or_else(|| listed.iter().find(is_at_endpoint));

    let (label, report) = (redact(&probe.endpoint).into_owned(), answer.report.clone());
    match entry {
        Some(entry) => Member { label, ..Member::listed(entry, state, report) },
        None => Member { id: answer.member_id, name: label.clone(), label, role: Role::Voter, state, report },
    }
}

async fn ask(settings: &Arc<Settings>, probe: &Probe) -> Option<Answer> {
    if !probe.was_reached || matches!(probe.result, Err(HealthError::ForeignCluster { .. })) {
        return None;
    }
    let endpoint = &probe.endpoint;
    let mut client = Client::of_endpoints(settings, vec![endpoint.clone()]).await.ok()?;
    let deadline = client.command_deadline();

    // The calls come first, because they renew the token if that is needed. etcd gives its status only to root.
    let status = client.call(pb::StatusRequest {}, deadline).await.ok()?;
    let about = client.call(StatusQuery { release: true, ..Default::default() }, deadline).await.ok();
    let activity = client.call(ActivityRequest { limits: true, ..Default::default() }, deadline).await;
    let (page, metrics) =
        join(client.page(endpoint, SETTINGS_PAGE, deadline), client.page(endpoint, "/metrics", deadline)).await;

    let header = status.header.unwrap_or_default();
    let timeline = about.as_ref().map_or(0, |about| about.timeline);
    let mut answer = Answer {
        member_id: header.member_id,
        cluster_name: cluster_name(timeline, header.cluster_id),
        limits: activity.map(|activity| activity.limits).unwrap_or_default(),
        report: Some(Report {
            leader: status.leader,
            errors: status.errors,
            used_bytes: status.db_size_in_use,
            quota_bytes: status.db_size_quota,
            is_etcd: about.as_ref().is_some_and(|about| about.release.is_empty()),
            warnings: about.map(|about| about.warnings).unwrap_or_default(),
            settings: page.ok().and_then(|page| serde_json::from_str(&page).ok()).unwrap_or_default(),
            figures: Figures::read(&metrics.unwrap_or_default()),
        }),
        ..Answer::default()
    };

    let has_read = !matches!(probe.result, Err(HealthError::Failed(_)));

    // A learner refuses the list, but a replica, which also calls itself a learner, may be the only one that answers.
    if has_read || !status.is_learner || status.leader == 0 {
        let list = client.call(pb::MemberListRequest { linearizable: false }, deadline).await;
        answer.listed = list.map(|list| list.members).unwrap_or_default();
    }

    // Without a quorum, these calls would take until the deadline.
    if has_read {
        answer.backup = client.call(BackupRequest::default(), deadline).await.ok().map(backup);
        for (id, pause_s) in PAUSE_LEASES.into_iter().zip(&mut answer.pauses_s) {
            let lease = client.call(pb::LeaseTimeToLiveRequest { id, keys: false }, deadline).await;
            *pause_s = lease.map_or(0, |lease| lease.ttl);
        }
    }
    Some(answer)
}

fn backup(status: BackupResponse) -> Backup {
    let state = status.state.unwrap_or_default();
    let problem = state.mark.unwrap_or_default().problem;
    Backup { series: state.series.unwrap_or_default(), problem, warnings: status.warnings }
}

/// Checks the certificate of this client, and the certificate authority that it trusts.
pub(super) fn own_certificates(flags: &Values) -> Vec<Finding> {
    let ends = |flag: &str| {
        // A pipe was read when the command began, and opening it again could block.
        let file = Some(PathBuf::from(word::os_string(flags.text(flag)))).filter(|path| path.is_file());
        let pem = file.and_then(|file| read_file(&file).ok()).unwrap_or_default();
        let certificates = CertificateDer::pem_slice_iter(&pem).map_while(Result::ok);
        let names: Vec<_> = certificates.filter_map(|der| CertificateNames::read(&der)).collect();
        names.into_iter().map(|names| names.not_after)
    };

    // A chain is valid until its first certificate expires, and a CA bundle until its last one does.
    let files = [("cert", "certificate", ends("cert").min()), ("cacert", "CA certificate", ends("cacert").max())];
    let warning = |(flag, what, end): (&str, &str, Option<i64>)| {
        Some(Finding::warning(&format!("the {what} in {} {}: replace it", flags.text(flag), expiry(end?, now_s())?)))
    };
    files.into_iter().filter_map(warning).collect()
}
