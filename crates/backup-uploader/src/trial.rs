//! Has every member test a backup destination, through the log. [`quorate_backup::trial`] describes the test.

use super::Backup;
use quorate_backup::key::id_of;
use quorate_backup::ship::shortened;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_backup::trial;
use quorate_backup_storage::{Purpose, open};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupReport, BackupTrial};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a member that is connected may take. A storage that refuses connections fails sooner.
const ANSWER_WAIT: Duration = Duration::from_secs(20);
/// Between two looks at the reports.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// A member that starts takes no part in a trial that is older, s.
const AGE_S_MAX: i64 = 60;

const REPLACED: &str = "another backup is being started at the same time";
/// Another trial is over by then: members take part within a second.
const REPLACED_PAUSE: Duration = Duration::from_secs(2);

/// Each member's name, and its report unless it did not answer.
pub(super) type Outcome = Vec<(String, Option<BackupReport>)>;

/// Returns when all members that are connected have reported. The error is this member's.
pub(super) async fn conduct(backup: &Backup, url: &str, directory: String) -> Result<Outcome, String> {
    let outcome = attempt(backup, url, directory.clone()).await;
    // A leader that follows its flag may begin a trial of its own at the same time.
    if !outcome.as_ref().is_err_and(|error| error == REPLACED) {
        return outcome;
    }
    tokio::time::sleep(REPLACED_PAUSE).await;
    attempt(backup, url, directory).await
}

async fn attempt(backup: &Backup, url: &str, directory: String) -> Result<Outcome, String> {
    let (id, unix_s) = (rand::random::<u64>().max(1), backup.handle.unix_s());
    let trial = BackupTrial { id, url: url.to_owned(), directory, unix_s, reports: Vec::new() };
    in_place(&trial, trial::begin).await?;

    let outcome = collect(backup, &trial).await;
    // Each member has tried to remove an object, and reports if it cannot.
    let _ = in_place(&trial, trial::end).await;
    outcome
}

async fn collect(backup: &Backup, trial: &BackupTrial) -> Result<Outcome, String> {
    let Backup { handle, peers, member: own, .. } = backup;
    handle.propose(None, Operation::BackupTrial(Box::new(trial.clone()))).await.map_err(|error| error.to_string())?;
    backup.look_now.notify_one();

    let deadline = Instant::now() + ANSWER_WAIT;
    loop {
        let newest = handle.reader().backup().state.trial.filter(|newest| newest.id == trial.id);
        let reports = newest.ok_or(REPLACED)?.reports;
        let report_of = |member: &Member| reports.iter().find(|report| report.member == member.id).cloned();
        let is_connected = |member: &Member| member.id == own.id || peers.active_since(member.id).is_some();

        // A member that was added and has never run has nothing to prove.
        let mut members = handle.reader().cluster().members();
        members.retain(|member| is_connected(member) || !member.client_ur_ls.is_empty());
        if Instant::now() >= deadline
            || members.iter().all(|member| report_of(member).is_some() || !is_connected(member))
        {
            return Ok(members.iter().map(|member| (member.name.clone(), report_of(member))).collect());
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Tries the destination, and reports.
pub(super) async fn take_part(backup: Arc<Backup>, trial: BackupTrial) {
    let (handle, member) = (&backup.handle, backup.member.id);
    let has_reported = trial.reports.iter().any(|report| report.member == member);
    if has_reported || handle.unix_s() - trial.unix_s > AGE_S_MAX {
        return;
    }

    let problem = in_place(&trial, move |storage, trial| trial::take_part(storage, trial, member)).await.err();
    let in_use = handle.reader().backup().running().map_or(0, |(series, _)| series.key_id);
    let key = backup.member.key.as_ref().map(|key| key.for_id(in_use));
    let (problem, key_id) = (problem.unwrap_or_default(), id_of(key.as_ref()));
    let report = BackupReport {
        subject: trial.id,
        member,
        unix_s: handle.unix_s(),
        problem,
        key_id,
        home: backup.member.home,
        ..BackupReport::default()
    };
    // The member that asked takes silence for a failure.
    let _ = handle.propose(None, Operation::BackupReport(Box::new(report))).await;
}

/// Does something in the trial's destination, on a thread that may wait.
async fn in_place(
    trial: &BackupTrial,
    work: impl FnOnce(&dyn ObjectStorage, &BackupTrial) -> Result<(), StorageError> + Send + 'static,
) -> Result<(), String> {
    let trial = trial.clone();
    let done = tokio::task::spawn_blocking(move || work(&open(&trial.url, Purpose::Upload)?, &trial)).await;
    done.map_err(|error| error.to_string())?.map_err(|error| shortened(&error.to_string()))
}
