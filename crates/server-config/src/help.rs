//! Generates the help and the usage errors from the flag table.

use super::table::{FLAGS, Flag, Kind, Support};
use std::fmt::Write;

/// Returns the short usage that etcd prints after an error.
pub fn usage_text() -> String {
    "Usage:

  etcd [flags]
    Start an etcd server.

  etcd --version
    Show the version of etcd.

  etcd -h | --help
    Show the help information about etcd.

  etcd --config-file
    Path to the server configuration file. Note that if a configuration file is provided, other command line flags and \
environment variables will be ignored.
    Duration-typed fields (for example --watch-progress-notify-interval) must be
    specified as integer nanoseconds in the JSON/YAML file (e.g. 600000000000
    for 10m); human-readable strings such as \"10m\" are only accepted on the
    command line. heartbeat-interval and election-timeout are milliseconds.

  etcd gateway
    Run the stateless pass-through etcd TCP connection forwarding proxy.

  etcd grpc-proxy
    Run the stateless etcd v3 gRPC L7 reverse proxy.

"
    .to_owned()
}

/// The beginning of `quorate server --help`.
pub const OWN_USAGE: &str =
    "Runs a member of a cluster. It takes all of etcd's flags, and its own, which mostly begin with --quorate-.

Usage:
  quorate server [flags]             every flag has an environment variable, such as ETCD_DATA_DIR for --data-dir
  quorate server --config-file=FILE  read the flags from a YAML file; other flags and variables are then ignored
  quorate server --check-config ...  check the configuration and the files that it names; the member may be running
  quorate server --version           show the version

Without flags, it runs a single-node cluster with its data in ./default.etcd and its clients on port 2379.
`quorate init` writes the configuration of a cluster, with certificates for mTLS. `quorate recover` does disaster recovery
after a loss of the quorum, and `quorate recover --drill` makes a harmless copy of a cluster.
Rate limits and role-based access control (RBAC) are not flags: see `quorate ctl limit` and `quorate ctl auth`.

";

/// Returns the explanation of a flag for `quorate server`, which may name other commands of this program.
pub fn own_flag_help(flag: &Flag) -> &'static str {
    match flag.name {
        "force-new-cluster" => {
            "Makes a one-member cluster of this member's data, unless the others still run as a quorum or the flag was left from an earlier \
             use. This is etcd's way, which protects no running client. Use \
             `quorate recover` after a loss of the quorum, and `quorate recover --drill` for a copy."
        }
        _ => flag.help,
    }
}

/// Describes the values that a flag takes, for the error about an invalid value.
pub fn expectation_text(flag: &Flag) -> String {
    let values = match flag.kind {
        Kind::Text => "text".to_owned(),
        Kind::Bool => "true or false".to_owned(),
        Kind::Int => "a whole number".to_owned(),
        Kind::Uint | Kind::Uint32 => "a whole number from 0 on".to_owned(),
        Kind::Duration => "a time with its unit, such as 500ms, 10s or 1h30m".to_owned(),
        Kind::Urls => "URLs such as http://127.0.0.1:2379, with commas between them".to_owned(),
        Kind::Choice(choices) => format!("one of {}", choices.join(", ")),
    };
    format!("--{} takes {values}: {}", flag.name, flag.help)
}

/// Returns every flag with its default, by section. The help prints this after the usage.
pub fn flags_text() -> String {
    list_flags(|flag| flag.help)
}

/// Works like [`flags_text`], for `quorate server`.
pub fn own_flags_text() -> String {
    list_flags(own_flag_help)
}

fn list_flags(help_of: fn(&Flag) -> &'static str) -> String {
    let mut text = String::new();
    for flags in FLAGS.chunk_by(|one, next| one.section == next.section) {
        // Writing into a String cannot fail.
        let _ = writeln!(text, "{}:", flags[0].section.title());
        for flag in flags {
            let _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
            let _ = writeln!(text, "    {}", help_of(flag));
            match flag.support {
                Support::Served => {}
                Support::WithoutEffect => text.push_str("    Accepted for etcd's sake; Quorate has no use for it.\n"),
                Support::Refused => text.push_str("    Not served by this release: another value stops the start.\n"),
                Support::Deprecated(_) => text.push_str("    Deprecated; without effect.\n"),
            }
        }
        text.push('\n');
    }
    text
}
