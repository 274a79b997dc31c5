//! Fetches a server's `/metrics` page, and its other pages.
//!
//! The request uses the same transport and TLS settings as gRPC calls.

use std::time::Duration;

use http_body_util::Full;
use hyper::{HeaderMap, Request, StatusCode, header};
use quorate_net::client::call::TOKEN_KEY;
use quorate_net::client::dial::dial_for_http1;
use quorate_net::client::http1;
use quorate_net::client::target::Endpoints;

use super::{Client, Deadline, before};
use crate::settings::Settings;

/// The largest page of metrics that is read.
const PAGE_BYTES_MAX: usize = 64 << 20;

/// Fetches the page from an endpoint.
///
/// # Errors
/// Why there is none, for the user.
pub(crate) async fn metrics_page(settings: &Settings, endpoint: &str, timeout: Duration) -> Result<String, String> {
    let fetching = page(settings, endpoint, "/metrics", HeaderMap::new());
    let (_, text) = tokio::time::timeout(timeout, fetching).await.map_err(|_| "i/o timeout".to_owned())??;
    Ok(text)
}

impl Client {
    /// Fetches a page from an endpoint, as this client's user.
    ///
    /// # Errors
    /// Why there is none, for the user.
    pub(crate) async fn page(&self, endpoint: &str, path: &str, deadline: Deadline) -> Result<String, String> {
        let mut headers = HeaderMap::new();
        if let Some(token) = &self.token {
            headers.insert(TOKEN_KEY, token.clone());
        }

        let fetched = before(deadline, page(&self.settings, endpoint, path, headers)).await;
        match fetched.map_err(|error| error.to_string())?? {
            (status, text) if status.is_success() => Ok(text),
            (StatusCode::UNAUTHORIZED, _) => Err("permission denied".to_owned()),
            (status, _) => Err(format!("the server answers {path} with {status}")),
        }
    }
}

/// The value of a metric without labels, as the page writes it.
pub(crate) fn metric<'page>(page: &'page str, name: &str) -> Option<&'page str> {
    page.lines().find_map(|line| line.strip_prefix(name)).map(str::trim).filter(|text| !text.is_empty())
}

async fn page(
    settings: &Settings,
    endpoint: &str,
    path: &str,
    headers: HeaderMap,
) -> Result<(StatusCode, String), String> {
    let route = Endpoints::read(&[endpoint.to_owned()], settings.tls.as_ref())?;
    let target = route.targets.first().expect("one endpoint was read");
    let stream = dial_for_http1(target, route.tls.as_ref()).await.map_err(|error| error.to_string())?;
    let request = Request::get(path).header(header::HOST, &target.name).body(Full::default());
    let mut request = request.map_err(|error| error.to_string())?;
    request.headers_mut().extend(headers);

    let reply = http1::send(stream, request).await.map_err(|error| error.to_string())?;
    let body = reply.body.read(PAGE_BYTES_MAX).await;
    let body = body.map_err(|error| format!("reading {endpoint}{path}: {error}"))?;
    Ok((reply.head.status, String::from_utf8_lossy(&body).into_owned()))
}
