//! `history --prefix`: one line for each revision that wrote keys of a prefix. It shows which revisions a mistake consists of.
//!
//! Invariant: with `--since`, the list has every such revision from that point to the command's start, or the command fails.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::point::Point;
use quorate_cli_common::print::{Format, write_out};
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{counted, escape, quote};
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, event::EventType};
use quorate_proto::quoratepb::{HistoryRequest, KeyVersion};
use quorate_store::kv::range::KeyRange;

use super::{author_json, backup, ensure_exact_progress, find_backup, print_line, read};
use crate::action::pages::range_of;
use crate::action::revision::revision_of;
use crate::client::Client;

/// How many keys of a revision are named.
const KEYS_MAX: usize = 3;
const COMPACTED_MEANWHILE: &str =
    "the history was compacted meanwhile, so this list is incomplete. Repeat the command with --backup=URL";
const NO_TIMES: &str = "this server does not know when its revisions were written, so give a revision in --since";

/// The puts and deletions of one revision below the prefix.
#[derive(Default)]
struct Summary {
    /// The revision and its author, without a value.
    origin: KeyVersion,
    puts: u64,
    deletions: u64,
    first_keys: Vec<Bytes>,
}

/// Prints summaries, oldest first.
struct List {
    format: Format,
    /// The point that the list has yet to reach. After it, a clock that was set back hides no revision.
    awaited: Cell<Option<Point>>,
}

impl List {
    fn new(format: Format, since: Option<Point>) -> Self {
        Self { format, awaited: Cell::new(since) }
    }

    fn print(&self, summary: &Summary) -> Result<(), Failure> {
        let KeyVersion { revision, unix_s, .. } = summary.origin;
        if self.awaited.get().is_some_and(|since| since.is_after(revision, unix_s)) {
            return Ok(());
        }
        self.awaited.set(None);
        summary.print(self.format)
    }
}

impl Summary {
    fn print(&self, format: Format) -> Result<(), Failure> {
        if format == Format::Json {
            let mut object = author_json(&self.origin);
            (object["put"], object["deleted"]) = (self.puts.into(), self.deletions.into());
            object["first_keys"] = self.first_keys.iter().map(|key| escape(key)).collect();
            return write_out(format!("{object}\n").as_bytes());
        }

        let count = |(verb, count)| (count > 0).then(|| format!("{verb} {}", counted(count, "key")));
        let counts: Vec<String> =
            [("put", self.puts), ("deleted", self.deletions)].into_iter().filter_map(count).collect();
        let keys: Vec<String> = self.first_keys.iter().map(|key| quote(key)).collect();
        let more = if self.puts + self.deletions > KEYS_MAX as u64 { ", ..." } else { "" };
        print_line(&self.origin, &format!("{}: {}{more}", counts.join(" and "), keys.join(", ")))
    }
}

/// Counts an event, and returns the summary of its revision.
fn record(summaries: &mut BTreeMap<i64, Summary>, event: Event) -> &mut Summary {
    let is_put = event.r#type() == EventType::Put;
    let kv = event.kv.unwrap_or_default();
    let summary = summaries.entry(kv.mod_revision).or_default();
    summary.origin.revision = kv.mod_revision;
    *(if is_put { &mut summary.puts } else { &mut summary.deletions }) += 1;
    // A slice would keep its whole response in memory.
    summary.first_keys.extend((summary.first_keys.len() < KEYS_MAX).then(|| Bytes::copy_from_slice(&kv.key)));
    summary
}

/// The writes of a prefix that a cluster has.
struct Writes {
    summaries: BTreeMap<i64, Summary>,
    /// The revision up to which a compaction has removed some of the wanted ones, or 0.
    compacted: i64,
    cluster_id: u64,
}

/// Reads the writes that follow the revision `after`.
async fn read_writes(client: &mut Client, prefix: &[u8], after: i64) -> Result<Writes, Failure> {
    ensure_exact_progress(client, "Use `watch --prefix --rev=N`").await?;
    let (key, range_end) = range_of(prefix);
    let range = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let pb::ResponseHeader { revision: newest, cluster_id, .. } =
        client.call_without_deadline(range.clone()).await?.header.unwrap_or_default();

    let (mut summaries, mut compacted) = (BTreeMap::new(), 0);
    while after.max(compacted) < newest
        && let Err(revision) =
            read(client, &range, after.max(compacted) + 1, newest, |event| _ = record(&mut summaries, event)).await?
    {
        (summaries, compacted) = (BTreeMap::new(), revision);
    }
    Ok(Writes { summaries, compacted, cluster_id })
}

async fn print_with_authors(client: &mut Client, writes: Writes, list: &List) -> Result<(), Failure> {
    let mut knows_authors = true;
    for (revision, mut summary) in writes.summaries {
        if knows_authors {
            let request = HistoryRequest {
                key: summary.first_keys[0].clone(),
                before: revision + 1,
                limit: 1,
                serializable: false,
            };
            match client.call_with_timeout(request).await {
                // Without its author, a filter would leave this revision out of a mistake.
                Ok(mut history) => {
                    let version = history.versions.pop().filter(|version| version.revision == revision);
                    summary.origin = version.ok_or_else(|| Failure::failed(COMPACTED_MEANWHILE))?;
                }
                Err(CallError { code: Code::Unimplemented, .. }) => knows_authors = false,
                Err(error) => return Err(error.into()),
            }
        }
        if !knows_authors && matches!(list.awaited.get(), Some(Point::Time { .. })) {
            return Err(Failure::failed(NO_TIMES));
        }
        list.print(&summary)?;
    }
    Ok(())
}

/// Prints the writes that the backup has, and returns its last revision. With `cluster_id`, it must be that cluster's backup.
async fn print_backup(
    found: RestorePoint,
    cluster_id: Option<u64>,
    prefix: &[u8],
    list: List,
) -> Result<(List, i64), Failure> {
    let (key, range_end) = range_of(prefix);
    let range = KeyRange::new(key, range_end);
    // The backup's storage may be dropped only on a thread that can block.
    let reading = tokio::task::spawn_blocking(move || {
        if let (Some(manifest), Some(own_id)) = (&found.plan.series.manifest, cluster_id) {
            anyhow::ensure!(
                manifest.cluster_id == own_id,
                "that backup series belongs to cluster {:x}, and this is cluster {own_id:x}. Choose its series with --backup-order",
                manifest.cluster_id
            );
        }
        let revision = backup::read(&found, list.awaited.get(), |reader, seen| {
            let mut summaries = BTreeMap::new();
            reader.stored_events(&range, seen, |event, version| {
                record(&mut summaries, event).origin = KeyVersion { value: Bytes::new(), ..version };
            })?;
            summaries
                .values()
                .try_for_each(|summary| list.print(summary))
                .map_err(|failure| anyhow::anyhow!(failure.message))
        })?;
        anyhow::Ok((list, revision))
    });
    Ok(reading.await.map_err(anyhow::Error::from)??)
}

/// Lists what the cluster has.
pub(super) async fn from_cluster(client: &mut Client, prefix: &[u8], format: Format) -> Result<(), Failure> {
    let writes = read_writes(client, prefix, 0).await?;
    if let compacted @ 1.. = writes.compacted {
        eprintln!(
            "The history is compacted up to revision {compacted}. For earlier changes, add --backup=URL and --since=TIME."
        );
    }
    print_with_authors(client, writes, &List::new(format, None)).await
}

/// Lists what the backup has.
pub(super) async fn from_backup(found: RestorePoint, prefix: &[u8], format: Format) -> Result<(), Failure> {
    let (_, revision) = print_backup(found, None, prefix, List::new(format, None)).await?;
    eprintln!(
        "The backup was read up to revision {revision}. To list the cluster's later writes too, add --since=TIME."
    );
    Ok(())
}

/// Lists everything from a point on. The backup supplies what the cluster has compacted.
pub(super) async fn since(
    client: &mut Client,
    prefix: &[u8],
    format: Format,
    since: Point,
    values: &Values,
) -> Result<(), Failure> {
    let after = match since {
        Point::Revision(revision) => revision - 1,
        // If the cluster knows no revision for the time, the whole history is read, and the list begins by the writes' own times.
        Point::Time { .. } => revision_of(since, client).await.unwrap_or(0),
    };
    let list = List::new(format, Some(since));
    let writes = read_writes(client, prefix, after).await?;
    if writes.compacted == 0 {
        return print_with_authors(client, writes, &list).await;
    }
    if values.text("backup").is_empty() {
        return Err(Failure::failed(format!(
            "the history is compacted up to revision {}, so the list could lack writes. Add --backup=URL, or give a later --since",
            writes.compacted
        )));
    }

    let (list, end) = print_backup(find_backup(values).await?, Some(writes.cluster_id), prefix, list).await?;
    let rest = read_writes(client, prefix, end).await?;
    if let compacted @ 1.. = rest.compacted {
        return Err(Failure::failed(format!(
            "the backup ends at revision {end}, and the history is compacted up to revision {compacted}, so this list is \
             incomplete. Check `quorate ctl backup status`, and repeat the command when the backup has caught up"
        )));
    }
    print_with_authors(client, rest, &list).await
}
