//! `/quorate/settings`: the settings of this member that all members should have in common, as a JSON object of texts.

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

pub(super) const PATH: &str = "/quorate/settings";

/// Answers a request for the page. It names the backup's URL, so it needs the same permission as the backup's status.
pub(super) async fn respond(
    server: &ServerState,
    origin: Origin,
    method: &Method,
    headers: &HeaderMap,
) -> Response<ReplyBody> {
    if method != Method::GET {
        return method_not_allowed(Some("GET"));
    }

    let request = Request::new(&server.api, origin, headers, false);
    match request.authorize(AuthAction::Call(ApiMethod::Backup), Freshness::Applied).await {
        Ok(_) => {
            let mut settings = serde_json::json!(server.common_settings);
            settings["enable-v2"] = server.serves_v2().to_string().into();
            content(JSON, settings.to_string())
        }
        Err(status) => json(StatusCode::UNAUTHORIZED, status_text(&status, Escapes::Required)),
    }
}
