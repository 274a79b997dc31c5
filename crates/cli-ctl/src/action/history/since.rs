//! `history --prefix --since`: the revisions of a prefix from a point to the present. A backup supplies those that are compacted.
//!
//! Invariant: the command prints all of them, or nothing. An undo of a part would leave damage behind, and a pipeline hides exit codes.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::point::{Point, now_s};
use quorate_cli_common::print::Format;
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::flags::Values;
use quorate_proto::quoratepb::{KeyVersion, StatusQuery};
use quorate_store::meta::times::SKEW_S_MAX;

use super::prefix::{read_writes, stored_writes};
use super::summary::{Size, Summary};
use super::{backup, find_backup};
use crate::action::own_backup::Identity;
use crate::client::Client;

const NO_TIMES: &str = "the server does not know when these revisions were written, so give a revision in --since";
const DIFFERS: &str =
    "the backup has other writes than this cluster at the same revisions. Check `quorate ctl backup status`";
const ADD_BACKUP: &str = "Add --backup=URL, or give a later --since";
const READ_ALONE: &str = "Without --since, --backup lists what one backup series has. --backup-order chooses an earlier series, \
                          such as the one before a recovery or a key rotation";

/// The revisions that were found so far, oldest first.
struct List {
    since: Point,
    /// The newest revision that is known to precede the point.
    preceding: Option<i64>,
    summaries: Vec<Summary>,
    size: Size,
}

impl List {
    fn add(&mut self, summary: Summary) -> Result<()> {
        let KeyVersion { revision, unix_s, .. } = summary.origin;
        if self.preceding.is_some_and(|preceding| revision <= preceding) {
            return Ok(());
        }

        // Writes from etcd or from a snapshot file have no time.
        ensure!(unix_s != 0 || self.preceding.is_some(), NO_TIMES);
        // Once the list has begun, a clock that was set back hides no revision.
        if !self.summaries.is_empty() || unix_s == 0 || !self.since.is_after(revision, unix_s) {
            self.size.add(summary.bytes());
            self.summaries.push(summary);
        }
        self.size.ensure_fits()
    }
}

pub(super) async fn print(
    client: &mut Client,
    prefix: &[u8],
    format: Format,
    since: Point,
    values: &Values,
) -> Result<(), Failure> {
    let cluster = match values.text("backup") {
        "" => None,
        _ => Some(Identity::of(client).await?),
    };
    let (preceding, knows_times) = match since {
        Point::Revision(revision) => (Some(revision - 1), true),
        Point::Time { unix_s } => revision_before(client, unix_s).await?,
    };

    let writes = read_writes(client, prefix, preceding.unwrap_or(0)).await?;
    let (compacted, newest) = (writes.compacted, writes.newest);
    if since.is_after(newest + 1, now_s() + SKEW_S_MAX) {
        return Err(Failure::failed(
            "--since is in the future. A plain number is a revision, and Z in a time means UTC",
        ));
    }
    if compacted > 0 && cluster.is_none() {
        let reason =
            format!("the history is compacted up to revision {compacted}, so the list could lack writes. {ADD_BACKUP}");
        return Err(Failure::failed(if knows_times { &reason } else { NO_TIMES }));
    }

    // The authors come first, because a further compaction may remove them while the backup is read.
    let mut recent = Vec::new();
    let keep = |summary| {
        recent.push(summary);
        Ok(())
    };
    writes.with_authors(client, keep).await?;

    let mut list = List { since, preceding, summaries: Vec::new(), size: Size::default() };
    if let (1.., Some(cluster)) = (compacted, cluster) {
        let (found, prefix) = (find_backup(values).await?, prefix.to_vec());
        // The backup's storage may be dropped only on a thread that can block.
        let reading = tokio::task::spawn_blocking(move || {
            let series = &found.plan.series;
            ensure!(
                cluster.has_written(series),
                "the backup series {} is from another cluster, or from before a recovery. {READ_ALONE}",
                series.directory
            );
            anyhow::Ok((add_compacted(list, &found, &prefix, compacted + 1..=newest, &recent)?, recent))
        });
        (list, recent) = reading.await.map_err(anyhow::Error::from)??;
    }
    recent.into_iter().try_for_each(|summary| list.add(summary))?;
    list.summaries.iter().try_for_each(|summary| summary.print(format))
}

/// Returns a revision that precedes a time, if the server knows one, and whether it knows any times.
async fn revision_before(client: &mut Client, unix_s: i64) -> Result<(Option<i64>, bool), Failure> {
    let mut answer = client.call_with_timeout(StatusQuery { unix_s, ..Default::default() }).await?;
    // Old time marks are thinned out, but an earlier one serves as well.
    if let unix_s @ 1.. = answer.earlier_unix_s {
        answer = client.call_with_timeout(StatusQuery { unix_s, ..Default::default() }).await?;
    }
    Ok(((answer.revision > 0).then_some(answer.revision), answer.revision > 0 || answer.oldest_unix_s > 0))
}

/// Adds the backup's revisions before `kept`, which are the revisions that the cluster still has. It blocks.
fn add_compacted(
    list: List,
    found: &RestorePoint,
    prefix: &[u8],
    kept: RangeInclusive<i64>,
    recent: &[Summary],
) -> Result<List> {
    let compacted = kept.start() - 1;
    let (since, list) = (list.since, RefCell::new(list));
    let end = backup::read(found, Some(since), |reader, seen| {
        let mut list = list.borrow_mut();
        if let (Point::Time { unix_s }, true) = (since, list.summaries.is_empty()) {
            list.preceding = list.preceding.max(reader.times().revision_at(unix_s).ok());
        }

        let lost = reader.pruned_revision().min(compacted);
        ensure!(
            lost <= seen.max(list.preceding.unwrap_or(0)),
            "the backup lacks changes up to revision {lost}, so the list could lack writes. {READ_ALONE}"
        );
        let mut summaries = stored_writes(reader, prefix, seen)?;
        let later = summaries.split_off(kept.start());

        // A copy of a data directory has the same IDs, so only its writes tell.
        let shared = seen.max(reader.pruned_revision()).max(compacted) + 1..=reader.revision().min(*kept.end());
        let is_shared = |summary: &&Summary| shared.contains(&summary.origin.revision);
        let in_backup = later.values().filter(is_shared).map(Summary::outline);
        ensure!(in_backup.eq(recent.iter().filter(is_shared).map(Summary::outline)), DIFFERS);
        summaries.into_values().try_for_each(|summary| list.add(summary))
    })?;

    ensure!(
        end >= compacted,
        "the backup ends at revision {end}, and the history is compacted up to revision {compacted}, so the list could lack \
         writes. Check `quorate ctl backup status`. {READ_ALONE}"
    );
    Ok(list.into_inner())
}
