//! `copy`: copies the v2 keys of one running cluster, such as an etcd 3.4, into another.
//!
//! Users and roles are not copied, since no API returns passwords. The target gets the source's keys as of one index.
//! With `--follow` it also gets every later change, without a gap.

use super::context::{Context, name_and_password};
use super::http::{Client, HttpRequest, HttpResponse};
use super::keys::{Change, change, key_request, with_form};
use super::show::{self, is_dir, print, text};
use super::watch::{Watcher, listen};
use super::{CommandError, SERVER};
use quorate_go_compat::word;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// Codes of the v2 API.
const KEY_NOT_FOUND: u64 = 100;
const NOT_FILE: u64 = 102;
const NOT_ALLOWED: u64 = 110;

/// The TTL of the probe key, which removes the key if this command cannot delete it.
const PROBE_TTL_SECONDS: u64 = 60;

/// The shortest interval between two polls of a key's TTL.
const TTL_POLL_INTERVAL_MIN: Duration = Duration::from_millis(300);

/// How many nodes were copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CopyCounts {
    keys: u64,
    directories: u64,
}

/// Returns a field of a node, encoded as a command-line argument.
fn word_of(node: &Value, name: &str) -> String {
    word::from_bytes(text(node, name).as_bytes())
}

/// Builds the request that writes a node. For a directory that exists, the request only updates the TTL.
fn write_request(node: &Value, exists: bool) -> HttpRequest {
    let value = (!is_dir(node)).then(|| word_of(node, "value"));
    let prev_exist = (is_dir(node) && exists).then_some("true");
    let ttl_s = node["ttl"].as_i64().map_or(0, |ttl_s| ttl_s.max(1));
    change(&word_of(node, "key"), &Change { value, ttl_s, prev_exist, ..Change::default() })
}

/// Builds the request that refreshes the TTL of an existing node without notifying watchers.
fn refresh_request(node: &Value, ttl_s: i64) -> HttpRequest {
    let ttl_s = ttl_s.max(1).to_string();
    let mut form = vec![("refresh", "true"), ("prevExist", "true"), ("ttl", &ttl_s)];
    if is_dir(node) {
        form.push(("dir", "true"));
    }
    with_form(key_request("PUT", &word_of(node, "key"), &[]), &form)
}

/// Returns `true` for a success and `false` for an error code in `ignored_codes`. Any other response is an error.
fn check_response(response: &HttpResponse, ignored_codes: &[u64]) -> Result<bool, CommandError> {
    let code = serde_json::from_slice::<Value>(&response.body).ok().and_then(|document| document["errorCode"].as_u64());
    if code.is_some_and(|code| ignored_codes.contains(&code)) {
        return Ok(false);
    }
    show::read(response).map(|_| true)
}

/// Every node of a listing, parents first.
fn nodes(listing: &Value) -> impl Iterator<Item = &Value> {
    let mut waiting = vec![listing];
    std::iter::from_fn(move || {
        let node = waiting.pop()?;
        waiting.extend(node["nodes"].as_array().into_iter().flatten().rev());
        Some(node)
    })
}

fn is_root(node: &Value) -> bool {
    matches!(text(node, "key"), "" | "/")
}

struct Copier<'a> {
    source: Client,
    target: Client,
    context: &'a Context,
    /// The keys with a TTL, each with the time of its next poll. Polling is needed because a refresh causes no watch event.
    ttl_polls: BTreeMap<String, Instant>,
}

impl Copier<'_> {
    async fn send(&self, client: &Client, request: &HttpRequest) -> Result<HttpResponse, CommandError> {
        Ok(client.send(request, self.context.deadline()).await?)
    }

    /// Sends a write to the target. Returns `false` if it fails with one of `ignored_codes`.
    async fn apply(&self, request: &HttpRequest, ignored_codes: &[u64]) -> Result<bool, CommandError> {
        check_response(&self.send(&self.target, request).await?, ignored_codes)
    }

    /// Deletes a key of the target with everything below it; `false` if there is none.
    async fn remove(&self, node: &Value) -> Result<bool, CommandError> {
        self.apply(&key_request("DELETE", &word_of(node, "key"), &[("recursive", "true")]), &[KEY_NOT_FOUND]).await
    }

    /// Reads a key, and returns the JSON body, or null if the key does not exist.
    async fn read(&self, client: &Client, request: &HttpRequest) -> Result<Value, CommandError> {
        let response = self.send(client, request).await?;
        let reply = if check_response(&response, &[KEY_NOT_FOUND])? { show::read(&response)? } else { None };
        Ok(reply.map(|reply| reply.document).unwrap_or_default())
    }

    /// Detects whether the target is the source, by writing a probe key to the target and reading it from the source. Cluster
    /// IDs cannot decide this, because clusters with the same flags have the same ID. The check is skipped if the user may not
    /// write the probe key.
    async fn is_same_cluster(&self) -> Result<bool, CommandError> {
        let key = format!("/_copy-{:016x}", rand::random::<u64>());
        let node = json!({ "key": key, "value": "", "ttl": PROBE_TTL_SECONDS });
        if !self.apply(&write_request(&node, false), &[NOT_ALLOWED]).await? {
            return Ok(false);
        }
        let found = self.send(&self.source, &key_request("GET", &key, &[("quorum", "true")])).await?;
        self.remove(&node).await?;
        check_response(&found, &[KEY_NOT_FOUND, NOT_ALLOWED])
    }

    /// Writes a node, and replaces any node at its key.
    async fn put(&mut self, node: &Value) -> Result<(), CommandError> {
        if is_root(node) {
            // The root exists in every cluster.
            return Ok(());
        }
        if !self.apply(&write_request(node, false), &[NOT_FILE]).await? {
            // A directory exists at this key. The source has a file here, but other keys may lie below the directory.
            if !is_dir(node) {
                self.remove(node).await?;
            }
            self.apply(&write_request(node, is_dir(node)), &[]).await?;
        }
        self.schedule_ttl_poll(node);
        Ok(())
    }

    fn schedule_ttl_poll(&mut self, node: &Value) {
        let key = text(node, "key").to_owned();
        match node["ttl"].as_u64() {
            Some(ttl_s) => {
                let pause = (Duration::from_secs(ttl_s) / 3).max(TTL_POLL_INTERVAL_MIN);
                self.ttl_polls.insert(key, Instant::now() + pause);
            }
            None => drop(self.ttl_polls.remove(&key)),
        }
    }

    /// Writes a listing.
    async fn put_all(&mut self, listing: &Value) -> Result<CopyCounts, CommandError> {
        let mut counts = CopyCounts::default();
        for node in nodes(listing) {
            self.put(node).await?;
            match is_dir(node) {
                true if is_root(node) => {}
                true => counts.directories += 1,
                false => counts.keys += 1,
            }
        }
        Ok(counts)
    }

    /// Deletes the target's keys below `prefix` that are not in `listing`.
    async fn delete_others(&self, prefix: &str, listing: &Value) -> Result<u64, CommandError> {
        let existing = self.read(&self.target, &list_request(prefix)).await?;
        let wanted: BTreeSet<&str> = nodes(listing).map(|node| text(node, "key")).collect();
        let mut deleted = 0;
        for node in nodes(&existing["node"]).filter(|node| !is_root(node) && !wanted.contains(text(node, "key"))) {
            // The children of a deleted directory are already gone, and are not counted.
            deleted += u64::from(self.remove(node).await?);
        }
        Ok(deleted)
    }

    /// Applies an event of the source to the target.
    async fn apply_event(&mut self, event: &Value) -> Result<(), CommandError> {
        let node = &event["node"];
        if !matches!(text(event, "action"), "delete" | "expire" | "compareAndDelete") {
            return self.put(node).await;
        }
        self.ttl_polls.remove(text(node, "key"));
        self.remove(node).await.map(drop)
    }

    /// Waits until the next poll of a key with a TTL is due, and copies the key's remaining TTL from the source.
    async fn refresh_next_ttl(&mut self) -> Result<(), CommandError> {
        let next = self.ttl_polls.iter().min_by_key(|(_, due)| **due).map(|(key, due)| (key.clone(), *due));
        let Some((key, due)) = next else { return std::future::pending().await };
        tokio::time::sleep_until(due).await;
        let request = key_request("GET", &word::from_bytes(key.as_bytes()), &[("quorum", "true")]);
        // If the key is gone, a watch event will delete it at the target.
        let document = self.read(&self.source, &request).await?;
        let node = &document["node"];
        if let Some(ttl_s) = node["ttl"].as_i64()
            && !self.apply(&refresh_request(node, ttl_s), &[KEY_NOT_FOUND]).await?
        {
            self.put(node).await?;
        }
        self.ttl_polls.remove(&key);
        if !node.is_null() {
            self.schedule_ttl_poll(node);
        }
        Ok(())
    }
}

/// Builds the request that lists everything below a directory.
fn list_request(prefix: &str) -> HttpRequest {
    let request = key_request("GET", prefix, &[("recursive", "true"), ("quorum", "true"), ("sorted", "true")]);
    HttpRequest { is_long_poll: true, ..request }
}

pub(super) async fn copy(context: Context) -> Result<(), CommandError> {
    let from = context.args.text("from");
    if from.is_empty() {
        return Err(CommandError::usage(
            "copy: name the source cluster with --from, for example --from http://10.0.0.1:2379",
        ));
    }
    let credentials = match context.args.text("from-username") {
        "" => None,
        user => Some(name_and_password(user, "Password at the source: ")?),
    };
    let target = context.client().await?;
    let endpoints: Vec<String> = from.split(',').map(str::to_owned).collect();
    let source = Client { endpoints, credentials, ..context.client_without_sync()? };
    let prefix = context.args.text("prefix").to_owned();
    let mut copier = Copier { source: source.clone(), target, context: &context, ttl_polls: BTreeMap::new() };
    if copier.is_same_cluster().await? {
        return Err(CommandError::usage("copy: --from names the cluster that the keys are to be copied to"));
    }
    let response = source.send(&list_request(&prefix), None).await?;
    let listing =
        show::read(&response)?.ok_or_else(|| CommandError::plain(SERVER, "the source sent an empty response"))?;
    let mut events = Watcher::after_index(source, &prefix, listing.index);
    let CopyCounts { keys, directories } = copier.put_all(&listing.document["node"]).await?;
    print(&format!("copied {keys} keys and {directories} directories as of index {}\n", listing.index))?;
    if context.args.is_set("delete") {
        let deleted = copier.delete_others(&prefix, &listing.document["node"]).await?;
        print(&format!("deleted {deleted} that the source has not\n"))?;
    }
    if !context.args.is_set("follow") {
        return Ok(());
    }
    let mut interrupt = listen()?;
    print("following: press Ctrl-C when all clients have stopped writing to the source\n")?;
    loop {
        // The watch request must stay open until an event arrives. The source keeps few events, and refreshes fill its history
        // without waking a watch, so a repeated request could find its index gone.
        let mut next = pin!(events.next());
        let event = loop {
            tokio::select! {
                event = &mut next => break event?,
                kept = copier.refresh_next_ttl() => kept?,
                () = interrupt.wait() => return Ok(()),
            }
        };
        copier.apply_event(&event.document).await?;
        let index = event.document["node"]["modifiedIndex"].as_u64().unwrap_or(0);
        print(&format!(
            "{} {} at index {index}\n",
            text(&event.document, "action"),
            text(&event.document["node"], "key")
        ))?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::FORM;

    #[test]
    fn nodes_are_written_with_their_time_to_live() {
        let request = write_request(&json!({"key": "/a b", "value": "x&y", "ttl": 7}), false);
        assert_eq!((&*request.path, request.body), ("/v2/keys/a%20b", Some((FORM, "value=x%26y&ttl=7".to_owned()))));
        let request = write_request(&json!({"key": "/d", "dir": true}), true);
        assert_eq!((&*request.path, request.body), ("/v2/keys/d?dir=true&prevExist=true", Some((FORM, String::new()))));
    }
}
