//! Keeps two clusters from writing to one series, when one of them runs on a copy of the other's data.
//!
//! The uploader draws a token, commits it to the cluster's log, and only then writes it into the manifest. It does so
//! whenever it writes the manifest, and at once if a member that may be a copy knocks. So a cluster knows every token
//! of its own, and a copy soon meets one that it does not know. Uploaders read the manifest before and after each
//! upload, and the objects after their first write of it. So if two clusters begin together, at least one notices the
//! other. This needs no conditional writes, which directories and some storages lack.

use super::{Failure, Work, other_key};
use crate::catalog::{self, Run};
use crate::key::id_of;
use crate::manifest::{self, SILENCE_S_MAX};
use crate::names::{self, Name};
use crate::object::log_pieces;
use crate::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::{BackupManifest, BackupMark, LogEntry};
use rand::Rng;

/// The tokens that a mark keeps. A slow write of a former uploader may arrive after those of the next one.
pub(super) const TOKENS_MAX: usize = 16;

/// A member that has moved waits for the original to draw a token, in case it is a copy, ms.
pub(super) const MOVED_WAIT_MS: u64 = 45_000;
pub(super) const MOVED: &str =
    "its data folder or its URLs have changed, so it may be a copy. It waits 45 s for a sign of the original";
const AHEAD: &str = "the backup has changes that this cluster lacks. If it runs on a copy of another's data folder, \
    `quorate ctl backup start` begins a separate backup";

/// Whether a series may be another cluster's. The next series must then begin a new lineage.
pub fn is_contested(mark: &BackupMark) -> bool {
    mark.is_taken_over || [MOVED, AHEAD].contains(&mark.problem.as_str())
}

/// Checks that the cluster with this mark wrote the manifest. Fails with `NotHeld` if the manifest is missing or older
/// than all tokens in the mark, and with `TakenOver` if another cluster wrote it.
pub(super) fn check_owner(manifest: Option<&BackupManifest>, mark: &BackupMark) -> Result<(), Failure> {
    match manifest {
        Some(manifest) if manifest.token == 0 || mark.tokens.contains(&manifest.token) => Ok(()),
        Some(manifest) if manifest.token_count + TOKENS_MAX as u64 > mark.token_count => Err(Failure::TakenOver),
        _ => Err(Failure::NotHeld),
    }
}

/// Reads the manifest, and checks that this cluster wrote it with this member's key.
pub(super) fn confirm(work: &Work<'_>, mark: &BackupMark) -> Result<BackupManifest, Failure> {
    let manifest = manifest::read(work.storage, work.directory)?;
    check_owner(manifest.as_ref(), mark)?;

    let (manifest, own) = (manifest.ok_or(Failure::NotHeld)?, id_of(work.member.key.as_ref()));
    if manifest.key_id == own { Ok(manifest) } else { Err(Failure::Passing(other_key(own, Some(manifest.key_id)))) }
}

/// Checks that the uploaded entries after `index` match this member's log, as those of the cluster's former uploader
/// do.
pub(super) fn compare_timeline(work: &mut Work<'_>, run: &Run, index: u64) -> Result<(), Failure> {
    for &log in run.logs.iter().filter(|log| log.last > index) {
        // The read-back deals with what is not sound.
        let pieces = log_pieces(work.storage, run.object(Name::Log(log)), work.member.key.clone())?;
        let entries: Vec<LogEntry> =
            pieces.into_iter().flat_map(|(_, entries)| entries).filter(|entry| entry.index > index).collect();
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { continue };

        let bytes = entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum::<usize>();
        let own = work.log.read(first.index, work.view.applied.index.min(last.index), bytes + 1)?;
        let differs = |own: &LogEntry| {
            let position = entries.binary_search_by_key(&own.index, |entry| entry.index);
            position.is_ok_and(|position| (entries[position].term, &entries[position].data) != (own.term, &own.data))
        };
        if own.iter().any(differs) {
            return Err(Failure::TakenOver);
        }
        // A member that stops may have uploaded entries that this one applies in a moment.
        if last.index > work.view.applied.index {
            return Err(Failure::Passing(AHEAD.to_owned()));
        }
    }
    Ok(())
}

/// Asks the uploader of a series for a sign of life. It draws a token when it next lists its directory.
pub fn knock(storage: &dyn ObjectStorage, directory: &str, random: u8) -> Result<(), StorageError> {
    // The length shows a second knock in a storage whose listings have no version.
    storage.put(&names::knock(directory), vec![0; 1 + usize::from(random)].into())
}

/// Knocks at the series that this cluster was restored from, and at other restores of those. A restore follows this cluster
/// unless one of them answers.
pub(super) fn knock_at_kin(work: &mut Work<'_>) -> Result<(), StorageError> {
    if work.series.ancestors.is_empty() {
        return Ok(());
    }

    let (own, now_s) = (names::lineage(work.series), work.now.unix_s);
    let may_go_on = |manifest: &BackupManifest| !manifest.has_ended && now_s <= manifest.covered_unix_s + SILENCE_S_MAX;
    let mut runs = catalog::survey(work.storage)?;
    runs.retain(|run| {
        run.lineage() != own && run.is_kin_to(&work.series.ancestors) && run.manifest.as_ref().is_some_and(may_go_on)
    });
    runs.iter().try_for_each(|run| knock(work.storage, &run.directory, work.press.random.next_u32() as u8))
}
