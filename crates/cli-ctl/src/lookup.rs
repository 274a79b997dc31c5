//! Asks the cluster for the keys and members with which a shell completes a word.
//!
//! Invariant: a lookup only reads, never prompts, and offers nothing if it fails or takes too long.

use std::sync::Arc;
use std::time::Duration;

use quorate_cli_common::command_line::complete::LookupRequest;
use quorate_cli_common::command_line::tree::Lookup;
use quorate_cli_common::failure::Failure;
use quorate_go_compat::word;
use quorate_proto::etcdserverpb as pb;
use quorate_store::kv::range::prefix_end;

use crate::action::pages::range_of;
use crate::client::{Client, connect_any};
use crate::settings::{Environment, Settings};
use quorate_dns::look_up;
use quorate_net::client::target::Endpoints;

/// How long a shell waits for the cluster, unless `--command-timeout` is given.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of keys in one page, and the size of the reply.
const PAGE_KEYS: i64 = 200;
const PAGE_BYTES_MAX: usize = 1 << 20;
/// A list of keys is cut after this many pages, or when it has this many entries.
const PAGES_MAX: usize = 32;
const ENTRIES_MAX: usize = 400;

/// Returns the words that the cluster has for an inquiry.
pub(crate) fn words(LookupRequest { lookup, mut values, typed }: LookupRequest<'_>) -> Vec<String> {
    let environment = Environment {
        variable: &|variable| std::env::var(variable).ok(),
        prompt: &|_| Err(Failure::input("a completion does not ask for a password")),
        discover: &|discovery| discovery.endpoints(look_up),
    };
    let Ok(settings) = Settings::read(&mut values, &environment) else { return Vec::new() };
    let settings = Arc::new(Settings { receive_bytes_max: PAGE_BYTES_MAX, ..settings.quiet() });
    let limit = if values.is_given("command-timeout") { settings.command_timeout } else { DEFAULT_TIMEOUT };

    let query = async {
        let mut client = client(&settings).await?;
        if lookup == Lookup::Key {
            return keys(&mut client, &word::bytes(typed)).await;
        }
        let list = client.call_with_timeout(pb::MemberListRequest { linearizable: false }).await.ok()?;
        Some(members(&list.members, lookup, &values.words, typed))
    };

    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    let words = runtime.block_on(async { tokio::time::timeout(limit, query).await });
    // A thread that still waits for a name server must not hold up the shell.
    runtime.shutdown_background();
    words.ok().flatten().unwrap_or_default()
}

/// Makes a client if an endpoint answers at the first attempt. A client by itself would wait for a member that starts.
async fn client(settings: &Arc<Settings>) -> Option<Client> {
    let route = Endpoints::read(&settings.endpoints, settings.tls.as_ref()).ok()?;
    connect_any(settings, &route, 0, |_| false).await?;
    Client::new(settings).await.ok()
}

/// Lists the keys with a prefix as a shell lists files: each one ends at its next slash.
async fn keys(client: &mut Client, prefix: &[u8]) -> Option<Vec<String>> {
    let (mut key, range_end) = range_of(prefix);
    let mut entries: Vec<Vec<u8>> = Vec::new();

    for page in 1.. {
        let limit = if page > PAGES_MAX || entries.len() >= ENTRIES_MAX { 1 } else { PAGE_KEYS };
        let range_end = range_end.clone();
        let range =
            pb::RangeRequest { key, range_end, limit, keys_only: true, serializable: true, ..Default::default() };
        let reply = client.call_with_timeout(range).await.ok()?;
        entries.extend(reply.kvs.iter().map(|kv| entry_of(&kv.key, prefix.len()).to_vec()));
        entries.dedup();
        let (true, Some(first), Some(last)) = (reply.more, entries.first(), entries.last()) else { break };

        let next = if page >= PAGES_MAX || entries.len() >= ENTRIES_MAX {
            // The shell types the beginning that all entries share. So a cut list must include the keys that begin otherwise.
            let shared = first.iter().zip(last).take_while(|(one, other)| one == other).count();
            if shared <= prefix.len() {
                break;
            }
            prefix_end(&first[..shared])
        } else if last.len() > prefix.len() && last.ends_with(b"/") {
            prefix_end(last)
        } else {
            [last.as_slice(), b"\0"].concat()
        };
        if next <= *last || !next.starts_with(prefix) {
            break;
        }
        key = next.into();
    }
    Some(entries.iter().map(|entry| word::from_bytes(entry)).collect())
}

/// Cuts a key behind the first slash that follows its first `typed` bytes.
fn entry_of(key: &[u8], typed: usize) -> &[u8] {
    key.iter().skip(typed).position(|byte| *byte == b'/').map_or(key, |slash| &key[..=typed + slash])
}

/// Lists the members that suit a command, without those that its words name already. A member appears with its ID if
/// its name does not select it, or if the user has begun to type something else than a name.
fn members(all: &[pb::Member], lookup: Lookup, words: &[String], typed: &str) -> Vec<String> {
    let suits = |member: &&pb::Member| match lookup {
        Lookup::Learner => member.is_learner && !member.is_replica,
        Lookup::Voter => !member.is_learner,
        _ => !words.contains(&member.name),
    };
    let types_name = all.iter().any(|member| member.name.starts_with(typed));
    let word_for = |member: &pb::Member| {
        let is_unique = !member.name.is_empty() && all.iter().filter(|other| other.name == member.name).count() == 1;
        if lookup == Lookup::MemberNames || is_unique && types_name {
            member.name.clone()
        } else {
            format!("{:x}", member.id)
        }
    };

    let mut offered: Vec<String> = all.iter().filter(suits).map(word_for).collect();
    offered.sort_unstable();
    offered
}
