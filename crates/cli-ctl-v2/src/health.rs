//! `cluster-health`: checks the health of each member.

use super::context::Context;
use super::http::{Client, HttpRequest};
use super::listing::{list_members, urls};
use super::show::{print, text};
use super::watch::listen;
use super::{CommandError, SERVER, UNHEALTHY};
use serde_json::Value;
use std::time::Duration;

/// The interval between the checks of `cluster-health --forever`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);

/// Requests `/health` from one URL.
async fn is_healthy(client: &Client, url: &str, deadline: Option<tokio::time::Instant>) -> Result<bool, String> {
    let client = Client { endpoints: vec![url.to_owned()], credentials: None, ..client.clone() };
    let request = HttpRequest::new("GET", "/health");
    match client.send_to_first(&request, deadline).await {
        Err(reason) => Err(format!("Get \"{url}/health\": {reason}")),
        Ok(response) => match serde_json::from_slice::<Value>(&response.body) {
            Ok(page) => Ok(page["health"] == "true" || page["health"] == true),
            Err(error) => Err(error.to_string()),
        },
    }
}

pub(super) async fn cluster_health(context: Context) -> Result<(), CommandError> {
    let mut interrupt = listen()?;
    let client = context.client_without_sync()?;
    if client.debug {
        eprintln!("Cluster-Endpoints: {}", client.endpoints.join(", "));
    }
    let members = match list_members(&client, None).await {
        Ok(members) => members,
        Err(error) => {
            print("cluster may be unhealthy: failed to list members\n")?;
            return Err(CommandError::error(SERVER, &error));
        }
    };
    loop {
        let mut healthy = 0;
        for member in &members {
            healthy += usize::from(check(&context, &client, member).await?);
        }
        print(match healthy {
            healthy if healthy == members.len() => "cluster is healthy\n",
            0 => "cluster is unavailable\n",
            _ => "cluster is degraded\n",
        })?;
        if !context.args.is_set("forever") {
            let code = UNHEALTHY;
            return if healthy == members.len() { Ok(()) } else { Err(CommandError { code, text: String::new() }) };
        }
        print("\nnext check after 10 second...\n\n")?;
        tokio::select! {
            () = tokio::time::sleep(HEALTH_INTERVAL) => {}
            () = interrupt.wait() => return Ok(()),
        }
    }
}

/// Prints the health of a member, and returns whether it is healthy.
async fn check(context: &Context, client: &Client, member: &Value) -> Result<bool, CommandError> {
    let id = text(member, "id");
    let urls = urls(member, "clientURLs");
    if urls.is_empty() {
        print(&format!("member {id} is unreachable: no available published client urls\n"))?;
        return Ok(false);
    }
    for url in &urls {
        match is_healthy(client, url, context.deadline()).await {
            Ok(true) => {
                print(&format!("member {id} is healthy: got healthy result from {url}\n"))?;
                return Ok(true);
            }
            Ok(false) => {
                print(&format!("member {id} is unhealthy: got unhealthy result from {url}\n"))?;
                return Ok(false);
            }
            Err(reason) => print(&format!("failed to check the health of member {id} on {url}: {reason}\n"))?,
        }
    }
    print(&format!("member {id} is unreachable: [{}] are all unreachable\n", urls.join(" ")))?;
    Ok(false)
}
