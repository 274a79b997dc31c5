//! `compaction`: discards the history of keys before a revision.
//!
//! The command compacts only at the revision that the user names.

use quorate_proto::etcdserverpb as pb;

use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_go_compat::parse_int;

/// `compaction`
pub(crate) async fn compact(mut invocation: Invocation) -> Result<(), Failure> {
    let [revision] = invocation.words() else { return Err(Failure::arguments("compaction command needs 1 argument")) };
    let revision = parse_int(revision, 10).map_err(Failure::failed)?;
    let physical = invocation.values.is_set("physical");
    let (mut client, _) = invocation.client().await?;
    super::only_cluster::ensure_cluster(&mut client, &invocation.values).await?;

    // A physical compaction can take long, so it has a timeout only if the user gives one.
    let has_timeout = !physical || invocation.values.is_given("command-timeout");
    let deadline = if has_timeout { client.command_deadline() } else { None };
    client.call(pb::CompactionRequest { revision, physical }, deadline).await?;
    write_out(format!("compacted revision {revision}\n").as_bytes())
}
