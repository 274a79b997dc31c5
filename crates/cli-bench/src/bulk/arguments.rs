//! The options of `quorate bench bulk`.

use crate::arguments::{Load, Preparation, StartArguments, parse_duration, parse_rate, program, ranged};
use crate::payload::PayloadSpec;
use crate::schedule::{Limit, Pace};
use clap::{Args, ValueEnum};
use std::iter;
use std::path::PathBuf;
use std::time::Duration;

const KEYS_MAX: u64 = 100_000_000;
const KEY_PREFIX: &str = "bench/";
const KEY_BYTES: usize = 16;

pub(crate) const EXAMPLES: &str = "\
Examples:
  A backup of a million keys, beside etcd:
    quorate bench bulk snapshot --binary-a quorate --binary-b etcd -w markdown

  A member of three misses 1 GB of writes, and comes back while 2,000 puts a second go on:
    quorate bench bulk catch-up --binary-a quorate --missed-megabytes 1000 --rate 2000

  Ten million keys, of which nine in ten are deleted and compacted:
    quorate bench bulk compaction --binary-a quorate --keys 10000000 --rate 1000

  A member that is killed with a million keys, until it answers again:
    quorate bench bulk restart --binary-a quorate

Each round starts a fresh cluster on loopback (catch-up: three members, else one) and writes every key once. The disk
needs room for all of it: about 400 bytes for a key of each member of Quorate, and more for etcd.";

/// The operation that is measured on a cluster with much data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Operation {
    /// Take a backup, three times
    Snapshot,
    /// Kill a member, write, start it again and wait until it has everything
    CatchUp,
    /// Delete nine of ten keys, compact, and watch the data directory for a minute
    Compaction,
    /// Kill the only member and start it again
    Restart,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BulkArguments {
    /// What to measure
    #[arg(value_enum, value_name = "CHORE")]
    operation: Operation,
    /// Server program A
    #[arg(long, value_name = "FILE")]
    binary_a: PathBuf,
    /// Server program B [default: A is measured alone]
    #[arg(long, value_name = "FILE")]
    binary_b: Option<PathBuf>,
    /// How many times each program is measured
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = ranged(1, 1000))]
    rounds: u64,
    /// Keys that are written first
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = ranged(1, KEYS_MAX))]
    keys: u64,
    /// Bytes of each value
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = ranged(0, 1 << 20))]
    value_size: u64,
    /// Puts a second that go on meanwhile (0: as fast as possible); snapshot and restart make none
    #[arg(long, value_name = "PER_SECOND", default_value_t = 1000.0, value_parser = parse_rate)]
    rate: f64,
    /// How long puts are measured before the chore begins
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    before: Duration,
    /// catch-up: what the killed member misses, in values of a million bytes
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = ranged(1, 1_000_000))]
    missed_megabytes: u64,
    #[command(flatten)]
    start: StartArguments,
}

/// The validated options of `bench bulk`.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) operation: Operation,
    /// One or two programs.
    pub(crate) binaries: Vec<PathBuf>,
    pub(crate) rounds: usize,
    pub(crate) keys: u64,
    /// The background load of puts.
    pub(crate) load: Load,
    pub(crate) before: Duration,
    pub(crate) missed_bytes: u64,
    pub(crate) start: StartArguments,
}

/// A server near its quota throttles writers, which would hide the cost of the operation. This flag precedes the user's
/// arguments, so that they can override it.
const LARGE_QUOTA_FLAG: &str = "--quota-backend-bytes=68719476736";

impl BulkArguments {
    pub(crate) fn checked(&self) -> Result<Plan, String> {
        let binaries = iter::once(&self.binary_a).chain(&self.binary_b).map(|path| program(path));
        let binaries = binaries.collect::<Result<_, _>>()?;
        if self.operation == Operation::CatchUp && self.value_size == 0 {
            return Err("--value-size must not be 0: catch-up counts what was missed by it".to_owned());
        }
        let load = Load {
            connections: 8,
            clients: 64,
            limit: Limit::Time(Duration::from_secs(1)),
            pace: if self.rate > 0.0 { Pace::PerSecond(self.rate) } else { Pace::Unpaced },
            payload_spec: PayloadSpec {
                key_prefix: KEY_PREFIX.to_owned(),
                key_size: KEY_BYTES,
                key_space: self.keys,
                value_size: self.value_size as usize,
                seed: 0,
            },
            preparation: Preparation::Fill,
            timeout: Duration::from_secs(60),
            threads: 1,
            access: Default::default(),
        };
        let mut start = self.start.clone();
        start.server_arguments.insert(0, LARGE_QUOTA_FLAG.to_owned());
        Ok(Plan {
            operation: self.operation,
            binaries,
            rounds: self.rounds as usize,
            keys: self.keys,
            load,
            before: self.before,
            missed_bytes: self.missed_megabytes * 1_000_000,
            start,
        })
    }
}
