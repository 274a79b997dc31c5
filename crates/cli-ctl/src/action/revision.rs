//! `revision`: prints the newest revision, now or at a given time. Other commands use this file to turn a time into a
//! revision.
//!
//! Invariant: the revision of a time never includes a later write.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{StatusQuery, StatusQueryReply};

use crate::client::Client;
use crate::invocation::Invocation;
use quorate_backup::restore_plan::format_time;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::{Point, unix_s};
use quorate_cli_common::print::write_out;
use quorate_go_compat::Timestamp;

/// `revision`
pub(crate) async fn revision(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("revision takes no arguments")?;
    let wanted = match invocation.values.text("at") {
        "" => None,
        text => Some(unix_s(text).map_err(|error| Failure::arguments(error.to_string()))?),
    };
    let (mut client, _) = invocation.client().await?;
    let revision = match wanted {
        Some(unix_s) => revision_at(&mut client, unix_s).await?,
        None => newest(&mut client).await?,
    };
    write_out(format!("{revision}\n").as_bytes())
}

/// Reads the value of a flag that takes a revision or a time.
///
/// # Errors
/// The text is neither a revision nor a time.
pub(crate) fn point(text: &str) -> Result<Point, Failure> {
    Point::read(text).map_err(|error| Failure::arguments(error.to_string()))
}

/// The revision that a point stands for.
///
/// # Errors
/// The server has no revision for that time, or the call fails.
pub(crate) async fn revision_of(point: Point, client: &mut Client) -> Result<i64, Failure> {
    match point {
        Point::Revision(revision) => Ok(revision),
        Point::Time { unix_s } => revision_at(client, unix_s).await,
    }
}

/// Returns the newest revision, with a linearizable read.
pub(super) async fn newest(client: &mut Client) -> Result<i64, Failure> {
    let any = pb::RangeRequest { key: b"\0".as_slice().into(), count_only: true, ..Default::default() };
    Ok(client.call_with_timeout(any).await?.header.unwrap_or_default().revision)
}

/// The first time at which the cluster had a revision, if it knows.
pub(super) async fn time_of(client: &mut Client, revision: i64) -> Option<i64> {
    let answer = client.call_with_timeout(StatusQuery { revision, ..Default::default() }).await.ok()?;
    Some(answer.unix_s).filter(|&unix_s| unix_s != 0)
}

async fn revision_at(client: &mut Client, unix_s: i64) -> Result<i64, Failure> {
    revision_in(client.call_with_timeout(StatusQuery { unix_s, ..Default::default() }).await?)
}

/// Returns the revision in the server's answer about a time, or the reason why it has none.
fn revision_in(answer: StatusQueryReply) -> Result<i64, Failure> {
    let message = match answer {
        StatusQueryReply { revision: revision @ 1.., .. } => return Ok(revision),
        StatusQueryReply { earlier_unix_s: earlier @ 1.., later_unix_s: later, .. } => format!(
            "the cluster no longer has exact timestamps for that period. Specify {} or {}, or let `get` or `rollback` read a backup (--backup=URL)",
            format_time(earlier),
            format_time(later)
        ),
        StatusQueryReply { oldest_unix_s: oldest @ 1.., .. } => {
            format!(
                "the oldest revision whose time is known is from {}. Specify a later time, or let `get` or `rollback` read a backup (--backup=URL)",
                Timestamp::of_unix_s(oldest).for_line()
            )
        }
        _ => "the server does not know when its revisions were written".to_owned(),
    };
    Err(Failure::failed(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_before_the_compaction_leads_to_the_backup() {
        let failure = revision_in(StatusQueryReply { oldest_unix_s: 1_800_000_000, ..Default::default() }).unwrap_err();
        assert!(failure.message.ends_with("(--backup=URL)"), "{}", failure.message);
    }
}
