//! Reads the list of members, which the client needs for its endpoints and some commands show.

use super::http::{Client, Fault, HttpRequest, HttpResponse};
use serde_json::Value;
use tokio::time::Instant;

/// The members as the cluster lists them.
///
/// # Errors
/// No endpoint answers, or the answer is not a list.
pub(super) async fn listed(client: &Client, deadline: Option<Instant>) -> Result<Vec<Value>, Fault> {
    let answer = client.ask(&HttpRequest::new("GET", "/v2/members"), deadline).await?;
    Ok(expect_json(&answer, &[200])?["members"].as_array().cloned().unwrap_or_default())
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
pub(super) fn expect_json(answer: &HttpResponse, statuses: &[u16]) -> Result<Value, Fault> {
    if !statuses.contains(&answer.status) {
        return Err(Fault::Refusal(format!("unexpected status code {}", answer.status)));
    }
    answer.document().map_err(Fault::Refusal)
}
