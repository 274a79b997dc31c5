//! `compaction`: discards the history of keys before a revision.
//!
//! The command compacts only at the revision that the user names.

use quorate_proto::etcdserverpb as pb;

use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_go_compat::parse_int;

/// `compaction`
pub(crate) async fn compact(mut run: Invocation) -> Result<(), Failure> {
    let [revision] = run.words() else { return Err(Failure::arguments("compaction command needs 1 argument")) };
    let revision = parse_int(revision, 10).map_err(Failure::failed)?;
    let physical = run.values.is_set("physical");
    let (mut client, _) = run.client().await?;
    // Waiting for the data to be gone takes as long as it takes, unless a time was set.
    let is_limited = !physical || run.values.is_given("command-timeout");
    let deadline = if is_limited { client.command_deadline() } else { None };
    client.call(pb::CompactionRequest { revision, physical }, deadline).await?;
    write_out(format!("compacted revision {revision}\n").as_bytes())
}
