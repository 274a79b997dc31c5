//! `quorate bench`: a load generator over the v3 API and the v2 API, for Quorate and for etcd alike, and a comparison
//! of two servers.
//!
//! It knows a server only through these APIs, `/health` and `/proc`. Every call is counted once, as a success with its
//! latency or as a failure with its status. The key and kind of call number `n` depend only on the seed and `n`, so two
//! servers get the same work.
//!
//! - `command_line`: the subcommands; `arguments`: their shared options and their validation
//! - `schedule`: when each call begins and when the run ends
//! - `payload`: keys and values
//! - `client`: one client's calls; `v2`: the same over the v2 API, through `http1`; `fan_out`: watchers of one prefix
//! - `responses`: timeouts and response streams
//! - `run`: one measured run; `recorder` and `histogram`: what it counts; `report`: how that is printed
//! - `kubernetes`: the load of a Kubernetes cluster; `prepared`: the choice between it and `run`
//! - `compare`: one workload on two servers in turn; `bulk`: operations on much data; `spread`: their medians and ratios

// Its `print!` and `println!` replace those of the standard library, which panic on a closed pipe.
#[macro_use]
extern crate quorate_cli_common;

mod arguments;
mod bulk;
mod client;
mod command_line;
mod compare;
mod connect;
mod entry;
mod fan_out;
mod histogram;
mod http1;
mod kubernetes;
mod kubernetes_objects;
mod numbers;
mod payload;
mod prepared;
mod progress;
mod recorder;
mod report;
mod responses;
mod run;
mod schedule;
mod spread;
mod table;
mod v2;

pub use entry::main;
