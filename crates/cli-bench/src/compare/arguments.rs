//! The options of `quorate bench compare`.

use super::cluster::ClusterSpec;
use super::{Pair, Plan, Side};
use crate::arguments::{
    Kubernetes, Preparation, StartArguments, V2Call, Workload, WorkloadArguments, checked_workload, endpoint_urls,
    program, ranged,
};
use clap::Args;
use std::path::PathBuf;

pub(crate) const EXAMPLES: &str = "\
Examples:
  Two running servers:
    quorate bench compare --a 10.0.0.1:2379 --b 10.0.0.2:2379 put --total 50000

  Two programs on one fresh member each, five times in turn, as a Markdown table:
    quorate bench compare --binary-a ./etcd --binary-b ./quorate --rounds 5 -w markdown put --total 100000

  The options of the work come after its name. How noisy is this machine? Compare a program with itself:
    quorate bench compare --binary-a ./etcd --binary-b ./etcd range --consistency s

Each round runs the work on A, then on B. The table gives the median of the rounds with the lowest and the highest in
brackets, and the median of the ratios A / B of each round. With --binary-a and --binary-b each run has a fresh cluster
on loopback; range, mixed and v2-get then write every key once before they are measured, and kubernetes compacts. CPU time is
that of all members while the work runs, from /proc; memory (the peak since start) and disk are those of the largest
member. A program named `quorate` is started as `quorate server`.";

#[derive(Args, Debug)]
pub(crate) struct CompareArguments {
    /// Client URLs of running server A, separated by commas
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    a: Vec<String>,
    /// Client URLs of running server B, separated by commas
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    b: Vec<String>,
    /// Server program A
    #[arg(long, value_name = "FILE")]
    binary_a: Option<PathBuf>,
    /// Server program B
    #[arg(long, value_name = "FILE")]
    binary_b: Option<PathBuf>,
    /// What the table calls A [default: the program's or the server's name]
    #[arg(long, value_name = "TEXT")]
    name_a: Option<String>,
    /// What the table calls B
    #[arg(long, value_name = "TEXT")]
    name_b: Option<String>,
    /// Members of each cluster that is started: 1 or 3 [default: 1]
    #[arg(long, value_name = "N", value_parser = parse_members)]
    members: Option<u64>,
    /// How many times the work runs on each side
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = ranged(1, 1000))]
    rounds: u64,
    #[command(flatten)]
    start: StartArguments,
    #[command(subcommand)]
    workload: WorkloadArguments,
}

impl CompareArguments {
    pub(crate) fn checked(&self) -> Result<Plan, String> {
        let (mut workload, mut load) = checked_workload(&self.workload)?;
        if !self.workload.endpoints().is_empty() {
            return Err("compare takes its servers from --a and --b, not from --endpoints".to_owned());
        }
        let sides = match (&self.a[..], &self.b[..], &self.binary_a, &self.binary_b) {
            (a @ [_, ..], b @ [_, ..], None, None) => {
                if self.members.is_some() || self.start != StartArguments::default() {
                    return Err(
                        "--members, --folder, --keep, --server-cpus and --server-argument go with --binary-a and \
                         --binary-b"
                            .into(),
                    );
                }
                let running = |endpoints| endpoint_urls(endpoints, &load.access).map(Side::Running);
                Pair { a: running(a)?, b: running(b)? }
            }
            ([], [], Some(a), Some(b)) => {
                if matches!(workload, Workload::Range { .. } | Workload::Mixed { .. } | Workload::V2(V2Call::Get)) {
                    load.preparation = Preparation::Fill;
                }
                // These clusters hold nobody else's history.
                if let Workload::Kubernetes(cluster) = &mut workload {
                    cluster.compaction.get_or_insert(Kubernetes::COMPACTION_DEFAULT);
                }
                let members = self.members.unwrap_or(1) as usize;
                let started = |binary| Side::Started(ClusterSpec { binary, members, start: self.start.clone() });
                Pair { a: started(program(a)?), b: started(program(b)?) }
            }
            _ => return Err("give either --a and --b or --binary-a and --binary-b".to_owned()),
        };
        let name = |given: &Option<String>, side: &Side| match (given, side) {
            (Some(name), _) => name.clone(),
            (None, Side::Running(endpoints)) => endpoints.join(","),
            (None, Side::Started(spec)) => file_name(&spec.binary),
        };
        let names = Pair { a: name(&self.name_a, &sides.a), b: name(&self.name_b, &sides.b) };
        Ok(Plan { sides, names, rounds: self.rounds as usize, workload, load })
    }
}

fn file_name(path: &std::path::Path) -> String {
    path.file_name().map_or_else(|| path.display().to_string(), |name| name.to_string_lossy().into_owned())
}

fn parse_members(text: &str) -> Result<u64, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        _ => Err("a cluster has 1 or 3 members here".to_owned()),
    }
}
