//! The whole command line of `quorate bench`: its subcommands, its help, and the environment variables that stand for
//! flags.

use super::arguments::{Format, Load, Workload, WorkloadArguments, checked_workload, endpoint_url, endpoint_urls};
use super::bulk::{self, BULK_EXAMPLES, BulkArguments};
use super::compare::{COMPARE_EXAMPLES, CompareArguments, Plan};
use clap::{CommandFactory, Parser, Subcommand};

const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";

const EXAMPLES: &str = "\
Examples:
  Ten thousand puts from 64 clients (the default) on a server of this machine:
    quorate bench put

  Linearizable reads of single keys, for 30 seconds, after writing every key once:
    quorate bench range --fill --key-space 100000 --duration 30s

  The latency of puts at a load that the server can carry, rather than at its limit:
    quorate bench put --rate 2000 --duration 1m

  Four reads to each write, as JSON:
    quorate bench mixed --reads 4 --writes 1 --fill -w json

  1,000 watchers over 20 connections, each to be told of 200 puts:
    quorate bench watch --watchers 1000 --connections 20 --total 200

  What a Kubernetes cluster of 5,000 nodes asks of its store:
    quorate bench kubernetes --nodes 5000

  A cluster with TLS and users:
    quorate bench put --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root:secret

  The v2 API beside etcd 3.4, the servers on one processor and the load on another:
    taskset -c 1 quorate bench compare --binary-a ./quorate --binary-b ./etcd --server-argument=--enable-v2 --server-cpus 0 v2-get

  Two server programs on the same work, each on three fresh members, three times in turn:
    quorate bench compare --binary-a ./etcd --binary-b ./quorate --members 3 --rounds 3 put --total 100000

ETCDCTL_ENDPOINTS, _CACERT, _CERT, _KEY, _USER and _PASSWORD stand for flags that are not given, as with quorate ctl; not for
compare and bulk.

Latencies are those of the calls that succeeded. With --rate they count from when a call was due, so that a server which
stalls for a second shows as such in all calls of that second. Calls that failed are counted by the text of their
status, and after an Unavailable the client waits 10 ms before its next call.

Exit code: 0 measured, 1 nothing succeeded, watch events were lost or a write of kubernetes failed, 2 wrong usage.";

/// Measures a server that speaks etcd's v3 API or its v2 API.
#[derive(Parser, Debug)]
#[command(name = "bench", bin_name = "quorate bench", no_binary_name = true, after_help = EXAMPLES)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    action: ActionArguments,
    /// How to print the result; markdown is for compare and bulk
    #[arg(short = 'w', long, global = true, value_enum, default_value_t = Format::Simple)]
    write_out: Format,
    /// Show no progress line (there is none unless stderr is a terminal)
    #[arg(long, global = true)]
    no_progress: bool,
}

#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one for each process")]
enum ActionArguments {
    #[command(flatten)]
    Workload(WorkloadArguments),
    /// Run the same work in turn on two servers or two server programs and print the ratios
    #[command(after_help = COMPARE_EXAMPLES, subcommand_value_name = "WORK", subcommand_help_heading = "Work")]
    Compare(CompareArguments),
    /// Backups, catching up, compaction and restarts with much data, on one or two server programs
    #[command(after_help = BULK_EXAMPLES)]
    Bulk(BulkArguments),
}

/// What the user asked for.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) action: Action,
    pub(crate) format: Format,
    /// Whether a progress line is wanted where it can be shown.
    pub(crate) progress_wanted: bool,
}

#[derive(Debug)]
pub(crate) enum Action {
    Measure { workload: Workload, load: Load, endpoints: Vec<String> },
    Compare(Plan),
    Bulk(bulk::Plan),
}

impl Action {
    /// The load that the generator makes for it.
    pub(crate) fn load(&self) -> &Load {
        match self {
            Self::Measure { load, .. } | Self::Compare(Plan { load, .. }) | Self::Bulk(bulk::Plan { load, .. }) => load,
        }
    }
}

/// The flags that select the server and the credentials. Those with a value come first.
const SERVER_FLAGS: [&str; 7] = ["endpoints", "cacert", "cert", "key", "user", "password", "insecure-skip-tls-verify"];

/// Adds the flags that are not given and that `quorate ctl` would read from the environment (`variable`).
fn with_variables(arguments: &[String], variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mut all = arguments.to_vec();
    for (position, flag) in SERVER_FLAGS.iter().enumerate() {
        let long = format!("--{flag}");
        let is_given = arguments.iter().any(|argument| argument.split('=').next() == Some(&long));
        let name = format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"));
        match variable(&name).filter(|value| !is_given && !value.is_empty()) {
            Some(value) if position < SERVER_FLAGS.len() - 1 => all.push(format!("{long}={value}")),
            Some(value) if value == "true" => all.push(long),
            _ => {}
        }
    }
    all
}

/// Parses the arguments after `quorate bench`. A run against one server also reads the environment variables of
/// `quorate ctl`.
///
/// # Errors
/// Wrong usage, and the help texts, both ready to be printed.
pub(crate) fn parse(arguments: &[String], variable: impl Fn(&str) -> Option<String>) -> Result<Request, clap::Error> {
    let mut line = CommandLine::try_parse_from(arguments)?;
    if matches!(line.action, ActionArguments::Workload(_)) {
        line = CommandLine::try_parse_from(with_variables(arguments, variable))?;
    }
    let refuse = |reason| CommandLine::command().error(clap::error::ErrorKind::ValueValidation, reason);
    let action = match &line.action {
        ActionArguments::Workload(arguments) => {
            let (workload, load) = checked_workload(arguments).map_err(refuse)?;
            let endpoints = match arguments.endpoints() {
                [] => vec![endpoint_url(ENDPOINT_DEFAULT, &load.access).map_err(refuse)?],
                some => endpoint_urls(some, &load.access).map_err(refuse)?,
            };
            Action::Measure { workload, load, endpoints }
        }
        ActionArguments::Compare(arguments) => Action::Compare(arguments.checked().map_err(refuse)?),
        ActionArguments::Bulk(arguments) => Action::Bulk(arguments.checked().map_err(refuse)?),
    };
    if line.write_out == Format::Markdown && matches!(action, Action::Measure { .. }) {
        return Err(refuse("-w markdown is for compare and bulk".to_owned()));
    }
    Ok(Request { action, format: line.write_out, progress_wanted: !line.no_progress })
}

#[cfg(test)]
mod tests;
