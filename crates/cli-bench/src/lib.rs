//! `quorate bench`: a load generator over the v3 API and the v2 API, for Quorate and for etcd alike, and a comparison
//! of two servers.
//!
//! It knows a server only through these APIs, `/health` and `/proc`. Every call is counted once, as a success with its
//! latency or as a failure with its status. The key and kind of call number `n` depend only on the seed and `n`, so two
//! servers get the same work.
//!
//! - `command_line`: the subcommands; `arguments`: their shared options, whose checks end in types that cannot be wrong
//! - `schedule`: when each call begins and when the run ends
//! - `payload`: keys and values
//! - `caller`: one client's calls, `v2` over the v2 API through `exchange`; `fan_out`: watchers of one prefix
//! - `answers`: how they all wait for the server
//! - `run`: one measured run; `tally` and `histogram`: what it counts; `report`: how that is printed
//! - `kubernetes`: the load of a Kubernetes cluster; `prepared`: the choice between it and `run`
//! - `compare`: the same work on two servers in turn; `bulk`: chores with much data; `spread`: their medians and ratios

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod answers;
mod arguments;
mod bulk;
mod caller;
mod command_line;
mod compare;
mod connect;
mod entry;
mod exchange;
mod fan_out;
mod figures;
mod histogram;
mod kubernetes;
mod kubernetes_objects;
mod payload;
mod prepared;
mod progress;
mod report;
mod run;
mod schedule;
mod spread;
mod table;
mod tally;
mod v2;

pub use entry::main;
