//! The commands for application configuration. Only `quorate ctl` has them.

use super::{Action, KEY_VALUE, QUIET_PERIOD, leaf};
use crate::action::change::SHOW_VALUES;
use crate::action::config;
use crate::action::only_cluster::ONLY_CLUSTER;
use crate::action::service_login::PASS_LOGIN;
use quorate_cli_common::command_line::tree::{Command, Lookup};
use quorate_go_compat::flags::{Flag, Hint, Kind};

const STRIP: Flag = Flag::new("strip", Kind::Text, "remove this prefix from the names in the source");
const TRIM: Flag =
    Flag::new("trim", Kind::Bool, "drop the byte order mark, CRs and trailing newlines from a directory's text files");

pub(super) const CONFIG: Command<Action> = Command::parent(
    "config",
    "Loads application configuration from files, and passes it to programs",
    &[APPLY, DIFF, EXPORT, RUN],
)
.group(KEY_VALUE)
.newer();

const APPLY: Command<Action> = Command {
    words: Hint::File,
    ..leaf(
        "apply <prefix> <source> [options]",
        "Writes the configuration from a file or directory, in one revision",
        &config::apply,
    )
    .completing(Lookup::Key)
    .long(
        "Compares a source with the keys below a prefix, and writes the difference atomically, in one revision.

The source is a directory, a YAML or JSON file, the output of `consul kv export`, or - for the standard input.
",
    )
    .flags(&[
        Flag::new("prune", Kind::Bool, "also delete the keys that are not in the source"),
        Flag::new("in-parts", Kind::Bool, "allow several revisions if the change does not fit into one transaction"),
        ONLY_CLUSTER,
        SHOW_VALUES,
        STRIP,
        TRIM,
    ])
    .example("PROGRAM config apply config/app app.yaml --prune\nconsul kv export app/ | PROGRAM config apply app -")
};

const DIFF: Command<Action> = Command {
    words: Hint::File,
    ..leaf(
        "diff <prefix> <source> [options]",
        "Compares keys with a file or directory, and exits with code 1 if they differ",
        &config::diff,
    )
    .completing(Lookup::Key)
    .flags(&[
        Flag::new("prune", Kind::Bool, "also show the keys that are not in the source").or("true"),
        SHOW_VALUES,
        STRIP,
        TRIM,
    ])
    .example("PROGRAM config diff config/app app.yaml")
};

const EXPORT: Command<Action> =
    leaf("export <prefix> [options]", "Prints the keys below a prefix as a configuration file", &config::export)
        .completing(Lookup::Key)
        .flags(&[Flag::new("format", Kind::Text, "yaml, json, or consul for `consul kv import`")
            .or("yaml")
            .with_hint(Hint::OneOf(&["yaml", "json", "consul"]))])
        .example("PROGRAM config export config/app > app.yaml");

const RUN: Command<Action> = leaf(
    "run <prefix> [options] -- <command> [arg1 arg2 ...]",
    "Runs a command with the keys as environment variables: db/host becomes DB_HOST",
    &config::run,
)
.completing(Lookup::Key)
.flags(&[
    Flag::new("restart", Kind::Bool, "restart the command when its variables change"),
    QUIET_PERIOD,
    Flag::new("stop-timeout", Kind::Duration, "time after which a restart kills a command that has not exited")
        .or("30s"),
    Flag::new("override", Kind::Bool, "let keys replace variables that are already set"),
    Flag::new("allow", Kind::Texts, "protected variables that keys may set, such as LD_LIBRARY_PATH"),
    PASS_LOGIN,
])
.example("PROGRAM config run config/app -- env\nPROGRAM config run config/app --restart -- ./server");
