//! Finds the risks in a cluster that may still be available. None of them changes the verdict.

use crate::finding::{Finding, Kind};
use crate::observation::{Backup, Cluster, Report, bound_command};
use quorate_go_compat::{shell_word, time_text};
use quorate_proto::quoratepb::BackupSeries;
use quorate_store::lock_pause::PAUSE_S_MIN;
use quorate_store::meta::timeline::{CLOCK_S, PAUSE_LEASE};
use std::collections::BTreeMap;

/// A certificate expires soon if it has less time left. The alert `QuorateCertificateEndsSoon` has the same limit.
const EXPIRES_SOON_S: i64 = 14 * 24 * 3_600;
/// With less free space, a member spends its reserve or is about to.
const DISK_FREE_BYTES_MIN: f64 = 4e6;
/// A problem of the backup names this command if its directory has lost the backup.
const NEW_DESTINATION: &str = "backup start --new-destination";
/// A problem of the backup has this error if its directory does not exist.
const NOT_FOUND: &str = "No such file or directory";

pub(crate) fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut of_members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (member, report) in cluster.reports() {
        let of_metrics = certificates(report, cluster.now_s).chain(full_disk(report)).chain(full_zone(report));
        for text in report.warnings.iter().cloned().chain(of_metrics) {
            of_members.entry(text).or_default().push(member.label.clone());
        }
    }

    let of_members = of_members.into_iter().map(|(text, members)| Finding { members, ..Finding::warning(&text) });
    of_members.chain(differences(cluster)).chain(backup(cluster)).chain(lock_pause(cluster)).collect()
}

/// Names each setting for which the members report more than one value.
fn differences(cluster: &Cluster) -> Vec<Finding> {
    let mut settings: BTreeMap<&str, BTreeMap<String, Vec<&str>>> = BTreeMap::new();
    for (member, report) in cluster.reports() {
        // Every release has its quota in its status. etcd before 3.6 leaves the field at 0.
        let quota = (report.quota_bytes != 0).then(|| ("quota-backend-bytes", report.quota_bytes.to_string()));
        for (name, value) in report.settings.iter().map(|(name, value)| (name.as_str(), value.clone())).chain(quota) {
            settings.entry(name).or_default().entry(value).or_default().push(&member.label);
        }
    }

    let describe = |(name, values): (&&str, &BTreeMap<String, Vec<&str>>)| {
        let holders = values.iter().map(|(value, at)| format!("{value} at {}", at.join(", ")));
        Finding::warning(&format!("the members differ in {name}: {}", holders.collect::<Vec<_>>().join("; ")))
    };
    settings.iter().filter(|(_, values)| values.len() > 1).map(describe).collect()
}

/// Returns whether a running backup does not protect the newest changes. Only root gets its status, but all get the metric.
pub(crate) fn is_backup_failing(cluster: &Cluster) -> bool {
    match &cluster.backup {
        Some(status) => status.series.series_id != 0 && !status.problem.is_empty(),
        None => cluster.reports().any(|(_, report)| report.figures.has_backup_problem),
    }
}

impl Backup {
    /// Returns the advice and the commands that make the backup of the cluster with this ID run again, if there are any.
    pub fn remedy(&self, cluster: u64) -> Option<(&'static str, Vec<String>)> {
        let BackupSeries { series_id, url, .. } = &self.series;
        if *series_id == 0 {
            let start = bound_command("backup start", cluster);
            return (!url.is_empty()).then(|| ("This command starts the backup again", vec![start]));
        }

        // The members replicate only the text of a problem. They never create the directory, since a mount may be missing.
        let path = url.trim_start_matches("file://");
        let is_gone = [NEW_DESTINATION, NOT_FOUND].iter().any(|sign| self.problem.contains(sign));
        let advice = if self.problem.contains(NEW_DESTINATION) {
            "To begin that new backup, run these commands, the first on a member's machine as the member's user"
        } else {
            "Put the directory back, and the upload continues. If it is lost for good, these commands begin a new backup. \
             Run the first on a member's machine, as the member's user"
        };
        (path.starts_with('/') && is_gone)
            .then(|| (advice, vec![format!("mkdir -p {}", shell_word(path)), bound_command(NEW_DESTINATION, cluster)]))
    }

    fn finding(&self, kind: Kind, text: &str, cluster: u64) -> Finding {
        match self.remedy(cluster) {
            Some((advice, commands)) => Finding::new(kind, &format!("{text}. {advice}")).with_commands(commands),
            None => Finding::new(kind, text),
        }
    }
}

/// Says why the continuous backup does not protect the newest changes. A cluster that never had one gets no warning.
fn backup(cluster: &Cluster) -> Vec<Finding> {
    let Some(status @ Backup { series, problem, warnings }) = &cluster.backup else {
        let text = "the backup is not safe: run `quorate ctl backup status` as root for the reason";
        return is_backup_failing(cluster).then(|| Finding::new(Kind::Failure, text)).into_iter().collect();
    };

    let url = &series.url;
    if url.is_empty() {
        let text = "this cluster was restored from one with a continuous backup, but has none: `quorate ctl backup start URL` starts one";
        return (!series.ancestors.is_empty()).then(|| Finding::warning(text)).into_iter().collect();
    }
    if series.series_id == 0 {
        return vec![status.finding(Kind::Warning, &format!("the backup to {url} is stopped"), cluster.id)];
    }

    let failure = is_backup_failing(cluster)
        .then(|| status.finding(Kind::Failure, &format!("the backup to {url} is not safe: {problem}"), cluster.id));
    let warnings = warnings.iter().map(|text| Finding::warning(&format!("the backup to {url}: {text}")));
    failure.into_iter().chain(warnings).collect()
}

/// Says which new locks still wait after a recovery or a restore.
fn lock_pause(cluster: &Cluster) -> Option<Finding> {
    let [all_s, queue_s, clock_s] = cluster.pauses_s;
    let waits = [
        (all_s > 0).then(|| format!("transactions that attach a key to a lease wait for {all_s} s more")),
        (queue_s > all_s.max(0)).then(|| format!("locks and elections wait for {queue_s} s more")),
        (clock_s > 0).then(|| {
            format!("a lock with a TTL above {} s waits for the rest of its TTL", (CLOCK_S - clock_s).max(PAUSE_S_MIN))
        }),
    ];
    let waits: Vec<String> = waits.into_iter().flatten().collect();
    if waits.is_empty() {
        return None;
    }
    Some(Finding::warning(&format!(
        "some new locks wait, so that holders of lost locks notice first: {}. If those clients are stopped, \
         `quorate ctl lease revoke {PAUSE_LEASE:x}` ends the pause",
        waits.join(", and ")
    )))
}

fn full_disk(report: &Report) -> Option<String> {
    // A negative number means that the file system reports no size.
    (0.0..DISK_FREE_BYTES_MIN)
        .contains(&report.figures.disk_free_bytes?)
        .then(|| "the disk is full: free some space before the member exits".to_owned())
}

fn full_zone(report: &Report) -> Option<String> {
    let text = "the DNS zone is full, so the newest instances are not published: delete keys below its prefix";
    report.figures.is_dns_zone_full.then(|| text.to_owned())
}

fn certificates(report: &Report, now_s: i64) -> impl Iterator<Item = String> {
    report.figures.certificate_ends_s.iter().filter_map(move |(port, &not_after_s)| {
        Some(format!("the certificate of the {port} port {}: renew it", expiry(not_after_s, now_s)?))
    })
}

/// Says on which day a certificate expires, if that is soon.
pub fn expiry(not_after_s: i64, now_s: i64) -> Option<String> {
    let verb = if not_after_s < now_s { "expired" } else { "expires" };
    let time = time_text(not_after_s.saturating_mul(1_000_000_000));
    (not_after_s < now_s + EXPIRES_SOON_S).then(|| format!("{verb} on {time:.10}"))
}
