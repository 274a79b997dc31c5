//! `/dashboard/logout`: ends the session of the request's token.

use http::{Response, StatusCode};
use quorate_api_core::{Logout, Request};
use quorate_go_compat::json::Escapes;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::json::status_text;
use quorate_net::reply::{self, JSON, content};
use serde_json::json;
use std::sync::Arc;

pub(super) async fn respond(request: Arc<Request>) -> Response<ReplyBody> {
    // The logout is finished even if the user closes the tab.
    let outcome = tokio::spawn(async move { request.log_out().await }).await;
    match outcome {
        Ok(Ok(Logout::Ended)) => content(JSON, json!({ "ended": true }).to_string()),
        Ok(Ok(Logout::Impossible(reason))) => content(JSON, json!({ "ended": false, "message": reason }).to_string()),
        Ok(Err(status)) => reply::json(StatusCode::SERVICE_UNAVAILABLE, status_text(&status, Escapes::Required)),
        Err(error) => reply::json(StatusCode::SERVICE_UNAVAILABLE, json!({ "message": error.to_string() }).to_string()),
    }
}
