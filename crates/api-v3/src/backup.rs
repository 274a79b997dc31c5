//! `quorate ctl backup`: reports the status of the continuous backup, and starts, changes or stops it.

use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_backup::health::Health;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::backup_request::Action;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupRequest, BackupResponse, BackupSeries, BackupState};
use quorate_store::meta::backup::is_same_destination;
use std::time::Duration;

/// Of several starts at the same time, one succeeds in each attempt. A playbook may run one on each member.
const START_ATTEMPTS: u32 = 7;
/// The pause after another start came between. Its check is over by then, since members take part within a second.
const START_PAUSE: Duration = Duration::from_secs(2);
const OVERRULED: &str =
    "quorate: another command has moved or stopped the backup meanwhile, so this one changed nothing";

pub(super) async fn backup(call: &Authorized, request: BackupRequest) -> Result<Bytes, Status> {
    let handle = call.member();
    handle.read_barrier().await?;
    let action = request.action();
    let warning = match action {
        Action::Status => None,
        Action::Start | Action::Stop => start_or_stop(call, request).await?,
    };

    let view = handle.reader().backup();
    let Health { problem, warnings, waiting_s } = handle.backup_health(&view);
    let unix_s = handle.unix_s();
    let waiting = view.running().filter(|(_, mark)| !view.is_covered_by(mark));
    let (waiting_entries, waiting_since_unix_s) =
        waiting.map_or((0, 0), |(_, mark)| (view.applied.index.saturating_sub(mark.index).max(1), unix_s - waiting_s));

    // Clients of every release fail if the mark has a problem.
    let BackupState { series, mut mark, .. } = view.state;
    if let Some(mark) = &mut mark {
        mark.problem = if action == Action::Status { problem } else { warning }.unwrap_or_default();
        mark.tokens.clear();
    }
    let state = Some(BackupState { series, mark, ..BackupState::default() });
    Ok(framed(&BackupResponse { state, waiting_entries, waiting_since_unix_s, unix_s, warnings }))
}

/// Starts or stops the backup. Returns a warning if the request could be met only in part.
async fn start_or_stop(call: &Authorized, request: BackupRequest) -> Result<Option<String>, Status> {
    let current = || call.member().reader().backup().state.series.unwrap_or_default();
    let (first, mut attempts) = (current(), 1);
    let (series, warning) = loop {
        // The check runs to its end even if the client gives up, so that it removes its test objects. Nothing is proposed then,
        // because that could overrule the client's next command.
        let (attempt, wanted) = (call.clone(), request.clone());
        let prepared = tokio::spawn(async move { attempt.backup().prepare(wanted).await }).await;
        match prepared.map_err(|error| Status::new(Code::Internal, format!("quorate: {error}")))? {
            Err(status) if status.code == Code::Aborted && attempts < START_ATTEMPTS => attempts += 1,
            outcome => break outcome?,
        }
        tokio::time::sleep(START_PAUSE).await;
        if is_overruled(&request, &first, &current()) {
            return Err(Status::new(Code::FailedPrecondition, OVERRULED));
        }
    };

    call.propose(Operation::BackupSeries(Box::new(series))).await?;
    call.backup().wake();
    Ok(warning)
}

/// Returns whether another client has moved or stopped the backup since a start began at the series `first`. A client whose network
/// has failed still seems to wait, so its start must not be repeated over that command. A move by a member's flag gives way.
fn is_overruled(start: &BackupRequest, first: &BackupSeries, now: &BackupSeries) -> bool {
    let is_as_wanted = now.series_id != 0 && (start.url.is_empty() || is_same_destination(&start.url, &now.url));
    now.series_id != first.series_id && now.flag_url == first.flag_url && !is_as_wanted
}
