//! Reads the events that `--undo` goes by, from the cluster or from a backup. They begin at the first undone revision, and end as
//! late as their source does.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use quorate_backup::restore::BackupReader;
use quorate_backup::restore_plan::RestorePlan;
use quorate_backup::target::Target;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::restored::{Restored, find_by_flags};
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::flags::Values;
use quorate_proto::etcdserverpb as pb;
use quorate_store::kv::range::KeyRange;
use quorate_store::store::Store;

use super::comparison::{COMPACTED, State, VALUES_MAX, explain};
use super::mistakes::{Mistake, Mistakes, Undo};
use super::selection::Selection;
use crate::action::history;
use crate::client::Client;

/// Returns the mistakes in the range of each selection.
pub(super) async fn from_cluster(
    client: &mut Client,
    selections: &[Selection],
    undo: &Undo,
) -> Result<Vec<Mistakes>, Failure> {
    let instead = format!("--to={} undoes all later changes of these keys too", undo.revisions.first() - 1);
    history::ensure_exact_progress(client, &instead).await?;

    let mut all = Vec::new();
    for (key, range_end) in selections.iter().map(Selection::range) {
        // A watch would wait for a future revision, whereas a read refuses it.
        let range = pb::RangeRequest {
            key,
            range_end,
            revision: undo.revisions.last(),
            count_only: true,
            ..Default::default()
        };
        let newest = client.call_without_deadline(range.clone()).await.map_err(explain)?.header.unwrap_or_default();

        let mut mistakes = Mistakes::default();
        history::read(client, &range, undo.revisions.first(), newest.revision, |event| mistakes.record(undo, event))
            .await?
            .map_err(|revision| {
                Failure::failed(format!("the history is compacted up to revision {revision}: {COMPACTED}"))
            })?;
        read_earlier_values(client, &mut mistakes).await?;
        all.push(mistakes);
    }
    Ok(all)
}

/// A watch with `prev_kv` would put all values of a deleted prefix into one response.
async fn read_earlier_values(client: &mut Client, mistakes: &mut Mistakes) -> Result<(), Failure> {
    let mut mistakes: Vec<(&Bytes, &mut Mistake)> = mistakes.0.iter_mut().collect();
    mistakes.sort_by_key(|(_, mistake)| mistake.before);

    let revisions = mistakes.chunk_by_mut(|(_, one), (_, other)| one.before == other.before);
    for batch in revisions.flat_map(|revision| revision.chunks_mut(VALUES_MAX)) {
        let keys: Vec<Bytes> = batch.iter().map(|(key, _)| Bytes::clone(key)).collect();
        let values = State::Cluster { revision: batch[0].1.before }.values(client, &keys).await.map_err(explain)?;
        for ((_, mistake), then) in batch.iter_mut().zip(values) {
            mistake.then = then;
        }
    }
    Ok(())
}

/// Works like [`from_cluster`]. `plan` leads to the point before the first undone revision. Its series may be that of another
/// timeline, whose revisions mean something else, so no event comes from the cluster.
pub(super) async fn from_backup(
    values: &Values,
    plan: RestorePlan,
    selections: &[Selection],
    undo: &Arc<Undo>,
) -> Result<Vec<Mistakes>, Failure> {
    let ranges: Vec<KeyRange> =
        selections.iter().map(Selection::range).map(|(key, end)| KeyRange::new(key, end)).collect();
    let (found, undo) = (find_by_flags(plan.target, values).await?, undo.clone());
    let plan = RestorePlan { target: Target::End, ..plan };
    let replay = tokio::task::spawn_blocking(move || replay(&found, &plan, &ranges, &undo));
    Ok(replay.await.map_err(anyhow::Error::from)??)
}

fn replay(found: &RestorePoint, plan: &RestorePlan, ranges: &[KeyRange], undo: &Undo) -> anyhow::Result<Vec<Mistakes>> {
    let all = RefCell::new(Vec::from_iter(ranges.iter().map(|_| Mistakes::default())));
    // The revision up to which all events were recorded, and the first error of reading one.
    let (seen, unreadable) = (Cell::new(undo.revisions.first() - 1), RefCell::new(None));
    let record = |store: &Store| {
        let reader = store.reader();
        for (range, mistakes) in ranges.iter().zip(all.borrow_mut().iter_mut()) {
            if let Err(error) = reader.stored_events(range, seen.get(), |event, _| mistakes.record(undo, event)) {
                unreadable.borrow_mut().get_or_insert(error);
            }
        }
        seen.set(seen.get().max(reader.revision()));
    };

    let source = BackupReader::new(&*found.storage, found.key.clone(), plan).observed_by(&record);
    let (_, reached) = Restored::restore_into_temp(&source, &mut |_| {})?;
    anyhow::ensure!(
        undo.revisions.last() <= reached.revision,
        "the backup series {} leads only to revision {}. If revision {} is new, wait until it is uploaded. If a later series has \
         it, undo the revisions of that series first",
        plan.series.directory,
        reached.revision,
        undo.revisions.last()
    );
    unreadable.take().map_or(Ok(all.take()), |error| Err(error.into()))
}
