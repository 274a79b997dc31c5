//! `/dashboard`: one self-contained page that shows the cluster and edits its keys.
//!
//! Owns the page and the headers that restrict it in browsers. Invariant: the page is the same for all users and holds no
//! data of the cluster. It reads through the JSON gateway and `/metrics` with the permissions of the user that logs in. It
//! changes keys in transactions that compare their revisions with those that the user saw. It also revokes leases, sets
//! limits and closes connections.

mod backup;
mod health;
mod logout;

use super::method_not_allowed;
use super::path::redirect;
use crate::state::ServerState;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::FutureExt;
use http::header::{
    ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderMap, HeaderValue, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use http::{Method, Response, StatusCode};
use quorate_api_core::{Freshness, Origin, Request};
use quorate_go_compat::json::Escapes;
use quorate_net::grpc::body::ReplyBody;
use quorate_net::json::status_text;
use quorate_net::reply::{HTML, JSON, content, json};
use quorate_proto::method::Method as ApiMethod;
use quorate_store::auth::AuthAction;
use ring::digest::{SHA256, digest};
use std::sync::{Arc, LazyLock};

const PATH: &str = "/dashboard";

/// What the member measured over the last hour.
const HISTORY_PATH: &str = "/dashboard/history";

/// The state of the continuous backup, and the times that it can restore.
const BACKUP_PATH: &str = "/dashboard/backup";

/// The verdict of `ctl health`, with its findings and remedies.
const HEALTH_PATH: &str = "/dashboard/health";

/// Ends the session of the request's token.
const LOGOUT_PATH: &str = "/dashboard/logout";

const PAGE: &str = concat!(
    "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<style>\n",
    include_str!("../../../../dashboard/style.css"),
    "</style>\n",
    include_str!("../../../../dashboard/page.html"),
    "<script>\n",
    // These files form one script with one scope, so their order matters. common.js explains it.
    include_str!("../../../../dashboard/script/common.js"),
    include_str!("../../../../dashboard/script/session.js"),
    include_str!("../../../../dashboard/script/bytes.js"),
    include_str!("../../../../dashboard/script/formats.js"),
    include_str!("../../../../dashboard/script/values.js"),
    include_str!("../../../../dashboard/script/dom.js"),
    include_str!("../../../../dashboard/script/scroll_hints.js"),
    include_str!("../../../../dashboard/script/commands.js"),
    include_str!("../../../../dashboard/script/place.js"),
    include_str!("../../../../dashboard/script/metrics.js"),
    include_str!("../../../../dashboard/script/identity.js"),
    include_str!("../../../../dashboard/script/calls.js"),
    include_str!("../../../../dashboard/script/confirmation.js"),
    include_str!("../../../../dashboard/script/outcomes.js"),
    include_str!("../../../../dashboard/script/members.js"),
    include_str!("../../../../dashboard/script/health.js"),
    include_str!("../../../../dashboard/script/member_rows.js"),
    include_str!("../../../../dashboard/script/charts.js"),
    include_str!("../../../../dashboard/script/rights.js"),
    include_str!("../../../../dashboard/script/events.js"),
    include_str!("../../../../dashboard/script/leases.js"),
    include_str!("../../../../dashboard/script/keys.js"),
    include_str!("../../../../dashboard/script/key_list.js"),
    include_str!("../../../../dashboard/script/diff.js"),
    include_str!("../../../../dashboard/script/key_diff.js"),
    include_str!("../../../../dashboard/script/key_history.js"),
    include_str!("../../../../dashboard/script/key_panel.js"),
    include_str!("../../../../dashboard/script/key_editor.js"),
    include_str!("../../../../dashboard/script/key_changes.js"),
    include_str!("../../../../dashboard/script/watch.js"),
    include_str!("../../../../dashboard/script/key_scan.js"),
    include_str!("../../../../dashboard/script/results.js"),
    include_str!("../../../../dashboard/script/prefix_actions.js"),
    include_str!("../../../../dashboard/script/services.js"),
    include_str!("../../../../dashboard/script/locks.js"),
    include_str!("../../../../dashboard/script/lease_times.js"),
    include_str!("../../../../dashboard/script/service_rows.js"),
    include_str!("../../../../dashboard/script/service_page.js"),
    include_str!("../../../../dashboard/script/remedies.js"),
    include_str!("../../../../dashboard/script/client_rows.js"),
    include_str!("../../../../dashboard/script/client_page.js"),
    include_str!("../../../../dashboard/script/access.js"),
    include_str!("../../../../dashboard/script/access_page.js"),
    include_str!("../../../../dashboard/script/backup_page.js"),
    include_str!("../../../../dashboard/script/cluster.js"),
    include_str!("../../../../dashboard/script/views.js"),
    include_str!("../../../../dashboard/script/router.js"),
    include_str!("../../../../dashboard/script/login.js"),
    include_str!("../../../../dashboard/script/start.js"),
    "</script>\n</html>\n"
);

/// The Content Security Policy. Only the page's own script and style run, even if a key or value injects markup. The page may
/// connect to any address, because it queries the other members.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let policy = format!(
        "default-src 'none'; script-src '{}'; style-src '{}'; img-src data:; connect-src 'self' http: https:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        source_hash("script"),
        source_hash("style")
    );
    HeaderValue::from_str(&policy).expect("visible ASCII")
});

/// Returns the hash by which a policy allows an element's content (Content Security Policy level 3, section 2.3.1).
fn source_hash(element: &str) -> String {
    let (_, behind) = PAGE.split_once(&format!("<{element}>")).expect("the page has one");
    let (text, _) = behind.split_once(&format!("</{element}>")).expect("the page has its end");
    format!("sha256-{}", BASE64_STANDARD.encode(digest(&SHA256, text.as_bytes())))
}

/// Answers a request for the page. Returns `None` for other paths, and if the JSON gateway is off, since the page needs it.
pub(super) fn respond(
    server: &ServerState,
    method: &Method,
    headers: &HeaderMap,
    path: &str,
) -> Option<Response<ReplyBody>> {
    // Only browsers are redirected from `/`. Other clients get a 404, as from etcd.
    let is_browser = || headers.get(ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"text/html"));
    match path {
        _ if !server.http.gateway => None,
        "/" if is_browser() => Some(redirect(method, PATH, "")),
        PATH | HISTORY_PATH | BACKUP_PATH | HEALTH_PATH if !matches!(*method, Method::GET | Method::HEAD) => {
            Some(method_not_allowed(Some("GET")))
        }
        LOGOUT_PATH => Some(method_not_allowed(Some("POST"))),
        PATH => Some(page()),
        _ => None,
    }
}

/// Answers a request for the member's measurements, the backup's restore points, the cluster's health or a logout, all of
/// which need credentials. Returns `None` for other requests.
pub(super) fn data<'a, B>(
    server: &'a ServerState,
    origin: Origin,
    request: &http::Request<B>,
    path: &str,
) -> Option<impl Future<Output = Response<ReplyBody>> + Send + use<'a, B>> {
    let methods: &[Method] = if path == LOGOUT_PATH { &[Method::POST] } else { &[Method::GET, Method::HEAD] };
    if !server.http.gateway || !methods.contains(request.method()) {
        return None;
    }
    match path {
        HEALTH_PATH => {
            let query = request.uri().query().unwrap_or_default().to_owned();
            let request = Request::new(&server.api, origin, request.headers(), false);
            Some(health::respond(server, request, query).boxed().right_future())
        }
        LOGOUT_PATH => {
            Some(logout::respond(Request::new(&server.api, origin, request.headers(), false)).boxed().right_future())
        }
        HISTORY_PATH => {
            Some(measurements(server, Request::new(&server.api, origin, request.headers(), false)).left_future())
        }
        BACKUP_PATH => {
            Some(backup::respond(server, origin, request.headers().get(AUTHORIZATION).cloned()).boxed().right_future())
        }
        _ => None,
    }
}

/// The measurements need the same permission as the member's status.
async fn measurements(server: &ServerState, request: Arc<Request>) -> Response<ReplyBody> {
    match request.authorize(AuthAction::Call(ApiMethod::Status), Freshness::Applied).await {
        Ok(_) => content(JSON, server.metrics.history.text()),
        Err(status) => json(StatusCode::UNAUTHORIZED, status_text(&status, Escapes::Required)),
    }
}

fn page() -> Response<ReplyBody> {
    let mut response = content(HTML, Bytes::from_static(PAGE.as_bytes()));
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, POLICY.clone());
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_needs_nothing_from_elsewhere() {
        for outside in ["src=", "href=\"http", "@import", "url(", "innerHTML", "eval(", "style=\""] {
            assert!(!PAGE.contains(outside), "{outside}");
        }
        assert_eq!((PAGE.matches("<script>").count(), PAGE.matches("<style>").count()), (1, 1));
    }

    /// Every path that the page asks for. Only the two transactions and the revocation of a lease change keys.
    #[test]
    fn the_page_changes_keys_only_after_a_comparison() {
        let calls = [
            "/v3/auth/authenticate",
            "/v3/auth/role/get",
            "/v3/auth/role/list",
            "/v3/auth/status",
            "/v3/auth/user/get",
            "/v3/auth/user/list",
            "/v3/cluster/member/list",
            "/v3/kv/range",
            "/v3/kv/txn",
            "/v3/lease/leases",
            "/v3/lease/revoke",
            "/v3/lease/timetolive",
            "/v3/maintenance/status",
            "/v3/quorate/activity",
            "/v3/quorate/browse",
            "/v3/quorate/history",
            "/v3/quorate/kill",
            "/v3/quorate/limit",
            "/v3/quorate/usage",
            "/v3/watch",
        ];
        let used = PAGE.match_indices("\"/v3/").map(|(at, _)| PAGE[at + 1..].split('"').next().expect("its end"));
        let used: Vec<&str> = used.collect();
        assert!(used.len() >= calls.len(), "{used:?}");
        for path in &used {
            assert!(calls.contains(path), "{path}");
        }
        assert_eq!(used.iter().filter(|path| **path == "/v3/kv/txn").count(), 2);
        assert!(PAGE.contains("target: \"MOD\", result: \"LESS\", mod_revision: String(BigInt(revision) + 1n)"));
        assert!(PAGE.contains("target: \"MOD\", result: \"EQUAL\", mod_revision: revision"));
        // The one call with a method of its own is the gateway's POST. All others, such as those to v2, are GET requests.
        assert_eq!((PAGE.matches("/v3/").count(), PAGE.matches("method:").count()), (used.len(), 1));
    }
}
