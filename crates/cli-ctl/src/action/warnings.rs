//! The warnings of `health`: risks in a cluster that is still available.
//!
//! Invariant: a warning rests on what a member has reported. A member that cannot report something, because of its
//! release or the caller's permissions, is left out of that comparison. No warning changes the exit code.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::{join, join_all};
use quorate_go_compat::flags::Values;
use quorate_go_compat::{since_1970_ns, time_text, word};
use quorate_net::tls::{CertificateNames, read_file};
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, StatusRequest};
use quorate_proto::quoratepb::{BackupRequest, BackupResponse, StatusQuery};
use quorate_store::lock_pause::PAUSE_S_MIN;
use quorate_store::meta::timeline::{CLOCK_LEASE, CLOCK_S, PAUSE_LEASE, QUEUE_LEASE};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::client::{Client, metric};
use crate::settings::Settings;

/// A certificate expires soon if it has less time left. The alert `QuorateCertificateEndsSoon` has the same limit.
const EXPIRES_SOON_S: i64 = 14 * 24 * 3_600;
/// With less free space, a member spends its reserve or is about to.
const DISK_FREE_BYTES_MIN: f64 = 4e6;
const SETTINGS_PAGE: &str = "/quorate/settings";

/// What one member says about itself. A part that the member did not give is empty.
struct Report {
    endpoint: String,
    /// The warnings that the member gives about its own configuration.
    config_warnings: Vec<String>,
    /// The settings that all members should have in common, by the names of their flags.
    settings: BTreeMap<String, String>,
    backup: Option<BackupResponse>,
    /// The remaining times of the leases that pause all locks, queues, and queues with long TTLs, s.
    pauses_s: [i64; 3],
    metrics: String,
}

/// Asks the members at `endpoints`, and returns the lines to print. `flags` name the caller's own certificates.
pub(super) async fn gather(settings: &Arc<Settings>, flags: &Values, endpoints: &[&str]) -> Vec<String> {
    let reports = join_all(endpoints.iter().map(|endpoint| report(settings, endpoint))).await;
    let reports: Vec<Report> = reports.into_iter().flatten().collect();
    let now_s = since_1970_ns(SystemTime::now()) / 1_000_000_000;

    let mut of_members: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for report in &reports {
        for warning in
            report.config_warnings.iter().cloned().chain(member_certificates(report, now_s)).chain(full_disk(report))
        {
            of_members.entry(warning).or_default().push(&report.endpoint);
        }
    }
    let of_cluster =
        [differences(&reports), backup(&reports), lock_pause(&reports), own_certificates(flags, now_s)].concat();

    let of_members = of_members.iter().map(|(text, endpoints)| format!("Warning for {}: {text}", endpoints.join(", ")));
    of_members.chain(of_cluster.iter().map(|text| format!("Warning: {text}"))).collect()
}

async fn report(settings: &Arc<Settings>, endpoint: &str) -> Option<Report> {
    let mut client = Client::of_endpoints(settings, vec![endpoint.to_owned()]).await.ok()?;
    let deadline = client.command_deadline();

    // The calls come first, because they renew the token if that is needed.
    let config_warnings = client.call(StatusQuery { release: true, ..Default::default() }, deadline).await;
    let status = client.call(StatusRequest {}, deadline).await;
    let backup = client.call(BackupRequest::default(), deadline).await.ok();
    let (page, metrics) =
        join(client.page(endpoint, SETTINGS_PAGE, deadline), client.page(endpoint, "/metrics", deadline)).await;

    // Only the leader knows these, so they come last: without one, the calls take until the deadline.
    let mut pauses_s = [0; 3];
    for (id, pause_s) in [PAUSE_LEASE, QUEUE_LEASE, CLOCK_LEASE].into_iter().zip(&mut pauses_s) {
        *pause_s = client.call(LeaseTimeToLiveRequest { id, keys: false }, deadline).await.map_or(0, |lease| lease.ttl);
    }

    // Every release has its quota in its status. etcd before 3.6 leaves the field at 0.
    let mut settings: BTreeMap<String, String> =
        page.and_then(|page| serde_json::from_str(&page).ok()).unwrap_or_default();
    let quota = status.ok().map(|status| status.db_size_quota).filter(|&quota| quota != 0);
    settings.extend(quota.map(|quota| ("quota-backend-bytes".to_owned(), quota.to_string())));

    Some(Report {
        endpoint: endpoint.to_owned(),
        config_warnings: config_warnings.map(|answer| answer.warnings).unwrap_or_default(),
        settings,
        backup,
        pauses_s,
        metrics: metrics.unwrap_or_default(),
    })
}

/// Names each setting for which the members report more than one value.
fn differences(reports: &[Report]) -> Vec<String> {
    let mut settings: BTreeMap<&str, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for report in reports {
        for (name, value) in &report.settings {
            settings.entry(name).or_default().entry(value).or_default().push(&report.endpoint);
        }
    }

    let describe = |(name, values): (&&str, &BTreeMap<&str, Vec<&str>>)| {
        let holders = values.iter().map(|(value, at)| format!("{} at {}", value.escape_debug(), at.join(", ")));
        format!("the members differ in {}: {}", name.escape_debug(), holders.collect::<Vec<_>>().join("; "))
    };
    settings.iter().filter(|(_, values)| values.len() > 1).map(describe).collect()
}

/// Says why the continuous backup does not protect the newest changes. A cluster that never had one gets no warning.
fn backup(reports: &[Report]) -> Vec<String> {
    // The status comes from the replicated state, so one answer is enough. Only root gets it.
    let Some(status) = reports.iter().find_map(|report| report.backup.as_ref()) else {
        let is_unsafe = reports.iter().any(|report| metric(&report.metrics, "quorate_backup_problem ") == Some("1"));
        let text = "the backup is not safe: run `quorate ctl backup status` as root for the reason";
        return is_unsafe.then(|| text.to_owned()).into_iter().collect();
    };

    let state = status.state.clone().unwrap_or_default();
    let (series, mark) = (state.series.unwrap_or_default(), state.mark.unwrap_or_default());
    let url = series.url.escape_debug();
    if series.url.is_empty() && !series.ancestors.is_empty() {
        let text = "this cluster was restored from one with a continuous backup, but has none: `quorate ctl backup start URL` starts one";
        return vec![text.to_owned()];
    }
    if series.series_id == 0 {
        let text = format!("the backup to {url} is stopped: `quorate ctl backup start` starts it again");
        return (!series.url.is_empty()).then_some(text).into_iter().collect();
    }

    let problem = (!mark.problem.is_empty()).then(|| format!("the backup to {url} is not safe: {}", mark.problem));
    problem.into_iter().chain(status.warnings.iter().map(|text| format!("the backup to {url}: {text}"))).collect()
}

/// Says which new locks still wait after a recovery or a restore.
fn lock_pause(reports: &[Report]) -> Vec<String> {
    let [all_s, queue_s, clock_s] = reports.iter().map(|report| report.pauses_s).max().unwrap_or_default();
    let waits = [
        (all_s > 0).then(|| format!("transactions that attach a key to a lease wait for {all_s} s more")),
        (queue_s > all_s.max(0)).then(|| format!("locks and elections wait for {queue_s} s more")),
        (clock_s > 0).then(|| {
            format!("a lock with a TTL above {} s waits for the rest of its TTL", (CLOCK_S - clock_s).max(PAUSE_S_MIN))
        }),
    ];
    let waits: Vec<String> = waits.into_iter().flatten().collect();
    if waits.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "some new locks wait, so that holders of lost locks notice first: {}. If those clients are stopped, \
         `quorate ctl lease revoke {PAUSE_LEASE:x}` ends the pause",
        waits.join(", and ")
    )]
}

fn full_disk(report: &Report) -> Option<String> {
    let free_bytes: f64 = metric(&report.metrics, "quorate_disk_free_bytes ")?.parse().ok()?;
    // A negative number means that the file system reports no size.
    (0.0..DISK_FREE_BYTES_MIN)
        .contains(&free_bytes)
        .then(|| "the disk is full: free some space before the member exits".to_owned())
}

fn member_certificates(report: &Report, now_s: i64) -> Vec<String> {
    let warning = |port: &str| {
        let name = format!("quorate_certificate_not_after_seconds{{shown_to=\"{port}\"}}");
        let not_after_s = metric(&report.metrics, &name)?.parse::<f64>().ok()? as i64;
        Some(format!("the certificate of the {port} port {}: renew it", expiry(not_after_s, now_s)?))
    };
    ["client", "peer"].into_iter().filter_map(warning).collect()
}

/// Checks the certificate of this client, and the certificate authority that it trusts.
fn own_certificates(flags: &Values, now_s: i64) -> Vec<String> {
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
        Some(format!("the {what} in {} {}: replace it", flags.text(flag), expiry(end?, now_s)?))
    };
    files.into_iter().filter_map(warning).collect()
}

/// Says on which day a certificate expires, if that is soon.
fn expiry(not_after_s: i64, now_s: i64) -> Option<String> {
    let verb = if not_after_s < now_s { "expired" } else { "expires" };
    let time = time_text(not_after_s.saturating_mul(1_000_000_000));
    (not_after_s < now_s + EXPIRES_SOON_S).then(|| format!("{verb} on {time:.10}"))
}
