//! Keeps two clusters from writing to one series, when one of them runs on a copy of the other's data.
//!
//! The uploader generates a random token, commits it to the cluster's log, and only then writes it into the manifest. It does
//! so whenever it writes the manifest, and at once if a member that may be a clone sends a probe. So a cluster knows all of its
//! own tokens, and a clone soon finds one that it does not know. Uploaders read the manifest before and after each upload, and
//! compare the log objects after their first write of it. So if two clusters begin together, at least one notices the other.
//! This needs no conditional writes, which directories and some object stores lack.

use super::{Context, UploadError};
use crate::catalog::{self, StoredSeries};
use crate::key::id_of;
use crate::manifest::{self, SILENCE_S_MAX};
use crate::names::{self, ObjectName};
use crate::object::log_chunks;
use crate::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::{BackupManifest, BackupMark, LogEntry};
use rand::Rng;

/// The number of tokens that a mark keeps. A slow write of a former uploader may arrive after those of the next one.
pub(super) const TOKENS_MAX: usize = 16;

/// How long a member that has moved waits for a new token in the manifest, which would show that it is a clone, ms.
pub(super) const MOVED_WAIT_MS: u64 = 45_000;

/// Whether a series may be another cluster's. The next series must then begin a new lineage.
pub fn is_contested(mark: &BackupMark) -> bool {
    // A mark carries its problem only as text, and the members of every release must recognize these two.
    let has_problem = |error: &UploadError| mark.problem == error.to_string();
    mark.has_foreign_writer || [UploadError::Moved, UploadError::BackupAhead].iter().any(has_problem)
}

/// Checks that the cluster with this mark wrote the manifest. Fails with `NotOwned` if the manifest is missing or older than
/// all tokens in the mark, and with `TakenOver` if another cluster wrote it.
pub(super) fn check_owner(manifest: Option<&BackupManifest>, mark: &BackupMark) -> Result<(), UploadError> {
    match manifest {
        Some(manifest) if manifest.token == 0 || mark.tokens.contains(&manifest.token) => Ok(()),
        Some(manifest) if manifest.token_count + TOKENS_MAX as u64 > mark.token_count => Err(UploadError::TakenOver),
        _ => Err(UploadError::NotOwned),
    }
}

/// Reads the manifest, and checks that this cluster wrote it with this member's key.
pub(super) fn read_own_manifest(context: &Context<'_>, mark: &BackupMark) -> Result<BackupManifest, UploadError> {
    let manifest = manifest::read(context.storage, context.directory)?;
    check_owner(manifest.as_ref(), mark)?;

    let (manifest, own) = (manifest.ok_or(UploadError::NotOwned)?, id_of(context.member.key.as_ref()));
    if manifest.key_id == own {
        Ok(manifest)
    } else {
        Err(UploadError::OtherKey { own, needed: Some(manifest.key_id) })
    }
}

/// Checks that a destination whose manifest is missing or outdated is still the one to which the cluster has uploaded. A directory
/// that also lacks the newest uploads may be what a mount had covered. A new base there would pass for a backup.
pub(super) fn check_mounted(context: &Context<'_>, mark: &BackupMark) -> Result<(), UploadError> {
    if !context.storage.may_be_unmounted() || mark.revision == 0 {
        return Ok(());
    }

    let listing = catalog::list_series(context.storage, context.directory)?;
    let has_base = mark.base_index == 0 || listing.bases.iter().any(|base| base.index == mark.base_index);
    if has_base && listing.end() >= mark.index { Ok(()) } else { Err(UploadError::Absent) }
}

/// Checks that the uploaded entries after `index` match this member's log, as those of the cluster's former uploader
/// do.
pub(super) fn compare_logs(context: &mut Context<'_>, listing: &StoredSeries, index: u64) -> Result<(), UploadError> {
    for &log in listing.logs.iter().filter(|log| log.last > index) {
        // Damaged objects are left to the read-back.
        let chunks = log_chunks(context.storage, listing.object(ObjectName::Log(log)), context.member.key.clone())?;
        let entries: Vec<LogEntry> =
            chunks.into_iter().flat_map(|(_, entries)| entries).filter(|entry| entry.index > index).collect();
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { continue };

        let bytes = entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum::<usize>();
        let own = context.log.read(first.index, context.view.applied.index.min(last.index), bytes + 1)?;
        let differs = |own: &LogEntry| {
            let position = entries.binary_search_by_key(&own.index, |entry| entry.index);
            position.is_ok_and(|position| (entries[position].term, &entries[position].data) != (own.term, &own.data))
        };
        if own.iter().any(differs) {
            return Err(UploadError::TakenOver);
        }
        // A member that stops may have uploaded entries that this one applies in a moment.
        if last.index > context.view.applied.index {
            return Err(UploadError::BackupAhead);
        }
    }
    Ok(())
}

/// Asks the uploader of a series for a sign of life. The uploader commits a new token when its next listing shows the probe.
pub fn send_probe(storage: &dyn ObjectStorage, directory: &str, random: u8) -> Result<(), StorageError> {
    // The random length reveals a second probe even if the storage's listings have no versions.
    storage.put(&names::probe(directory), vec![0; 1 + usize::from(random)].into())
}

/// Probes the series that this cluster was restored from, and other restores of those. Unless one of them answers, a later
/// restore treats this cluster as their successor.
pub(super) fn probe_related_series(context: &mut Context<'_>) -> Result<(), StorageError> {
    if context.series.ancestors.is_empty() {
        return Ok(());
    }

    let (own, now_s) = (names::lineage(context.series), context.input.unix_s);
    let may_be_running =
        |manifest: &BackupManifest| !manifest.has_ended && now_s <= manifest.covered_unix_s + SILENCE_S_MAX;
    let mut related = catalog::list_permitted(context.storage)?;
    related.retain(|listing| {
        listing.lineage() != own
            && listing.is_related_to(&context.series.ancestors)
            && listing.manifest.as_ref().is_some_and(may_be_running)
    });
    related.iter().try_for_each(|listing| {
        send_probe(context.storage, &listing.directory, context.encoder.random.next_u32() as u8)
    })
}
