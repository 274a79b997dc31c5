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

use super::guard::{Guard, is_abort};
use super::source::Source;
use super::{is_configuration, stored, warn};
use crate::action::change::{Change, transaction};
use crate::action::make_mirror::is_too_much;
use crate::action::pages::{range_of, with_slash};
use crate::client::Client;
use crate::invocation::{Invocation, OWN_PROGRAM};
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::output;
use quorate_cli_common::print::write_out;

/// The exit codes of `diff`, which are those of diff(1).
const DIFFERENT: i32 = 1;
pub(crate) const TROUBLE: i32 = 2;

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

/// The state that the keys below a prefix should have.
struct Goal {
    prefix: Vec<u8>,
    source: Source,
    prunes: bool,
}

/// The difference between a goal and the store.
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
struct Written {
    keys: u64,
    revisions: Vec<i64>,
}

/// The reason why changes were not written.
enum Obstacle {
    /// Another client has changed a setting.
    Conflict,
    /// The changes were written, but the keys differ from the source.
    Mixture,
    /// The keys could not be read again.
    Read(Failure),
    Call(CallError),
    /// One change does not fit into a request.
    TooLarge(Bytes, CallError),
    /// This number of changes does not fit into one transaction.
    TooMany(usize),
}

/// `config diff`
pub(crate) async fn diff(mut run: Invocation) -> Result<(), Failure> {
    let [prefix, source] = run.exactly("config diff takes a prefix of keys, and a file or directory")?;
    let differs = async {
        let goal = Goal::read(&with_slash(&prefix), &source, &run.values)?;
        let plan = goal.plan(&mut run.client().await?.0).await?;
        if let Some(key) = &plan.leased {
            warn(&format!("{} is on a lease of another program, so `config apply` would refuse it.", quote(key)));
        }
        write_out(plan.lines().as_bytes()).map(|()| !plan.changes.is_empty())
    };

    match differs.await {
        Ok(false) => Ok(()),
        Ok(true) => Err(Failure::new(DIFFERENT, "")),
        Err(Failure { code: DIFFERENT, message }) => Err(Failure::new(TROUBLE, message)),
        Err(failure) => Err(failure),
    }
}

/// `config apply`
pub(crate) async fn apply(mut run: Invocation) -> Result<(), Failure> {
    let [prefix, source] = run.exactly("config apply takes a prefix of keys, and a file or directory")?;
    let prefix = with_slash(&prefix);
    if prefix.is_empty() && run.values.is_set("prune") {
        return Err(Failure::arguments("--prune with an empty prefix would delete all other keys; name a prefix"));
    }

    // The flags are read before the client adds those of the environment, which a second command gets by itself.
    let connection = connection_flags(&run.values);
    let goal = Goal::read(&prefix, &source, &run.values)?;
    let (mut client, _) = run.client().await?;
    let plan = goal.plan(&mut client).await?;

    let mut report = plan.lines();
    if plan.unpruned > 0 {
        report += &format!("The source lacks {}, which --prune would delete.\n", counted(plan.unpruned, "key"));
    }

    let mut written = Written::default();
    let outcome = if let Some(key) = &plan.leased {
        Err(Failure::failed(format!(
            "{} is on a lease of another program. Delete the key, or remove it from the source. Nothing was written",
            quote(key)
        )))
    } else if plan.changes.is_empty() {
        report += "Nothing to write.\n";
        Ok(())
    } else {
        written.write(&mut client, &goal, plan, run.values.is_set("in-parts")).await
    };

    // The report comes last, so that a reader that stops early, such as `head`, changes neither the keys nor the exit code.
    report += &written.summary(&connection, &prefix);
    match output::write(report.as_bytes()) {
        Err(error) if outcome.is_ok() && error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!("{}. The source was applied", output::fault(&error))))
        }
        _ => outcome,
    }
}

impl Goal {
    fn read(prefix: &str, source: &str, values: &Values) -> Result<Self, Failure> {
        let prefix = word::bytes(prefix);
        let source = Source::read(source, &prefix, values).map_err(Failure::input)?;
        Ok(Self { prefix, source, prunes: values.is_set("prune") })
    }

    /// Reads the keys, and compares them with the source.
    async fn plan(&self, client: &mut Client) -> Result<Plan, Failure> {
        let (keys, revision) = stored(client, &self.prefix).await?;
        let mut guard = Guard { range: self.range(), revision, ..Guard::default() };
        if self.prunes {
            let others = keys.iter().filter(|kv| is_configuration(kv)).map(|kv| kv.key.clone());
            guard.borders = self.source.settings.keys().map(|name| self.key(name)).chain(others).collect();
        }
        let mut plan = Plan { guard, ..Plan::default() };

        for (name, wanted) in &self.source.settings {
            if keys.binary_search_by(|kv| self.name(kv).cmp(name)).is_err() {
                plan.changes.push(Change::new(self.key(name), Some(wanted.clone()), None));
            }
        }

        for now in keys {
            match self.source.settings.get(self.name(&now)) {
                Some(wanted) if *wanted == now.value && is_configuration(&now) => plan.guard.unchanged.push(now),
                None if !self.is_prunable(&now) => {}
                None if !self.prunes => plan.unpruned += 1,
                wanted => {
                    plan.leased = plan.leased.or((!is_configuration(&now)).then(|| now.key.clone()));
                    plan.changes.push(Change::new(now.key.clone(), wanted.cloned(), Some(&now)));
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
    async fn remaining(&self, client: &mut Client) -> Result<Vec<Change>, Obstacle> {
        self.plan(client).await.map(|plan| plan.changes).map_err(Obstacle::Read)
    }

    /// Checks the result of writes that did not compare every key.
    async fn verify(&self, client: &mut Client) -> Result<(), Obstacle> {
        if self.remaining(client).await?.is_empty() { Ok(()) } else { Err(Obstacle::Mixture) }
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
    fn lines(&self) -> String {
        self.changes.iter().map(|change| change.line("add")).collect()
    }
}

impl Written {
    /// Makes the changes in one revision, or in several if they need that and `allows_parts`.
    async fn write(&mut self, client: &mut Client, goal: &Goal, plan: Plan, allows_parts: bool) -> Result<(), Failure> {
        let outcome = match self.write_whole(client, goal, &plan).await {
            Err(Obstacle::TooMany(_)) if allows_parts => self.write_parts(client, goal, plan.changes).await,
            outcome => outcome,
        };
        outcome.map_err(|obstacle| self.failure(obstacle))
    }

    /// Makes the changes in one revision, with the strongest guard that is possible.
    async fn write_whole(&mut self, client: &mut Client, goal: &Goal, plan: &Plan) -> Result<(), Obstacle> {
        let Plan { changes, guard, .. } = plan;

        // Only the members know their limits, so the complete guard is tried even if it may be too large.
        for request in guard.complete(changes) {
            match self.send(client, request, changes).await {
                Err(obstacle) if obstacle.may_be_the_guard() => {}
                outcome => return outcome,
            }
        }

        match self.send(client, guard.over_range(changes), changes).await {
            Err(obstacle) if matches!(obstacle, Obstacle::Conflict) || obstacle.may_be_the_guard() => {
                // If the plan is still right, the range has failed because of other keys, such as locks, and could do so for ever.
                if goal.remaining(client).await? != *changes {
                    return Err(Obstacle::Conflict);
                }
                self.send(client, transaction(changes), changes).await?;
            }
            outcome => outcome?,
        }
        goal.verify(client).await
    }

    /// Halves a part until the members accept it.
    async fn write_parts(
        &mut self,
        client: &mut Client,
        goal: &Goal,
        mut changes: Vec<Change>,
    ) -> Result<(), Obstacle> {
        // A value that fits into no request fails before the first part, and no key is deleted before its successor exists.
        changes.sort_by_key(|change| (change.wanted.is_none(), Reverse(change.bytes())));

        let mut waiting = vec![&changes[..]];
        while let Some(part) = waiting.pop() {
            match self.send(client, transaction(part), part).await {
                Err(Obstacle::TooMany(_)) => {
                    let (first, rest) = part.split_at(part.len() / 2);
                    waiting.extend([rest, first]);
                }
                outcome => outcome?,
            }
        }

        // A part compares only its own keys, since comparing the whole prefix in each part would take quadratic time.
        goal.verify(client).await
    }

    /// Sends a transaction that makes these changes, and counts them if it succeeds.
    async fn send(&mut self, client: &mut Client, request: TxnRequest, changes: &[Change]) -> Result<(), Obstacle> {
        let reply = client.ask(request).await.map_err(|error| Obstacle::of(error, changes))?;
        if !reply.succeeded {
            return Err(Obstacle::Conflict);
        }

        self.keys += changes.len() as u64;
        self.revisions.push(reply.header.unwrap_or_default().revision);
        Ok(())
    }

    fn failure(&self, obstacle: Obstacle) -> Failure {
        let reason = match obstacle {
            Obstacle::Conflict => {
                "another client has changed a key below the prefix in the meantime; check the keys with `config diff`"
                    .to_owned()
            }
            Obstacle::Mixture => {
                let done = if self.revisions.len() > 1 { "all parts were written" } else { "the change was written" };
                return Failure::failed(format!(
                    "{done}, but another client has changed keys in the meantime; check them with `config diff`"
                ));
            }
            Obstacle::Read(failure) => return failure,
            Obstacle::TooLarge(key, error) => format!("{} is too large for --max-request-bytes ({error})", quote(&key)),
            Obstacle::TooMany(count) => format!(
                "{count} changes do not fit into one transaction. Add --in-parts if programs may see a partial change, or raise --max-txn-ops and --max-request-bytes"
            ),
            Obstacle::Call(error) => match error.code {
                Code::PermissionDenied | Code::InvalidArgument | Code::Unauthenticated => error.to_string(),
                _ => return Failure::failed(format!("{error}. `config diff` shows whether the keys were written")),
            },
        };

        let rest = if self.keys == 0 { "Nothing was written" } else { "The rest was not written" };
        Failure::failed(format!("{reason}. {rest}"))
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

impl Obstacle {
    /// Classifies the error of a transaction that was to make these changes.
    fn of(error: CallError, changes: &[Change]) -> Self {
        match changes {
            _ if is_abort(&error) => Self::Conflict,
            _ if !is_too_much(&error) => Self::Call(error),
            [one] => Self::TooLarge(one.key.clone(), error),
            _ => Self::TooMany(changes.len()),
        }
    }

    /// Returns whether nothing was written, and a smaller guard could be accepted. A member answers `too many requests`
    /// if the decoded guard does not fit into its memory budget.
    fn may_be_the_guard(&self) -> bool {
        match self {
            Self::TooMany(_) | Self::TooLarge(..) => true,
            Self::Call(error) => error.message.contains("too many requests"),
            Self::Conflict | Self::Mixture | Self::Read(_) => false,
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
