//! `quorate ctl backup`: reports the status of the continuous backup, and starts, changes or stops it.

use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_backup::health::Health;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::backup_request::Action;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupRequest, BackupResponse, BackupState};

pub(super) async fn backup(call: &Authorized, request: BackupRequest) -> Result<Bytes, Status> {
    let handle = call.member();
    handle.read_barrier().await?;
    let action = request.action();
    // A change of the backup is finished even if its client gives up, as one of release 0.2.0 does after 5 s.
    let warning = match action {
        Action::Status => None,
        Action::Start | Action::Stop => {
            let finished = tokio::spawn(start_or_stop(call.clone(), request)).await;
            finished.map_err(|error| Status::new(Code::Internal, format!("quorate: {error}")))??
        }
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
async fn start_or_stop(call: Authorized, request: BackupRequest) -> Result<Option<String>, Status> {
    let backup = call.backup();
    let (series, warning) = backup.prepare(request).await?;
    call.propose(Operation::BackupSeries(Box::new(series))).await?;
    backup.wake();
    Ok(warning)
}
