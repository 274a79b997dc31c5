//! `watch` and `exec-watch`: wait for changes of v2 keys, and print them or run a command.

use super::CommandError;
use super::context::Context;
use super::http::HttpRequest;
use super::keys::{key_of, key_request};
use super::show::{self, KeyResponse, is_dir, text};
use quorate_cli_common::interrupt::Interrupt;
use quorate_go_compat::word;
use std::pin::pin;
use std::process::Stdio;
use tokio::process::Command;

/// The events of a watch, fetched one at a time.
pub(super) struct Watcher {
    client: super::http::Client,
    key: String,
    recursive: bool,
    /// The index of the next event, or 0 for whichever event comes next.
    next: u64,
}

impl Watcher {
    fn new(client: super::http::Client, key: &str, context: &Context) -> Self {
        let after = u64::try_from(context.args.int("after-index")).unwrap_or(0);
        let next = if after > 0 { after + 1 } else { 0 };
        Self { client, key: key.to_owned(), recursive: context.args.is_set("recursive"), next }
    }

    /// Watches all changes below `key` after `index`.
    pub(super) fn after_index(client: super::http::Client, key: &str, index: u64) -> Self {
        Self { client, key: key.to_owned(), recursive: true, next: index + 1 }
    }

    pub(super) async fn next(&mut self) -> Result<KeyResponse, CommandError> {
        loop {
            let (recursive, index) = (self.recursive.to_string(), self.next.to_string());
            let request =
                key_request("GET", &self.key, &[("recursive", &recursive), ("wait", "true"), ("waitIndex", &index)]);
            let response = self.client.send(&HttpRequest { is_long_poll: true, ..request }, None).await?;
            // A server that stops ends its watches with an empty response.
            if let Some(reply) = show::read(&response)? {
                self.next = reply.document["node"]["modifiedIndex"].as_u64().unwrap_or(0) + 1;
                return Ok(reply);
            }
        }
    }
}

/// Begins to listen for the signals that end a command.
pub(super) fn listen() -> Result<Interrupt, CommandError> {
    Interrupt::listen().map_err(|failure| CommandError::usage(failure.message))
}

pub(super) async fn watch(context: Context) -> Result<(), CommandError> {
    let client = context.client().await?;
    let mut events = Watcher::new(client, &key_of(&context)?, &context);
    let mut interrupt = listen()?;
    loop {
        let reply = tokio::select! {
            reply = events.next() => reply?,
            () = interrupt.wait() => return Ok(()),
        };
        let node = &reply.document["node"];
        if is_dir(node) {
            continue;
        }
        if events.recursive {
            show::print(&format!("[{}] {}\n", text(&reply.document, "action"), text(node, "key")))?;
        }
        show::key(&reply, context.output())?;
        if !context.args.is_set("forever") {
            return Ok(());
        }
    }
}

/// Finds the key and the command among the reordered arguments.
fn key_and_command(words: &[String]) -> Option<(String, Vec<String>)> {
    if words.len() < 2 {
        return None;
    }
    if words.iter().skip(1).any(|word| word == "--") {
        return Some((words[0].clone(), words.get(2..).unwrap_or_default().to_vec()));
    }
    let (key, command) = words.split_last()?;
    Some((key.clone(), command.to_vec()))
}

pub(super) async fn exec_watch(context: Context) -> Result<(), CommandError> {
    let client = context.client().await?;
    let (key, command) = key_and_command(context.words())
        .ok_or_else(|| CommandError::plain(super::USAGE, "key and command to exec required"))?;
    let mut events = Watcher::new(client, &key, &context);
    let mut interrupt = listen()?;
    let mut running = tokio::task::JoinSet::new();
    loop {
        // The watch request stays open while commands exit, because a repeated request could find its index gone from the
        // history.
        let reply = {
            let mut next = pin!(events.next());
            loop {
                tokio::select! {
                    reply = &mut next => break reply?,
                    Some(_) = running.join_next() => {}
                    () = interrupt.wait() => return Ok(()),
                }
            }
        };
        let node = &reply.document["node"];
        if is_dir(node) {
            eprintln!("Ignored dir {} change", text(node, "key"));
            continue;
        }
        let [program, arguments @ ..] = &command[..] else { continue };
        let mut child = Command::new(word::os_string(program));
        child.args(arguments.iter().map(|argument| word::os_string(argument))).stdin(Stdio::null());
        // The command may call etcdctl for the v3 API, as it can under the etcdctl of etcd 3.4.
        child.env_remove("ETCDCTL_API");
        child.env("ETCD_WATCH_ACTION", text(&reply.document, "action"));
        child.env("ETCD_WATCH_MODIFIED_INDEX", node["modifiedIndex"].as_u64().unwrap_or(0).to_string());
        child.env("ETCD_WATCH_KEY", text(node, "key"));
        child.env("ETCD_WATCH_VALUE", text(node, "value"));
        match child.spawn() {
            Ok(mut child) => drop(running.spawn(async move { child.wait().await })),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && !program.contains('/') => {
                return Err(CommandError::usage(format!("exec: {program:?}: executable file not found in $PATH")));
            }
            Err(error) => return Err(CommandError::usage(format!("fork/exec {program}: {error}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_in_front_of_the_dashes_or_last() {
        let of = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            key_and_command(&words).map(|(key, command)| format!("{key}: {}", command.join(" ")))
        };
        assert_eq!(of("/k -- sh -c x").as_deref(), Some("/k: sh -c x"));
        assert_eq!(of("sh x /k").as_deref(), Some("/k: sh x"));
        assert_eq!(of("/k"), None);
    }
}
