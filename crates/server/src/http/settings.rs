//! The pages with this member's settings, each a JSON object of texts.

use super::method_not_allowed;
use crate::state::ServerState;
use http::{HeaderMap, Method, Response, StatusCode};
use quorate_api_core::{Freshness, Origin, Request};
use quorate_go_compat::json::Escapes;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::json::status_text;
use quorate_net::reply::{JSON, content, json};
use quorate_proto::method::Method as ApiMethod;
use quorate_store::auth::AuthAction;

/// The settings that all members should have in common.
pub(super) const COMMON_PATH: &str = "/quorate/settings";
/// All settings that were given, without secrets.
pub(super) const GIVEN_PATH: &str = "/quorate/settings/given";

/// Answers a request for a page. It names the backup's URL, so it needs the same permission as the backup's status.
pub(super) async fn respond(
    server: &ServerState,
    origin: Origin,
    path: &str,
    method: &Method,
    headers: &HeaderMap,
) -> Response<ReplyBody> {
    if method != Method::GET {
        return method_not_allowed(Some("GET"));
    }

    let request = Request::new(&server.api, origin, headers, false);
    match request.authorize(AuthAction::Call(ApiMethod::Backup), Freshness::Applied).await {
        Ok(_) if path == GIVEN_PATH => content(JSON, serde_json::json!(server.given_settings).to_string()),
        Ok(_) => content(JSON, serde_json::json!(server.compared_settings()).to_string()),
        Err(status) => json(StatusCode::UNAUTHORIZED, status_text(&status, Escapes::Required)),
    }
}
