//! `member`: lists and changes the members.

use super::CommandError;
use super::context::Context;
use super::http::{Client, HttpRequest};
use super::listing::{expect_json, list_members, urls};
use super::show::{print, text};
use quorate_cli_common::member_name;
use quorate_go_compat::urls::parse;
use serde_json::{Value, json};

pub(super) async fn list(context: Context) -> Result<(), CommandError> {
    if !context.words().is_empty() {
        return Err(CommandError::usage("No arguments accepted"));
    }
    let (client, deadline) = (context.client().await?, context.deadline());
    let members = list_members(&client, deadline).await.map_err(CommandError::usage)?;
    let response = client.send(&HttpRequest::new("GET", "/v2/members/leader"), deadline).await;
    let leader = response.and_then(|response| expect_json(&response, &[200]));
    let leader = leader.map_err(|error| CommandError::usage(format!("Failed to get leader:  {error}")))?;
    let mut out = String::new();
    for member in &members {
        let (id, name, peers) = (text(member, "id"), text(member, "name"), urls(member, "peerURLs").join(","));
        if name.is_empty() {
            out += &format!("{id}[unstarted]: peerURLs={peers}\n");
        } else {
            let (clients, is_leader) = (urls(member, "clientURLs").join(","), id == text(&leader, "id"));
            out += &format!("{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={is_leader}\n");
        }
    }
    print(&out)
}

/// Refuses a URL on which no member can listen.
fn check_url(url: &str) -> Result<(), CommandError> {
    parse(url.trim()).map(drop).map_err(CommandError::usage)
}

/// Returns the JSON body if the status is `success`. Otherwise it fails, with the server's message for `error_statuses`.
fn check_response(
    response: &super::http::HttpResponse,
    success: u16,
    error_statuses: &[u16],
) -> Result<Value, CommandError> {
    if response.status == success {
        return Ok(serde_json::from_slice(&response.body).unwrap_or_default());
    }
    let document = expect_json(response, error_statuses).map_err(CommandError::usage)?;
    Err(CommandError::usage(text(&document, "message")))
}

pub(super) async fn add(context: Context) -> Result<(), CommandError> {
    let [name, url] = context.words() else {
        return Err(CommandError::usage("Provide a name and a single member peerURL"));
    };
    let (client, deadline) = (context.client().await?, context.deadline());
    check_url(url)?;
    let request = HttpRequest::new("POST", "/v2/members").json(&json!({"peerURLs": [url.trim()]}));
    let response = client.send(&request, deadline).await.map_err(CommandError::usage)?;
    let added = check_response(&response, 201, &[409])?;
    let id = text(&added, "id");
    print(&format!("Added member named {name} with ID {id} to cluster\n"))?;
    let members = list_members(&client, deadline).await.map_err(CommandError::usage)?;
    let mut cluster = Vec::new();
    for member in &members {
        let own = if text(member, "id") == id { name } else { text(member, "name") };
        cluster.extend(urls(member, "peerURLs").iter().map(|url| format!("{own}={url}")));
    }
    let cluster = cluster.join(",");
    print(&format!("\nETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER={cluster:?}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"))
}

/// Returns the ID of the member that a word means. etcdctl takes only IDs.
async fn member_id(context: &Context, client: &Client, word: &str) -> Result<String, CommandError> {
    if context.is_etcdctl || member_name::unambiguous_id(word).is_some() {
        return Ok(word.to_owned());
    }

    let members = list_members(client, context.deadline()).await.map_err(CommandError::usage)?;
    let members: Vec<(u64, &str)> = members
        .iter()
        .filter_map(|member| Some((u64::from_str_radix(text(member, "id"), 16).ok()?, text(member, "name"))))
        .collect();
    member_name::resolve(word, &members).map(|id| format!("{id:x}")).map_err(CommandError::usage)
}

pub(super) async fn remove(context: Context) -> Result<(), CommandError> {
    let [id] = context.words() else {
        return Err(CommandError::usage("Provide a single member ID"));
    };
    let (client, deadline) = (context.client().await?, context.deadline());
    let id = &member_id(&context, &client, id).await?;
    let members = list_members(&client, deadline).await;
    let members = members
        .map_err(|error| CommandError::usage(format!("Error while verifying ID against known members: {error}")))?;
    for member in members.iter().filter(|member| text(member, "name") == id) {
        let (name, id) = (text(member, "name"), text(member, "id"));
        eprintln!(
            "Found a member named {name}; if this is correct, please use its ID, eg:\n\tetcdctl member remove {id}\n\
             For more details, read the documentation at \
             https://github.com/etcd-io/etcd/blob/master/Documentation/runtime-configuration.md#remove-a-member\n"
        );
    }
    if !members.iter().any(|member| text(member, "id") == id) {
        return Err(CommandError::usage(format!("Couldn't find a member in the cluster with an ID of {id}.")));
    }
    let refused = |reason: String| CommandError {
        code: super::USAGE,
        text: format!("Received an error trying to remove member {id}: {reason}"),
    };
    let response = client.send(&HttpRequest::new("DELETE", format!("/v2/members/{id}")), deadline).await;
    let response = response.map_err(|error| refused(error.to_string()))?;
    if !matches!(response.status, 204 | 410) {
        return Err(refused(format!("unexpected status code {}", response.status)));
    }
    print(&format!("Removed member {id} from cluster\n"))
}

pub(super) async fn update(context: Context) -> Result<(), CommandError> {
    let [id, list] = context.words() else {
        return Err(CommandError::usage(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let (client, deadline) = (context.client().await?, context.deadline());
    let mut urls: Vec<&str> = list.split(',').map(str::trim).collect();
    urls.iter().try_for_each(|url| check_url(url))?;
    urls.sort_unstable();
    let id = member_id(&context, &client, id).await?;
    let request = HttpRequest::new("PUT", format!("/v2/members/{id}")).json(&json!({"peerURLs": urls}));
    let response = client.send(&request, deadline).await.map_err(CommandError::usage)?;
    check_response(&response, 204, &[404, 409])?;
    print(&format!("Updated member with ID {id} in cluster\n"))
}
