//! Runs the preflight check of a backup destination on every member, through the Raft log. [`quorate_backup::preflight`]
//! describes the check.

use super::BackupService;
use super::error::DestinationError;
use super::series_rules::PreflightReports;
use quorate_backup::key::id_of;
use quorate_backup::preflight::{self, PreflightError};
use quorate_backup::storage::ObjectStorage;
use quorate_backup_storage::{DestinationClient, Purpose};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupPreflight, BackupReport};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a connected member may take to report. An object store that refuses connections fails sooner.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which the reports are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A member ignores a check that is older than this, as it may find one when it starts, s.
const AGE_S_MAX: i64 = 60;

/// Runs the check, and returns when all connected members have reported. An error is a failure of this member, or says that another
/// check has replaced this one.
pub(super) async fn run_on_all_members(
    backup: &BackupService,
    url: &str,
    directory: String,
) -> Result<PreflightReports, DestinationError> {
    let (id, unix_s) = (rand::random::<u64>().max(1), backup.handle.unix_s());
    let preflight = BackupPreflight { id, url: url.to_owned(), directory, unix_s, reports: Vec::new() };
    with_storage(&preflight, preflight::begin).await?;

    let outcome = collect(backup, &preflight).await;
    // Each member has tried to remove an object, and reports if it cannot.
    let _ = with_storage(&preflight, preflight::end).await;
    outcome
}

async fn collect(backup: &BackupService, preflight: &BackupPreflight) -> Result<PreflightReports, DestinationError> {
    let BackupService { handle, peers, member: own, .. } = backup;
    handle.propose(None, Operation::BackupPreflight(Box::new(preflight.clone()))).await?;
    backup.poll_now.notify_one();

    let deadline = Instant::now() + REPORT_TIMEOUT;
    loop {
        let newest = handle.reader().backup().state.preflight.filter(|newest| newest.id == preflight.id);
        let reports = newest.ok_or(DestinationError::Replaced)?.reports;
        let report_of = |member: &Member| reports.iter().find(|report| report.member == member.id).cloned();
        let is_connected = |member: &Member| member.id == own.id || peers.active_since(member.id).is_some();

        // A member that was added and has never run has nothing to prove.
        let mut members = handle.reader().cluster().members();
        members.retain(|member| is_connected(member) || !member.client_urls.is_empty());
        if Instant::now() >= deadline
            || members.iter().all(|member| report_of(member).is_some() || !is_connected(member))
        {
            return Ok(members.iter().map(|member| (member.name.clone(), report_of(member))).collect());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks the destination, and proposes this member's report.
pub(super) async fn run_for_member(backup: Arc<BackupService>, preflight: BackupPreflight) {
    let (handle, member) = (&backup.handle, backup.member.id);
    let has_reported = preflight.reports.iter().any(|report| report.member == member);
    if has_reported || handle.unix_s() - preflight.unix_s > AGE_S_MAX {
        return;
    }

    let problem =
        with_storage(&preflight, move |storage, preflight| preflight::run_for_member(storage, preflight, member))
            .await
            .err();
    let in_use = handle.reader().backup().running().map_or(0, |(series, _)| series.key_id);
    let key = backup.member.key.as_ref().map(|key| key.for_id(in_use));
    let (problem, key_id) = (problem.map(|error| error.to_string()).unwrap_or_default(), id_of(key.as_ref()));
    let report = BackupReport {
        subject: preflight.id,
        member,
        unix_s: handle.unix_s(),
        problem,
        key_id,
        location_hash: backup.member.location_hash,
        ..BackupReport::default()
    };
    // If the proposal is lost, the initiating member lists this member as not having answered.
    let _ = handle.propose(None, Operation::BackupReport(Box::new(report))).await;
}

/// Runs `work` on the destination of a check, on a thread that may block.
async fn with_storage(
    preflight: &BackupPreflight,
    work: impl FnOnce(&dyn ObjectStorage, &BackupPreflight) -> Result<(), PreflightError> + Send + 'static,
) -> Result<(), DestinationError> {
    let preflight = preflight.clone();
    Ok(tokio::task::spawn_blocking(move || work(&DestinationClient::new(&preflight.url, Purpose::Upload), &preflight))
        .await??)
}
