//! Reads and writes the manifest, which records a series' cluster, key, retention and newest entry.
//!
//! A listing alone cannot show that the newest objects are missing, or that an idle cluster was still backed up.

use crate::chunk::{ChunkDecoder, ChunkEncoder};
use crate::names::{self, series_id_of};
use crate::storage::{ObjectStorage, StorageError};
use prost::Message;
use quorate_proto::quoratepb::backup_chunk_header::Kind;
use quorate_proto::quoratepb::{BackupChunkHeader, BackupManifest};
use rand::SeedableRng;
use rand::rngs::StdRng;

/// The longest pause between two writes of a running series' manifest, s. A bucket with versioning keeps each of them.
pub(crate) const PAUSE_S_MAX: i64 = 300;
/// A cluster whose manifest is no older than this may still be uploading, s.
pub const SILENCE_S_MAX: i64 = PAUSE_S_MAX + 60;

/// Reads the manifest in a series' directory; `None`: it is missing or damaged.
pub fn read(storage: &dyn ObjectStorage, directory: &str) -> Result<Option<BackupManifest>, StorageError> {
    let Some(bytes) = storage.get(&names::manifest(directory))? else { return Ok(None) };
    let mut decoder = ChunkDecoder::new(None);
    decoder.add(&bytes);

    let Ok(Some((header, body))) = decoder.next_chunk() else { return Ok(None) };
    let is_its_own = header.kind == Kind::Manifest as i32 && Some(header.series_id) == series_id_of(directory);
    Ok(BackupManifest::decode(body).ok().filter(|_| is_its_own))
}

/// Writes the manifest of a series.
pub fn write(storage: &dyn ObjectStorage, directory: &str, manifest: &BackupManifest) -> Result<(), StorageError> {
    let (kind, series_id) = (Kind::Manifest as i32, series_id_of(directory).unwrap_or(0));
    let header = BackupChunkHeader { kind, series_id, cluster_id: manifest.cluster_id, ..BackupChunkHeader::default() };
    // Without a key, the encoder uses no random numbers.
    let mut encoder = ChunkEncoder { key: None, random: StdRng::seed_from_u64(0) };
    storage.put(&names::manifest(directory), encoder.encode(header, &manifest.encode_to_vec()))
}
