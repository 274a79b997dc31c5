//! `config diff` and `config apply`: compare a source with the keys below a prefix, and write the difference.
//!
//! A key on a lease belongs to a running program, and `rollback` could not bring it back. So it is neither pruned nor
//! replaced.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{counted, quote, shell_word, word};
use quorate_proto::code::Code;

use super::source::Source;
use super::stored;
use crate::action::change::{Change, transaction};
use crate::action::make_mirror::is_too_much;
use crate::action::pages::folder;
use crate::client::Client;
use crate::invocation::{Invocation, OWN_PROGRAM};
use quorate_cli::failure::Failure;
use quorate_cli::print::write_out;

/// The exit codes of `diff`, which are those of diff(1).
const DIFFERENT: i32 = 1;
const TROUBLE: i32 = 2;

/// The flags that lead a printed command to the same cluster.
const CONNECTION_FLAGS: [&str; 9] = [
    "endpoints",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-transport",
    "insecure-discovery",
    "insecure-skip-tls-verify",
    "cacert",
    "cert",
    "key",
];

/// The difference between a source and the store.
#[derive(Default)]
struct Plan {
    changes: Vec<Change>,
    /// The number of keys that only `--prune` would delete.
    unpruned: u64,
    /// One of the changed keys that is on a lease.
    leased: Option<Bytes>,
}

/// The transactions that have succeeded.
#[derive(Default)]
struct Written {
    keys: u64,
    revisions: Vec<i64>,
}

/// `config diff`
pub(crate) async fn diff(mut run: Invocation) -> Result<(), Failure> {
    let [prefix, source] = run.exactly("config diff takes a prefix of keys, and a file or folder")?;
    match Plan::show(&mut run, &folder(&prefix), &source).await {
        Ok((plan, _)) if plan.changes.is_empty() => Ok(()),
        Ok(_) => Err(Failure::new(DIFFERENT, "")),
        Err(Failure { code: DIFFERENT, message }) => Err(Failure::new(TROUBLE, message)),
        Err(failure) => Err(failure),
    }
}

/// `config apply`
pub(crate) async fn apply(mut run: Invocation) -> Result<(), Failure> {
    let [prefix, source] = run.exactly("config apply takes a prefix of keys, and a file or folder")?;
    let prefix = folder(&prefix);
    if prefix.is_empty() && run.values.is_set("prune") {
        return Err(Failure::arguments("--prune with an empty prefix would delete all other keys; name a prefix"));
    }

    // The flags are read before the client adds those of the environment, which a second command gets by itself.
    let connection = connection_flags(&run.values);
    let (mut plan, mut client) = Plan::show(&mut run, &prefix, &source).await?;
    if let Some(key) = &plan.leased {
        return Err(Failure::failed(format!(
            "{} is on a lease of another program. Delete it, or take it out of the source. Nothing was written",
            quote(key)
        )));
    }
    if plan.unpruned > 0 {
        write_out(
            format!("The source lacks {}, which --prune would delete.\n", counted(plan.unpruned, "key")).as_bytes(),
        )?;
    }
    if plan.changes.is_empty() {
        return write_out(b"Nothing to write.\n");
    }

    let mut written = Written::default();
    let outcome = written.write(&mut client, &mut plan.changes, run.values.is_set("in-parts")).await;
    write_out(written.summary(&connection, &prefix).as_bytes())?;
    outcome.map_err(Failure::failed)
}

impl Plan {
    /// Reads the source and the keys, and prints their difference.
    async fn show(run: &mut Invocation, prefix: &str, source: &str) -> Result<(Self, Client), Failure> {
        let prefix = word::bytes(prefix);
        let mut source = Source::read(source, &prefix, &run.values).map_err(Failure::input)?;
        let (mut client, _) = run.client().await?;

        let mut plan = Self::default();
        for now in stored(&mut client, &prefix).await? {
            let name = &now.key[prefix.len()..];
            match source.settings.remove(name) {
                Some(wanted) if wanted == now.value => {}
                None if now.lease != 0 || source.has_skipped(name) => {}
                None if !run.values.is_set("prune") => plan.unpruned += 1,
                wanted => {
                    plan.leased = plan.leased.or((now.lease != 0).then(|| now.key.clone()));
                    plan.changes.push(Change::new(now.key.clone(), wanted, Some(&now)));
                }
            }
        }
        for (name, wanted) in source.settings {
            plan.changes.push(Change::new([&prefix[..], &name].concat().into(), Some(wanted), None));
        }

        plan.changes.sort_by(|left, right| left.key.cmp(&right.key));
        write_out(plan.changes.iter().map(|change| change.line("add")).collect::<String>().as_bytes())?;
        Ok((plan, client))
    }
}

impl Written {
    /// Makes the changes. Only the members know their limits, so a part that they refuse is halved.
    async fn write(&mut self, client: &mut Client, changes: &mut [Change], allows_parts: bool) -> Result<(), String> {
        // A value that fits into no request fails before the first part, and no key is deleted before its successor exists.
        if allows_parts {
            changes.sort_by_key(|change| (change.wanted.is_none(), Reverse(change.bytes())));
        }

        let mut waiting = vec![&*changes];
        while let Some(part) = waiting.pop() {
            let reason = match client.ask(transaction(part)).await {
                Ok(reply) if reply.succeeded => {
                    self.keys += part.len() as u64;
                    self.revisions.push(reply.header.unwrap_or_default().revision);
                    continue;
                }
                Ok(_) => {
                    "another client has changed one of these keys meanwhile; look at it with `config diff`".to_owned()
                }
                Err(error) if is_too_much(&error) => match part {
                    [one] => format!("{} is too large for --max-request-bytes ({error})", quote(&one.key)),
                    _ if allows_parts => {
                        let (first, rest) = part.split_at(part.len() / 2);
                        waiting.extend([rest, first]);
                        continue;
                    }
                    _ => format!(
                        "{} changes do not fit into one transaction. Add --in-parts if programs may see a part of them, or raise --max-txn-ops and --max-request-bytes",
                        part.len()
                    ),
                },
                Err(error)
                    if matches!(error.code, Code::PermissionDenied | Code::InvalidArgument | Code::Unauthenticated) =>
                {
                    error.to_string()
                }
                Err(error) => return Err(format!("{error}. `config diff` shows whether the keys were written")),
            };

            let rest = if self.keys == 0 { "Nothing was written" } else { "The rest was not written" };
            return Err(format!("{reason}. {rest}"));
        }
        Ok(())
    }

    fn summary(&self, connection: &str, prefix: &str) -> String {
        let (first, revisions) = match self.revisions[..] {
            [] => return String::new(),
            [only] => (only, format!("revision {only}")),
            [first, .., last] => (first, format!("{} revisions from {first} to {last}", self.revisions.len())),
        };

        let (word, to) = (shell_word(prefix), format!("--to={}", first - 1));
        let words = if prefix.starts_with('-') {
            format!("{to}{connection} -- {word}")
        } else {
            format!("{word} {to}{connection}")
        };
        format!("Changed {} in {revisions}. To undo it:\n  {OWN_PROGRAM} rollback {words}\n", counted(self.keys, "key"))
    }
}

/// Returns the given flags that name the cluster and the user, without a password.
fn connection_flags(values: &Values) -> String {
    let user = values
        .given("user")
        .and_then(|user| if values.is_given("password") { Some(user) } else { user.split(':').next() });
    let flags = CONNECTION_FLAGS.into_iter().flat_map(|name| values.each(name).map(move |value| (name, value)));
    flags
        .chain(user.map(|user| ("user", user)))
        .map(|(name, value)| format!(" --{name}={}", shell_word(value)))
        .collect()
}
