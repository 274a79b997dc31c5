//! `copy`: copies the v2 keys of one running cluster, such as an etcd 3.4, into another.
//!
//! Users and roles are not copied, since no API returns passwords. The target gets the source's keys as of one index.
//! With `--follow` it also gets every later change, without a gap.

use super::context::{Context, name_and_password};
use super::http::{Client, HttpRequest, HttpResponse};
use super::keys::{Change, change, request, with_form};
use super::show::{self, is_dir, print, text};
use super::watch::{Events, listen};
use super::{Exit, SERVER};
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

/// How long the key lives that tells one cluster from another, if nobody can delete it, in seconds.
const PROBE_TTL_SECONDS: u64 = 60;

/// Keys that live no longer than this are still looked at only so often.
const LOOK_INTERVAL_MIN: Duration = Duration::from_millis(300);

/// What was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    keys: u64,
    directories: u64,
}

/// A text of a node, as a word of the command line would have it.
fn word_of(node: &Value, name: &str) -> String {
    word::from_bytes(text(node, name).as_bytes())
}

/// A node as a request; a directory that is there gets its time to live.
fn write(node: &Value, is_there: bool) -> HttpRequest {
    let value = (!is_dir(node)).then(|| word_of(node, "value"));
    let prev_exist = (is_dir(node) && is_there).then_some("true");
    let ttl_s = node["ttl"].as_i64().map_or(0, |ttl_s| ttl_s.max(1));
    change(&word_of(node, "key"), &Change { value, ttl_s, prev_exist, ..Change::default() })
}

/// Another time to live for what is there, of which no watcher hears.
fn renew(node: &Value, ttl_s: i64) -> HttpRequest {
    let ttl_s = ttl_s.max(1).to_string();
    let mut form = vec![("refresh", "true"), ("prevExist", "true"), ("ttl", &ttl_s)];
    if is_dir(node) {
        form.push(("dir", "true"));
    }
    with_form(request("PUT", &word_of(node, "key"), &[]), &form)
}

/// An answer's failure, unless its code is among those that do not matter.
fn checked(answer: &HttpResponse, harmless: &[u64]) -> Result<bool, Exit> {
    let code = serde_json::from_slice::<Value>(&answer.body).ok().and_then(|document| document["errorCode"].as_u64());
    if code.is_some_and(|code| harmless.contains(&code)) {
        return Ok(false);
    }
    show::read(answer).map(|_| true)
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

struct Copying<'a> {
    source: Client,
    target: Client,
    context: &'a Context,
    /// Keys that end by themselves, and when to look whether somebody keeps them alive: the source tells no watcher.
    living: BTreeMap<String, Instant>,
}

impl Copying<'_> {
    async fn ask(&self, client: &Client, asked: &HttpRequest) -> Result<HttpResponse, Exit> {
        Ok(client.ask(asked, self.context.deadline()).await?)
    }

    /// Makes a change at the target; `false` if it is refused with one of the codes that do not matter.
    async fn apply(&self, asked: &HttpRequest, harmless: &[u64]) -> Result<bool, Exit> {
        checked(&self.ask(&self.target, asked).await?, harmless)
    }

    /// Deletes a key of the target with everything below it; `false` if there is none.
    async fn remove(&self, node: &Value) -> Result<bool, Exit> {
        self.apply(&request("DELETE", &word_of(node, "key"), &[("recursive", "true")]), &[KEY_NOT_FOUND]).await
    }

    /// The document that answers a question about a key; null if there is no such key.
    async fn read(&self, client: &Client, asked: &HttpRequest) -> Result<Value, Exit> {
        let answer = self.ask(client, asked).await?;
        let reply = if checked(&answer, &[KEY_NOT_FOUND])? { show::read(&answer)? } else { None };
        Ok(reply.map(|reply| reply.document).unwrap_or_default())
    }

    /// Whether the target is the source: what is written there is found here. Their IDs tell nothing, as clusters that
    /// were set up by the same flags have the same one. Who may not write a key at the top is believed.
    async fn is_of_one_cluster(&self) -> Result<bool, Exit> {
        let key = format!("/_copy-{:016x}", rand::random::<u64>());
        let node = json!({ "key": key, "value": "", "ttl": PROBE_TTL_SECONDS });
        if !self.apply(&write(&node, false), &[NOT_ALLOWED]).await? {
            return Ok(false);
        }
        let found = self.ask(&self.source, &request("GET", &key, &[("quorum", "true")])).await?;
        self.remove(&node).await?;
        checked(&found, &[KEY_NOT_FOUND, NOT_ALLOWED])
    }

    /// Writes a node, and replaces any node at its key.
    async fn put(&mut self, node: &Value) -> Result<(), Exit> {
        if is_root(node) {
            // It is everywhere.
            return Ok(());
        }
        if !self.apply(&write(node, false), &[NOT_FILE]).await? {
            // A directory exists at this key. The source has a file here, but other keys may lie below the directory.
            if !is_dir(node) {
                self.remove(node).await?;
            }
            self.apply(&write(node, is_dir(node)), &[]).await?;
        }
        self.note_life(node);
        Ok(())
    }

    fn note_life(&mut self, node: &Value) {
        let key = text(node, "key").to_owned();
        match node["ttl"].as_u64() {
            Some(ttl_s) => {
                let pause = (Duration::from_secs(ttl_s) / 3).max(LOOK_INTERVAL_MIN);
                self.living.insert(key, Instant::now() + pause);
            }
            None => drop(self.living.remove(&key)),
        }
    }

    /// Writes a listing.
    async fn put_all(&mut self, listing: &Value) -> Result<Tally, Exit> {
        let mut tally = Tally::default();
        for node in nodes(listing) {
            self.put(node).await?;
            match is_dir(node) {
                true if is_root(node) => {}
                true => tally.directories += 1,
                false => tally.keys += 1,
            }
        }
        Ok(tally)
    }

    /// Deletes what the target has below a directory, and the listing has not.
    async fn delete_others(&self, prefix: &str, listing: &Value) -> Result<u64, Exit> {
        let there = self.read(&self.target, &listed(prefix)).await?;
        let wanted: BTreeSet<&str> = nodes(listing).map(|node| text(node, "key")).collect();
        let mut deleted = 0;
        for node in nodes(&there["node"]).filter(|node| !is_root(node) && !wanted.contains(text(node, "key"))) {
            // What is below a directory went with it.
            deleted += u64::from(self.remove(node).await?);
        }
        Ok(deleted)
    }

    /// Does to the target what an event says of the source.
    async fn follow(&mut self, event: &Value) -> Result<(), Exit> {
        let node = &event["node"];
        if !matches!(text(event, "action"), "delete" | "expire" | "compareAndDelete") {
            return self.put(node).await;
        }
        self.living.remove(text(node, "key"));
        self.remove(node).await.map(drop)
    }

    /// Waits until a key that ends by itself is due, and gives it the time that it has at the source.
    async fn keep_alive(&mut self) -> Result<(), Exit> {
        let next = self.living.iter().min_by_key(|(_, due)| **due).map(|(key, due)| (key.clone(), *due));
        let Some((key, due)) = next else { return std::future::pending().await };
        tokio::time::sleep_until(due).await;
        let asked = request("GET", &word::from_bytes(key.as_bytes()), &[("quorum", "true")]);
        // If the key is gone, an event tells of its end.
        let document = self.read(&self.source, &asked).await?;
        let node = &document["node"];
        if let Some(ttl_s) = node["ttl"].as_i64()
            && !self.apply(&renew(node, ttl_s), &[KEY_NOT_FOUND]).await?
        {
            self.put(node).await?;
        }
        self.living.remove(&key);
        if !node.is_null() {
            self.note_life(node);
        }
        Ok(())
    }
}

/// The question for everything below a directory.
fn listed(prefix: &str) -> HttpRequest {
    let asked = request("GET", prefix, &[("recursive", "true"), ("quorum", "true"), ("sorted", "true")]);
    HttpRequest { is_wait: true, ..asked }
}

pub(super) async fn copy(context: Context) -> Result<(), Exit> {
    let from = context.given.text("from");
    if from.is_empty() {
        return Err(Exit::usage("copy: name the source cluster with --from, for example --from http://10.0.0.1:2379"));
    }
    let credentials = match context.given.text("from-username") {
        "" => None,
        user => Some(name_and_password(user, "Password at the source: ")?),
    };
    let target = context.client().await?;
    let endpoints: Vec<String> = from.split(',').map(str::to_owned).collect();
    let source = Client { endpoints, credentials, ..context.client_as_told()? };
    let prefix = context.given.text("prefix").to_owned();
    let mut copying = Copying { source: source.clone(), target, context: &context, living: BTreeMap::new() };
    if copying.is_of_one_cluster().await? {
        return Err(Exit::usage("copy: --from names the cluster that the keys are to be copied to"));
    }
    let answer = source.ask(&listed(&prefix), None).await?;
    let listing = show::read(&answer)?.ok_or_else(|| Exit::plain(SERVER, "the source sent an empty response"))?;
    let mut events = Events::behind(source, &prefix, listing.index);
    let Tally { keys, directories } = copying.put_all(&listing.document["node"]).await?;
    print(&format!("copied {keys} keys and {directories} directories as of index {}\n", listing.index))?;
    if context.given.is_set("delete") {
        let deleted = copying.delete_others(&prefix, &listing.document["node"]).await?;
        print(&format!("deleted {deleted} that the source has not\n"))?;
    }
    if !context.given.is_set("follow") {
        return Ok(());
    }
    let mut interrupt = listen()?;
    print("following: press Ctrl-C when all clients have stopped writing to the source\n")?;
    loop {
        // One question stays open until an event answers it: the source's memory is short, and refreshes, which answer nothing,
        // fill it too. Asked again, it would not know the index any more.
        let mut next = pin!(events.next());
        let event = loop {
            tokio::select! {
                event = &mut next => break event?,
                kept = copying.keep_alive() => kept?,
                () = interrupt.wait() => return Ok(()),
            }
        };
        copying.follow(&event.document).await?;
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
        let asked = write(&json!({"key": "/a b", "value": "x&y", "ttl": 7}), false);
        assert_eq!((&*asked.path, asked.body), ("/v2/keys/a%20b", Some((FORM, "value=x%26y&ttl=7".to_owned()))));
        let asked = write(&json!({"key": "/d", "dir": true}), true);
        assert_eq!((&*asked.path, asked.body), ("/v2/keys/d?dir=true&prevExist=true", Some((FORM, String::new()))));
    }
}
