//! The options of `quorate bench kubernetes`.
//!
//! The number of nodes decides the rates and the sizes, so this work lacks the options that set them for the others.

use super::{
    AccessArguments, Kubernetes, Load, Preparation, Workload, checked_prefix, parse_duration, ranged,
    threads_or_default,
};
use crate::kubernetes_objects::{API_SERVERS, WRITERS, stored_objects, writes_per_second};
use crate::payload::PayloadSpec;
use crate::schedule::{Limit, Pace};
use clap::Args;
use std::time::Duration;

const NODES_MAX: u64 = 200_000;

pub(super) const EXAMPLES: &str = "\
Examples:
  A cluster of 5,000 nodes for two minutes, on a store that holds nothing else:
    quorate bench kubernetes --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 --nodes 5000 --duration 2m --compact

  The same on two programs, each with three fresh members:
    quorate bench compare --binary-a ./quorate --binary-b ./etcd --members 3 kubernetes --nodes 5000 --duration 2m

The leases, nodes and pods are written first (58 KB for each node), and stay after the run. Each node then causes these
writes, all guarded by the mod revision:
  its lease           450 bytes   every 10 s
  one of its 10 pods  5 KB        every 25 s
  a new event         700 bytes   every 50 s
  its node object     8 KB        every 300 s

Three API servers watch leases, nodes and pods with previous values, and each makes 50 consistent reads a second. One page of
500 pods is read each second. Latencies and watch delays count from when a call was due.

Exit code: 0 measured, 1 a write failed or watch events were lost, 2 wrong usage.";

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Load")]
pub(crate) struct KubernetesArguments {
    /// Client URLs of the servers, separated by commas [default: 127.0.0.1:2379]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub(super) endpoints: Vec<String>,
    /// Nodes of the Kubernetes cluster
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = ranged(1, NODES_MAX))]
    nodes: u64,
    /// End after this time, such as 30s or 2m
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    duration: Duration,
    /// Compact every 10 s, or with this period. This discards the history of ALL keys of the cluster [default: only
    /// clusters that compare starts]
    #[arg(long, value_name = "PERIOD", num_args = 0..=1, default_missing_value = "10s", value_parser = parse_duration)]
    compact: Option<Duration>,
    /// What every key starts with; `kubernetes/` follows it
    #[arg(long, value_name = "TEXT", default_value = "bench/")]
    key_prefix: String,
    /// Where the choice of values and pages starts; the same seed makes the same requests
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Count a call as failed that has no answer within this time
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    /// Threads of the generator [default: half of the processors]
    #[arg(long, value_name = "N", value_parser = ranged(1, 1024))]
    threads: Option<u64>,
    #[command(flatten)]
    access: AccessArguments,
}

impl KubernetesArguments {
    pub(super) fn workload(&self) -> Workload {
        Workload::Kubernetes(Kubernetes { nodes: self.nodes, compaction: self.compact })
    }

    pub(super) fn checked(&self) -> Result<Load, String> {
        Ok(Load {
            connections: API_SERVERS,
            clients: WRITERS,
            limit: Limit::Time(self.duration),
            pace: Pace::PerSecond(writes_per_second(self.nodes)),
            // Each kind of object has its own sizes.
            payload_spec: PayloadSpec {
                key_prefix: checked_prefix(&self.key_prefix)?.to_owned(),
                key_size: 0,
                key_space: stored_objects(self.nodes),
                value_size: 0,
                seed: self.seed,
            },
            preparation: Preparation::Fill,
            timeout: self.timeout,
            threads: threads_or_default(self.threads),
            access: self.access.checked()?,
        })
    }
}
