//! Every command of etcdctl: its name, its flags, its one-line help, and what runs for it.
//!
//! Names, flags and usage lines must stay etcdctl's, since scripts and error texts depend on them. The implementations
//! are in `action`.

mod accounts;
mod activity;
mod cluster;
mod config;
mod keys;
mod leases;
mod members;
mod recipes;
mod utility;

use super::invocation::{Action, QUORATE_PROGRAM};
use super::settings;
use accounts::{AUTH, QUORATE_AUTH, ROLE, USER};
use activity::{CLIENTS, DU, LIMIT, SLOW};
use cluster::{
    ALARM, BACKUP, DEFRAG, DOWNGRADE, ENDPOINT, HEALTH, IMPORT, MOVE_LEADER, QUORATE_MOVE_LEADER, QUORATE_SNAPSHOT,
    SNAPSHOT, TOP,
};
use config::CONFIG;
use keys::{COMPACTION, DEL, GET, HISTORY, PUT, QUORATE_COMPACTION, QUORATE_GET, REVISION, ROLLBACK, TXN, WATCH};
use leases::{LEASE, QUORATE_LEASE};
use members::{MEMBER, QUORATE_MEMBER};
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Hint, Kind};
use recipes::{DISCOVER, ELECT, LOCK, MEMBERS, OBSERVE, QUORATE_ELECT, QUORATE_LOCK, REGISTER, RENDER};
use utility::{CHECK, COMPLETION, HELP, MAKE_MIRROR, MAN, OPTIONS, VERSION};

/// A command that does something. The type of `action` lets callers name any `async fn`.
const fn leaf(usage: &'static str, short: &'static str, action: Action) -> Command<Action> {
    Command::leaf(usage, short, action)
}

/// A command that groups others. Its line in the list of commands ends in etcdctl's hint at its help.
macro_rules! topic {
    ($name:literal, $about:literal) => {
        Command::parent($name, concat!($about, ". Use `etcdctl ", $name, " --help` to see subcommands"), &[])
            .long($about)
    };
}
use topic;

const KEY_VALUE: &str = "Key-value commands";
const CLUSTER: &str = "Cluster maintenance commands";
const CONCURRENCY: &str = "Concurrency commands";
const AUTHENTICATION: &str = "Authentication commands";
const UTILITY: &str = "Utility commands";

const CONSISTENCY: Flag = Flag::new("consistency", Kind::Text, "Linearizable(l) or Serializable(s)")
    .or("l")
    .with_hint(Hint::OneOf(&["l", "s"]));

const QUIET_PERIOD: Flag = Flag::new(
    "wait",
    Kind::Text,
    "MIN[:MAX]: after a change, wait until no key has changed for MIN, but no longer than MAX",
)
.or("500ms:5s");

/// Returns the tree of commands for this program name. `quorate ctl` has more commands than etcdctl.
pub(crate) fn root(program: &str) -> &'static Command<Action> {
    if program == QUORATE_PROGRAM { &QUORATE_ROOT } else { &ROOT }
}

static QUORATE_ROOT: Command<Action> = Command {
    long: "The command-line client for a running cluster. It is compatible with etcdctl.",
    inherited: settings::FLAGS,
    shows_inherited: false,
    example: "PROGRAM put greeting hello\nPROGRAM get greeting\nPROGRAM --endpoints=10.0.0.1:2379,10.0.0.2:2379 endpoint status -w table",
    children: &[
        QUORATE_COMPACTION,
        CONFIG,
        DEL,
        QUORATE_GET,
        HISTORY,
        QUORATE_LEASE,
        PUT,
        REVISION,
        ROLLBACK,
        TXN,
        WATCH,
        ALARM,
        BACKUP,
        CLIENTS,
        DEFRAG,
        DOWNGRADE,
        DU,
        ENDPOINT,
        HEALTH,
        IMPORT,
        LIMIT,
        QUORATE_MEMBER,
        QUORATE_MOVE_LEADER,
        SLOW,
        QUORATE_SNAPSHOT,
        TOP,
        DISCOVER,
        QUORATE_ELECT,
        QUORATE_LOCK,
        MEMBERS,
        OBSERVE,
        REGISTER,
        RENDER,
        QUORATE_AUTH,
        ROLE,
        USER,
        CHECK,
        COMPLETION,
        HELP,
        MAKE_MIRROR,
        MAN,
        OPTIONS,
        VERSION,
    ],
    ..Command::parent("etcdctl", "", &[])
};

/// The root of the tree.
pub(crate) static ROOT: Command<Action> = Command {
    long: "A simple command line client for etcd3.",
    inherited: settings::FLAGS,
    shows_inherited: false,
    children: &[
        COMPACTION,
        DEL,
        GET,
        LEASE,
        PUT,
        TXN,
        WATCH,
        ALARM,
        DEFRAG,
        DOWNGRADE,
        ENDPOINT,
        MEMBER,
        MOVE_LEADER,
        SNAPSHOT,
        ELECT,
        LOCK,
        AUTH,
        ROLE,
        USER,
        CHECK,
        COMPLETION,
        HELP,
        MAKE_MIRROR,
        OPTIONS,
        VERSION,
    ],
    ..Command::parent("etcdctl", "", &[])
};

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_sorted_within_their_group() {
        let mut parents = vec![&ROOT, &QUORATE_ROOT];
        while let Some(parent) = parents.pop() {
            let names: Vec<&str> = parent.children.iter().map(Command::name).collect();
            assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{}", parent.name());
            for pair in parent.children.windows(2) {
                assert!(pair[0].group != pair[1].group || pair[0].name() < pair[1].name(), "{}", pair[1].name());
            }
            for child in parent.children {
                assert_eq!(child.action.is_some(), child.children.is_empty(), "{}", child.name());
                parents.push(child);
            }
        }
    }

    #[test]
    fn abbreviations_of_released_commands_keep_their_meaning() {
        let released = "compaction del get history lease put revision rollback txn watch alarm backup defrag downgrade endpoint health \
                        import member move-leader snapshot top discover elect lock members observe register auth role user check \
                        completion help make-mirror man options version";
        let released: Vec<&str> = released.split_whitespace().collect();

        for name in &released {
            let is_unique =
                |start: &&str| start == name || released.iter().filter(|other| other.starts_with(*start)).count() == 1;
            for start in (1..=name.len()).map(|length| &name[..length]).filter(is_unique) {
                assert_eq!(QUORATE_ROOT.find_child(start).map(Command::name), Some(*name), "{start}");
            }
        }
        assert_eq!(QUORATE_ROOT.find_child("sl").map(Command::name), Some("slow"));
    }

    #[test]
    fn every_default_is_a_value_of_its_kind() {
        let mut commands = vec![&ROOT, &QUORATE_ROOT];
        while let Some(command) = commands.pop() {
            for flag in command.flags.iter().chain(command.inherited).filter(|flag| !flag.default.is_empty()) {
                assert_eq!(flag.check(flag.default), Ok(()), "{} --{}", command.name(), flag.name);
            }
            commands.extend(command.children);
        }
    }
}
