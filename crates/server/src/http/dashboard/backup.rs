//! `/dashboard/backup`: the status of the continuous backup, as JSON for the dashboard.
//!
//! The method `Backup` has no route in the JSON gateway, and a browser cannot speak gRPC. So this page makes the call
//! of `ctl backup status` with the browser's token. The request has no arguments, so it cannot start or stop
//! a backup.

use crate::state::ServerState;
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::Full;
use prost::Message;
use quorate_api_core::{ClientProtocol, Origin, Reply};
use quorate_backup::retention;
use quorate_go_compat::json::Escapes;
use quorate_health::Backup;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, framed};
use quorate_net::grpc::status::{Code, Status};
use quorate_net::json::status_text;
use quorate_net::reply::{JSON, content, json};
use quorate_proto::method::Method;
use quorate_proto::quoratepb::{BackupRequest, BackupResponse};
use quorate_store::meta::times::after;
use serde_json::Value;

/// Answers with the backup's status, or with the error of the call.
pub(super) async fn respond(server: &ServerState, origin: Origin, token: Option<HeaderValue>) -> Response<ReplyBody> {
    match status(server, origin, token).await {
        Ok(reply) => content(JSON, summary(reply, server.cluster_name()).to_string()),
        Err(status) => {
            let code = match status.code {
                Code::Unauthenticated | Code::InvalidArgument => StatusCode::UNAUTHORIZED,
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            json(code, status_text(&status, Escapes::Required))
        }
    }
}

async fn status(server: &ServerState, origin: Origin, token: Option<HeaderValue>) -> Result<BackupResponse, Status> {
    // As in the gateway, only a token names the user, and the browser's certificate does not.
    let origin = Origin { protocol: ClientProtocol::Json, ..origin };
    let metadata: HeaderMap = token.map(|token| (AUTHORIZATION, token)).into_iter().collect();
    let body = Full::new(framed(&BackupRequest::default()));

    let reply = match quorate_api_v3::call(&server.api, origin, Method::Backup, &metadata, body).await? {
        Reply::Message(message) => BackupResponse::decode(&message[FRAME_HEAD_BYTES..]).ok(),
        Reply::Stream(_) => None,
    };
    reply.ok_or_else(|| Status::new(Code::Internal, "quorate: the status of the backup is not one message"))
}

/// Returns the fields that the page shows. `BackupReply` in dashboard/script/types.d.ts describes them.
fn summary(reply: BackupResponse, cluster: u64) -> Value {
    let state = reply.state.unwrap_or_default();
    let (series, mark) = (state.series.unwrap_or_default(), state.mark.unwrap_or_default());
    let kept = series.retention.unwrap_or(retention::DEFAULT);
    let uploaded = (mark.revision > 0)
        .then(|| serde_json::json!({ "revision": mark.revision.to_string(), "unix_s": after(mark.unix_s) }));

    // Like `ctl backup status`, the page promises only restore points that the uploader has read back.
    let is_sound = series.series_id != 0 && mark.base_index != 0 && mark.problem.is_empty();
    let oldest = mark.verified_base.filter(|_| is_sound);
    let oldest =
        oldest.map(|copy| serde_json::json!({ "revision": copy.revision.to_string(), "unix_s": after(copy.unix_s) }));

    let remedy = Backup { series: series.clone(), problem: mark.problem.clone(), warnings: Vec::new() }.remedy(cluster);
    serde_json::json!({
        "url": series.url,
        "running": series.series_id != 0,
        "encrypted": series.encrypted,
        "kept": { "all_s": kept.all_s, "hourly_s": kept.hourly_s, "daily_s": kept.daily_s },
        "uploader": mark.member.to_string(),
        "checked_unix_s": mark.checked_unix_s,
        "oldest": oldest,
        "uploaded": uploaded,
        "waiting_s": (reply.waiting_entries > 0).then(|| (reply.unix_s - reply.waiting_since_unix_s).max(1)),
        "problem": mark.problem,
        "remedy": remedy.map(|(advice, commands)| serde_json::json!({ "advice": advice, "commands": commands })),
        "warnings": reply.warnings,
    })
}
