//! `history --prefix`: one line for each revision that wrote keys of a prefix. It shows which revisions a mistake consists of.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::print::Format;
use quorate_datadir::from_backup::RestorePoint;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{HistoryRequest, KeyVersion};
use quorate_store::kv::range::KeyRange;
use quorate_store::reader::StoreReader;

use super::summary::{Summaries, Summary};
use super::{backup, ensure_exact_progress, read};
use crate::action::pages::range_of;
use crate::client::Client;

const COMPACTED_MEANWHILE: &str =
    "the history was compacted meanwhile, so this list is incomplete. Repeat the command, with --backup=URL";

/// The writes of a prefix that a cluster has.
pub(super) struct Writes {
    summaries: BTreeMap<i64, Summary>,
    /// The revision up to which a compaction has removed some of the wanted ones, or 0.
    pub(super) compacted: i64,
    /// The newest revision that was read.
    pub(super) newest: i64,
}

/// Reads the writes that follow the revision `after`.
pub(super) async fn read_writes(client: &mut Client, prefix: &[u8], after: i64) -> Result<Writes, Failure> {
    ensure_exact_progress(client, "Use `watch --prefix --rev=N`").await?;
    let (key, range_end) = range_of(prefix);
    let range = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let newest = client.call_without_deadline(range.clone()).await?.header.unwrap_or_default().revision;

    let (mut summaries, mut compacted) = (Summaries::default(), 0);
    // The watch begins one revision early, because some releases of etcd omit a deletion at the revision of a compaction.
    while after.max(compacted) < newest
        && let Err(revision) = read(client, &range, after.max(compacted + 1), newest, |event| {
            summaries.record(event, KeyVersion::default())
        })
        .await?
    {
        (summaries, compacted) = (Summaries::default(), revision);
    }
    let mut summaries = summaries.finish()?;
    summaries.remove(&after);
    Ok(Writes { summaries, compacted, newest })
}

impl Writes {
    /// Passes on each summary with its author, if the server knows authors.
    pub(super) async fn with_authors(
        self,
        client: &mut Client,
        mut take: impl FnMut(Summary) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut knows_authors = true;
        for (revision, mut summary) in self.summaries {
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
                        let version = version.ok_or_else(|| Failure::failed(COMPACTED_MEANWHILE))?;
                        summary.origin = KeyVersion { value: Bytes::new(), ..version };
                    }
                    Err(CallError { code: Code::Unimplemented, .. }) => knows_authors = false,
                    Err(error) => return Err(error.into()),
                }
            }
            take(summary)?;
        }
        Ok(())
    }
}

/// Returns the writes that a restored store has after a revision.
pub(super) fn stored_writes(reader: &StoreReader, prefix: &[u8], after: i64) -> anyhow::Result<BTreeMap<i64, Summary>> {
    let (key, range_end) = range_of(prefix);
    let mut summaries = Summaries::default();
    reader.stored_events(&KeyRange::new(key, range_end), after, |event, origin| summaries.record(event, origin))?;
    summaries.finish()
}

pub(super) async fn from_cluster(client: &mut Client, prefix: &[u8], format: Format) -> Result<(), Failure> {
    let writes = read_writes(client, prefix, 0).await?;
    if let compacted @ 1.. = writes.compacted {
        eprintln!(
            "The history is compacted up to revision {compacted}. For earlier changes, add --backup=URL and --since=TIME."
        );
    }
    writes.with_authors(client, |summary| summary.print(format)).await
}

pub(super) async fn from_backup(found: RestorePoint, prefix: &[u8], format: Format) -> Result<(), Failure> {
    let prefix = prefix.to_vec();
    let reading = tokio::task::spawn_blocking(move || {
        backup::read(&found, None, |reader, seen| {
            stored_writes(reader, &prefix, seen)?
                .values()
                .try_for_each(|summary| summary.print(format))
                .map_err(|failure| anyhow::anyhow!(failure.message))
        })
    });
    let revision = reading.await.map_err(anyhow::Error::from)??;
    eprintln!(
        "The backup was read up to revision {revision}. To list the cluster's later writes too, add --since=TIME."
    );
    Ok(())
}
