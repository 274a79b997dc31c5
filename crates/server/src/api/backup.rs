//! `quorate ctl backup`: what a member says of the cluster's continuous backup, and how a client changes it.

use crate::backup::{new_run, try_out};
use crate::request::Authorized;
use bytes::Bytes;
use quorate_member::feature_level;
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::quoratepb::backup_request::Action;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupOrder, BackupRequest, BackupResponse};
use quorate_store::feature_level::FeatureLevel;
use std::time::Instant;

/// Carries a request out.
pub(super) async fn backup(call: &Authorized, request: BackupRequest) -> Result<Bytes, Status> {
    let backend = call.member();
    backend.read_barrier().await?;
    let unix_s = backend.cluster_clock().now_ns(Instant::now()) / 1_000_000_000;
    let current = backend.reader().backup().state.order.unwrap_or_default();
    if request.action() != Action::Status {
        let needed = FeatureLevel::of(&Operation::BackupOrder(Box::default()));
        feature_level::require(backend, call.peers(), needed).await?;
    }

    let order = match request.action() {
        Action::Status => None,
        Action::Stop if current.run == 0 => return Err(precondition("no backup is running")),
        Action::Stop => Some(BackupOrder { run: 0, ..current }),
        Action::Start => Some(wanted(call, request, current, unix_s).await?),
    };
    if let Some(order) = order {
        call.propose(Operation::BackupOrder(Box::new(order))).await?;
    }
    let view = backend.reader().backup();
    let mark = view.state.mark.clone().unwrap_or_default();
    let (waiting_entries, waiting_since_unix_s) =
        if view.is_up_to_date() { (0, 0) } else { (view.applied_index.saturating_sub(mark.index), mark.unix_s) };
    Ok(framed(&BackupResponse { state: Some(view.state), waiting_entries, waiting_since_unix_s, unix_s }))
}

fn precondition(text: impl Into<String>) -> Status {
    Status::new(Code::FailedPrecondition, format!("quorate: {}", text.into()))
}

/// The order that a client wants. The same place once more goes on with what is there.
async fn wanted(
    call: &Authorized,
    request: BackupRequest,
    current: BackupOrder,
    unix_s: i64,
) -> Result<BackupOrder, Status> {
    let url = if request.url.is_empty() { current.url.clone() } else { request.url };
    if url.is_empty() {
        return Err(Status::new(Code::InvalidArgument, "quorate: say where to: s3://, gs://, az:// or a folder"));
    }
    let tried = url.clone();
    let tried = tokio::task::spawn_blocking(move || try_out(&tried)).await;
    tried
        .map_err(|error| Status::new(Code::Internal, format!("quorate: {error}")))?
        .map_err(|error| precondition(format!("this member cannot use the place: {error}")))?;
    let retention = request.retention.or(current.retention).unwrap_or(quorate_backup::retention::DEFAULT);
    let encrypted = call.gate().settings.encrypts_backups;
    let is_same = current.run != 0 && current.url == url && current.encrypted == encrypted;
    let (run, unix_s) = if is_same { (current.run, current.unix_s) } else { new_run(&current, unix_s) };
    Ok(BackupOrder { url, run, unix_s, retention: Some(retention), encrypted })
}
