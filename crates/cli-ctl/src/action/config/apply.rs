//! `config diff` and `config apply`: compare a source with the keys below a prefix, and write the difference.
//!
//! Invariant: if `apply` succeeds, there was a revision at which the keys matched the source. A key that is not
//! configuration is neither pruned nor replaced.

use std::cmp::Reverse;
use std::io::ErrorKind;

use bytes::Bytes;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{counted, quote, shell_word, word};
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::mvccpb::KeyValue;

use super::guard::Guard;
use super::source::Source;
use super::{is_configuration, read_stored, warn};
use crate::action::change::{Change, shows_values, transaction};
use crate::action::only_cluster::{ensure_cluster, flag_for};
use crate::action::pages::{range_of, with_slash};
use crate::action::rollback::undo_list;
use crate::action::server_error;
use crate::client::Client;
use crate::invocation::{Invocation, QUORATE_PROGRAM};
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::output;
use quorate_cli_common::print::write_out;

/// The exit codes of `diff`, which are those of diff(1).
const DIFF_EXIT_DIFFERENT: i32 = 1;
pub(crate) const DIFF_EXIT_ERROR: i32 = 2;

/// The flags that a printed command needs to reach the same cluster.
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

/// The state that the keys below a prefix should have.
struct DesiredState {
    prefix: Vec<u8>,
    source: Source,
    prunes: bool,
}

/// The difference between the desired state and the store.
#[derive(Default)]
struct Plan {
    changes: Vec<Change>,
    guard: Guard,
    /// The number of keys that only `--prune` would delete.
    unpruned: u64,
    /// One of the changed keys that is on a lease.
    leased: Option<Bytes>,
}

/// The transactions that have succeeded.
#[derive(Default)]
struct WriteProgress {
    keys: u64,
    revisions: Vec<i64>,
}

/// The reason why changes were not written.
enum WriteError {
    /// Another client has changed a setting.
    Conflict,
    /// The changes were written, but the keys differ from the source.
    Diverged,
    /// The keys could not be read again.
    Read(Failure),
    /// The member answered `too many requests`.
    Overloaded(CallError),
    Call(CallError),
    /// One change does not fit into a request.
    TooLarge(Bytes, CallError),
    /// This number of changes does not fit into one transaction.
    TooMany(usize),
}

/// `config diff`
pub(crate) async fn diff(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix, source] = invocation.exact_arguments("config diff takes a prefix of keys, and a file or directory")?;
    let differs = async {
        let desired = DesiredState::read(&with_slash(&prefix), &source, &invocation.values)?;
        let plan = desired.plan(&mut invocation.client().await?.0).await?;
        if let Some(key) = &plan.leased {
            warn(&format!("{} is on a lease of another program, so `config apply` would refuse it.", quote(key)));
        }
        write_out(plan.lines(&invocation.values).as_bytes()).map(|()| !plan.changes.is_empty())
    };

    match differs.await {
        Ok(false) => Ok(()),
        Ok(true) => Err(Failure::new(DIFF_EXIT_DIFFERENT, "")),
        Err(Failure { code: DIFF_EXIT_DIFFERENT, message }) => Err(Failure::new(DIFF_EXIT_ERROR, message)),
        Err(failure) => Err(failure),
    }
}

/// `config apply`
pub(crate) async fn apply(mut invocation: Invocation) -> Result<(), Failure> {
    let [prefix, source] =
        invocation.exact_arguments("config apply takes a prefix of keys, and a file or directory")?;
    let prefix = with_slash(&prefix);
    if prefix.is_empty() && invocation.values.is_set("prune") {
        return Err(Failure::arguments("--prune with an empty prefix would delete all other keys; name a prefix"));
    }

    // The flags are read before the client adds those of the environment, which a second command gets by itself.
    let connection = connection_flags(&invocation.values);
    let desired = DesiredState::read(&prefix, &source, &invocation.values)?;
    let (mut client, _) = invocation.client().await?;
    ensure_cluster(&mut client, &invocation.values).await?;
    let connection = format!("{connection} {}", flag_for(&mut client).await?);
    let plan = desired.plan(&mut client).await?;

    let mut report = plan.lines(&invocation.values);
    if plan.unpruned > 0 {
        report += &format!("The source lacks {}, which --prune would delete.\n", counted(plan.unpruned, "key"));
    }

    let mut progress = WriteProgress::default();
    let outcome = if let Some(key) = &plan.leased {
        Err(Failure::failed(format!(
            "{} is on a lease of another program. Delete the key, or remove it from the source. Nothing was written",
            quote(key)
        )))
    } else if plan.changes.is_empty() {
        report += "Nothing to write.\n";
        Ok(())
    } else {
        progress.write(&mut client, &desired, plan, invocation.values.is_set("in-parts")).await
    };

    // The report comes last, so that a reader that stops early, such as `head`, changes neither the keys nor the exit code.
    report += &progress.summary(&connection, &prefix);
    match output::write(report.as_bytes()) {
        Err(error) if outcome.is_ok() && error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("{}. The source was applied", output::write_error_text(&error))))
        }
        _ => outcome,
    }
}

impl DesiredState {
    fn read(prefix: &str, source: &str, values: &Values) -> Result<Self, Failure> {
        let prefix = word::bytes(prefix);
        let source = Source::read(source, &prefix, values).map_err(Failure::input)?;
        Ok(Self { prefix, source, prunes: values.is_set("prune") })
    }

    /// Reads the keys, and compares them with the source.
    async fn plan(&self, client: &mut Client) -> Result<Plan, Failure> {
        let (keys, revision) = read_stored(client, &self.prefix).await?;
        let mut guard = Guard { range: self.range(), revision, ..Guard::default() };
        if self.prunes {
            let others = keys.iter().filter(|kv| is_configuration(kv)).map(|kv| kv.key.clone());
            guard.boundaries = self.source.settings.keys().map(|name| self.key(name)).chain(others).collect();
        }
        let mut plan = Plan { guard, ..Plan::default() };

        for (name, wanted) in &self.source.settings {
            if keys.binary_search_by(|kv| self.name(kv).cmp(name)).is_err() {
                plan.changes.push(Change::new(self.key(name), Some(wanted.clone()), None));
            }
        }

        for current in keys {
            match self.source.settings.get(self.name(&current)) {
                Some(wanted) if *wanted == current.value && is_configuration(&current) => {
                    plan.guard.unchanged.push(current)
                }
                None if !self.is_prunable(&current) => {}
                None if !self.prunes => plan.unpruned += 1,
                wanted => {
                    plan.leased = plan.leased.or((!is_configuration(&current)).then(|| current.key.clone()));
                    plan.changes.push(Change::new(current.key.clone(), wanted.cloned(), Some(&current)));
                }
            }
        }

        plan.changes.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        Ok(plan)
    }

    /// Returns the smallest range with all keys that can matter.
    fn range(&self) -> (Bytes, Bytes) {
        let names = || self.source.settings.keys();
        match names().next().zip(names().next_back()) {
            Some((first, last)) if !self.prunes => (self.key(first), self.key(&[last, &b"\0"[..]].concat())),
            _ => range_of(&self.prefix),
        }
    }

    /// Reads the keys again, and returns the changes that they need.
    async fn remaining(&self, client: &mut Client) -> Result<Vec<Change>, WriteError> {
        self.plan(client).await.map(|plan| plan.changes).map_err(WriteError::Read)
    }

    /// Checks the result of writes that did not compare every key.
    async fn verify(&self, client: &mut Client) -> Result<(), WriteError> {
        if self.remaining(client).await?.is_empty() { Ok(()) } else { Err(WriteError::Diverged) }
    }

    fn is_prunable(&self, kv: &KeyValue) -> bool {
        is_configuration(kv) && !self.source.has_skipped(self.name(kv))
    }

    fn name<'a>(&self, kv: &'a KeyValue) -> &'a [u8] {
        &kv.key[self.prefix.len()..]
    }

    fn key(&self, name: &[u8]) -> Bytes {
        [&self.prefix, name].concat().into()
    }
}

impl Plan {
    fn lines(&self, values: &Values) -> String {
        let shows_values = shows_values(values);
        self.changes.iter().map(|change| change.line("add", shows_values)).collect()
    }
}

impl WriteProgress {
    /// Makes the changes in one revision, or in several if they need that and `allows_parts`.
    async fn write(
        &mut self,
        client: &mut Client,
        desired: &DesiredState,
        plan: Plan,
        allows_parts: bool,
    ) -> Result<(), Failure> {
        let outcome = match self.write_atomically(client, desired, &plan).await {
            Err(WriteError::TooMany(_)) if allows_parts => self.write_parts(client, desired, plan.changes).await,
            outcome => outcome,
        };
        outcome.map_err(|write_error| self.failure(write_error))
    }

    /// Makes the changes in one revision, with the strongest guard that is possible.
    async fn write_atomically(
        &mut self,
        client: &mut Client,
        desired: &DesiredState,
        plan: &Plan,
    ) -> Result<(), WriteError> {
        let Plan { changes, guard, .. } = plan;

        // Only the members know their limits, so the complete guard is tried even if it may be too large.
        for request in guard.complete(changes) {
            match self.send(client, request, changes).await {
                Err(write_error) if write_error.may_succeed_with_smaller_guard() => {}
                outcome => return outcome,
            }
        }

        match self.send(client, guard.over_range(changes), changes).await {
            Err(write_error)
                if matches!(write_error, WriteError::Conflict) || write_error.may_succeed_with_smaller_guard() =>
            {
                // If the plan is still right, the range has failed because of other keys, such as locks, and could do so for ever.
                if desired.remaining(client).await? != *changes {
                    return Err(WriteError::Conflict);
                }
                self.send(client, transaction(changes), changes).await?;
            }
            outcome => outcome?,
        }
        desired.verify(client).await
    }

    /// Halves a part until the members accept it.
    async fn write_parts(
        &mut self,
        client: &mut Client,
        desired: &DesiredState,
        mut changes: Vec<Change>,
    ) -> Result<(), WriteError> {
        // A value that fits into no request fails before the first part, and no key is deleted before its successor exists.
        changes.sort_by_key(|change| (change.wanted.is_none(), Reverse(change.bytes())));

        let mut pending = vec![&changes[..]];
        while let Some(part) = pending.pop() {
            match self.send(client, transaction(part), part).await {
                Err(WriteError::TooMany(_)) => {
                    let (first, rest) = part.split_at(part.len() / 2);
                    pending.extend([rest, first]);
                }
                outcome => outcome?,
            }
        }

        // A part compares only its own keys, since comparing the whole prefix in each part would take quadratic time.
        desired.verify(client).await
    }

    /// Sends a transaction that makes these changes, and counts them if it succeeds.
    async fn send(&mut self, client: &mut Client, request: TxnRequest, changes: &[Change]) -> Result<(), WriteError> {
        let reply = client.call_with_timeout(request).await.map_err(|error| WriteError::classify(error, changes))?;
        if !reply.succeeded {
            return Err(WriteError::Conflict);
        }

        self.keys += changes.len() as u64;
        self.revisions.push(reply.header.unwrap_or_default().revision);
        Ok(())
    }

    fn failure(&self, write_error: WriteError) -> Failure {
        let reason = match write_error {
            WriteError::Conflict => {
                "another client has changed a key below the prefix in the meantime; check the keys with `config diff`"
                    .to_owned()
            }
            WriteError::Diverged => {
                let done = if self.revisions.len() > 1 { "all parts were written" } else { "the change was written" };
                return Failure::failed(format!(
                    "{done}, but another client has changed keys in the meantime; check them with `config diff`"
                ));
            }
            WriteError::Read(failure) => return failure,
            WriteError::TooLarge(key, error) => {
                format!("{} is too large for --max-request-bytes ({error})", quote(&key))
            }
            WriteError::TooMany(count) => format!(
                "{count} changes do not fit into one transaction. Add --in-parts if programs may see a partial change, or raise --max-txn-ops and --max-request-bytes"
            ),
            WriteError::Overloaded(error) | WriteError::Call(error) => match error.code {
                Code::PermissionDenied | Code::InvalidArgument | Code::Unauthenticated => error.to_string(),
                _ => return Failure::failed(format!("{error}. `config diff` shows whether the keys were written")),
            },
        };

        let rest = if self.keys == 0 { "Nothing was written" } else { "The rest was not written" };
        Failure::failed(format!("{reason}. {rest}"))
    }

    fn summary(&self, connection: &str, prefix: &str) -> String {
        let revisions = match self.revisions[..] {
            [] => return String::new(),
            [only] => format!("revision {only}"),
            [first, .., last] => format!("{} revisions from {first} to {last}", self.revisions.len()),
        };

        // By their values, several changes can be undone one after the other.
        let (word, undo) = (shell_word(prefix), undo_list(&self.revisions));
        let command = match prefix.starts_with('-') {
            true => format!("{QUORATE_PROGRAM} rollback --prefix --undo={undo} --compare-values{connection} -- {word}"),
            false => format!("{QUORATE_PROGRAM} rollback {word} --prefix --undo={undo} --compare-values{connection}"),
        };
        format!("Changed {} in {revisions}. To undo it:\n  {command}\n", counted(self.keys, "key"))
    }
}

impl WriteError {
    /// Classifies the error of a transaction that was to make these changes.
    fn classify(error: CallError, changes: &[Change]) -> Self {
        match changes {
            // The complete guard reads at a future revision if one of its conditions fails.
            _ if server_error::is_future_revision(&error) => Self::Conflict,
            _ if server_error::is_overloaded(&error) => Self::Overloaded(error),
            _ if !server_error::is_request_too_large(&error) => Self::Call(error),
            [one] => Self::TooLarge(one.key.clone(), error),
            _ => Self::TooMany(changes.len()),
        }
    }

    /// Returns whether nothing was written, and a smaller guard could be accepted. A member answers `too many requests`
    /// if the decoded guard does not fit into its memory budget.
    fn may_succeed_with_smaller_guard(&self) -> bool {
        match self {
            Self::TooMany(_) | Self::TooLarge(..) | Self::Overloaded(_) => true,
            Self::Conflict | Self::Diverged | Self::Read(_) | Self::Call(_) => false,
        }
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
