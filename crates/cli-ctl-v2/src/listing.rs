//! Reads the list of members, which the client needs for its endpoints and some commands show.

use super::http::{Client, ClientError, HttpRequest, HttpResponse};
use serde_json::Value;
use tokio::time::Instant;

/// The members as the cluster lists them.
///
/// # Errors
/// No endpoint answers, or the answer is not a list.
pub(super) async fn list_members(client: &Client, deadline: Option<Instant>) -> Result<Vec<Value>, ClientError> {
    let response = client.send(&HttpRequest::new("GET", "/v2/members"), deadline).await?;
    Ok(expect_json(&response, &[200])?["members"].as_array().cloned().unwrap_or_default())
}

/// The URLs that a member lists under a name.
pub(super) fn urls(member: &Value, name: &str) -> Vec<String> {
    let urls = member[name].as_array().into_iter().flatten();
    urls.filter_map(|url| Some(url.as_str()?.to_owned())).collect()
}

/// Parses a response as JSON if its status is among `statuses`.
///
/// # Errors
/// Another status.
pub(super) fn expect_json(response: &HttpResponse, statuses: &[u16]) -> Result<Value, ClientError> {
    if !statuses.contains(&response.status) {
        return Err(ClientError::Refusal(format!("unexpected status code {}", response.status)));
    }
    response.document().map_err(ClientError::Refusal)
}
