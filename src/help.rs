//! The help of `quorate` itself, and its answer to a word that names no tool.

use quorate_cli_common::command_line::recovery_guide::{self, GUIDE};
use quorate_cli_common::command_line::select::{did_you_mean, is_close};
use quorate_server::entry;

const USAGE: &str =
    "Quorate is a replicated key-value store for configuration and coordination. It is compatible with etcd.

Usage:
  quorate server [flags]       run a member, with all of etcd's flags
  quorate ctl COMMAND          work with a cluster, as etcdctl does: keys, members, RBAC, rate limits
  quorate init DIR m1=HOST     write the configuration and mTLS certificates to bootstrap a cluster
  quorate deploy DIR           install, change and upgrade that cluster over ssh, with rolling restarts
  quorate adopt DIR HOST...    write such a directory for a running cluster, as after a migration from etcd
  quorate retire DIR NAME      remove a member, and take the service and the keys off its machine
  quorate cert COMMAND         issue, renew and list TLS certificates, and rotate the CA
  quorate recover              disaster recovery after a loss of quorum or data, and point-in-time recovery
  quorate backup COMMAND       list, verify, export and prune a continuous backup
  quorate utl COMMAND          work on snapshots and data directories, as etcdutl does
  quorate bench COMMAND        benchmark a cluster
  quorate demo                 run three members with sample data on this machine
  quorate gateway start        run a TCP proxy in front of the members
  quorate grpc-proxy start     run a gRPC proxy that coalesces watches and caches reads
  quorate man DIR              write the manual pages, for example to /usr/local/share/man/man1
  quorate --version            show the version

Each command has its own help, such as quorate ctl --help.

First steps, in two terminals:
  quorate server               one member on this machine; data in ./default.etcd, clients on port 2379
  quorate ctl put greeting hello
  quorate ctl get greeting
  quorate ctl watch greeting   shows every further change as it happens
";

const LINKS: &str =
    "Called as etcd, etcdctl or etcdutl (by a symbolic link), this program replaces them (docs/compatibility.md).\n";

/// The tools, each with its purpose.
pub(crate) const TOOLS: [(&str, &str); 15] = [
    ("adopt", "Writes the deployment directory of a running cluster"),
    ("backup", "Lists, verifies, exports and prunes a continuous backup"),
    ("bench", "Measures a cluster"),
    ("cert", "Issues, renews and lists certificates"),
    ("ctl", "Talks to a running cluster, as etcdctl does"),
    ("demo", "Runs three members with sample data on this machine"),
    ("deploy", "Installs, changes and upgrades a cluster over ssh"),
    ("gateway", "Runs a TCP proxy in front of the members"),
    ("grpc-proxy", "Runs a gRPC proxy that coalesces watches and caches reads"),
    ("init", "Writes the configuration and certificates of a new cluster"),
    ("man", "Writes the manual pages"),
    ("recover", "Restores a cluster that has lost its quorum or its data"),
    ("retire", "Removes a member, and takes its machine out of service"),
    ("server", "Runs a member"),
    ("utl", "Works on snapshots and data directories, as etcdutl does"),
];

/// Returns the text of `quorate --help`.
pub(crate) fn text() -> String {
    format!("{USAGE}\n{GUIDE}\n{LINKS}")
}

/// Returns the error for a word that names no tool, with the commands that the user may have meant.
pub(crate) fn unknown_command(word: &str) -> String {
    // The value of a flag may be a password.
    let word = word.split_once('=').filter(|_| word.starts_with('-')).map_or(word, |(flag, _)| flag);

    let advice = if recovery_guide::is_sought_by(word) {
        format!("\n\n{GUIDE}")
    } else if word == "snapshot" {
        format!("{}\n{GUIDE}", did_you_mean(&suggestions(word)))
    } else {
        did_you_mean(&suggestions(word))
    };
    format!("quorate: unknown command {word:?}{advice}\nRun 'quorate --help' for usage.\n")
}

/// Lists the tools that take a word, or else those whose names are close to it.
fn suggestions(word: &str) -> Vec<String> {
    let is_server_flag = entry::completions(&[], "").0.iter().any(|(flag, _)| flag == word);
    let takers = [
        ("ctl", quorate_cli_ctl::has_command(word)),
        ("utl", quorate_cli_utl::has_command(word)),
        ("server", is_server_flag),
    ];
    let commands: Vec<String> =
        takers.iter().filter(|(_, takes)| *takes).map(|(tool, _)| format!("quorate {tool} {word}")).collect();
    if !commands.is_empty() {
        return commands;
    }

    TOOLS.iter().filter(|(tool, _)| is_close(word, tool)).map(|(tool, _)| format!("quorate {tool}")).collect()
}
