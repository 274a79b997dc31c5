//! `cluster-health`: checks the health of each member.

use super::context::Context;
use super::http::{Client, HttpRequest};
use super::listing::{listed, urls};
use super::show::{print, text};
use super::watch::listen;
use super::{Exit, SERVER, UNHEALTHY};
use serde_json::Value;
use std::time::Duration;

/// How long `cluster-health --forever` rests.
const HEALTH_PAUSE: Duration = Duration::from_secs(10);

/// What a member's page says, or why it says nothing.
async fn is_healthy(client: &Client, url: &str, deadline: Option<tokio::time::Instant>) -> Result<bool, String> {
    let client = Client { endpoints: vec![url.to_owned()], credentials: None, ..client.clone() };
    let asked = HttpRequest::new("GET", "/health");
    match client.ask_raw(&asked, deadline).await {
        Err(reason) => Err(format!("Get \"{url}/health\": {reason}")),
        Ok(answer) => match serde_json::from_slice::<Value>(&answer.body) {
            Ok(page) => Ok(page["health"] == "true" || page["health"] == true),
            Err(error) => Err(error.to_string()),
        },
    }
}

pub(super) async fn cluster_health(context: Context) -> Result<(), Exit> {
    let mut interrupt = listen()?;
    let client = context.client_as_told()?;
    if client.debug {
        eprintln!("Cluster-Endpoints: {}", client.endpoints.join(", "));
    }
    let members = match listed(&client, None).await {
        Ok(members) => members,
        Err(fault) => {
            print("cluster may be unhealthy: failed to list members\n")?;
            return Err(Exit::error(SERVER, &fault));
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
        if !context.given.is_set("forever") {
            let code = UNHEALTHY;
            return if healthy == members.len() { Ok(()) } else { Err(Exit { code, text: String::new() }) };
        }
        print("\nnext check after 10 second...\n\n")?;
        tokio::select! {
            () = tokio::time::sleep(HEALTH_PAUSE) => {}
            () = interrupt.wait() => return Ok(()),
        }
    }
}

/// Tells how a member is; whether it is well.
async fn check(context: &Context, client: &Client, member: &Value) -> Result<bool, Exit> {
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
