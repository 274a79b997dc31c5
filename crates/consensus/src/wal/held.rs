//! Held segments: old segment files that the write-ahead log no longer needs, but that a continuous backup has yet to
//! read.
//!
//! A held segment stays in the log's directory under another name. It is never written to, and recovery ignores it. When
//! the held segments together exceed a size limit, the oldest are deleted first.

use super::Sealed;
use quorate_store::error::DiskError;
use quorate_store::storage::disk::Disk;
use std::collections::VecDeque;
use std::io;

/// File name suffix of an old segment that is kept only for a continuous backup.
const SUFFIX: &str = ".held";

/// The old segments that are kept on disk ("held") for a continuous backup, and the limits on which ones to keep.
pub(super) struct Held {
    /// The segments that are kept for the backup, oldest first.
    segments: VecDeque<Sealed>,
    /// Index of the first entry that the backup needs, or `None` until `set_limits` sets it. While it is `None`, none of
    /// `segments` is deleted.
    from: Option<u64>,
    bytes_max: u64,
}

impl Held {
    /// Lists the old segments in `directory` that an earlier process kept for the backup.
    pub(super) fn find(disk: &dyn Disk, directory: &str) -> Result<Self, DiskError> {
        let in_directory = |error| DiskError::io(directory, error);
        let mut segments = VecDeque::new();
        for name in disk.list(directory).map_err(in_directory)? {
            let Some((sequence, index_max)) = parse_name(&name) else { continue };
            let file_bytes =
                disk.open(&format!("{directory}/{name}")).and_then(|file| file.len()).map_err(in_directory)?;
            segments.push_back(Sealed { sequence, file_bytes, index_max });
        }
        Ok(Self { segments, from: None, bytes_max: 0 })
    }

    /// Returns whether to keep a segment for the backup when the log drops it. The segment must have entries that the
    /// backup needs, and must not be larger than `bytes_max`, the size limit for all held segments together.
    pub(super) fn wants(&self, segment: &Sealed) -> bool {
        self.from.is_some_and(|from| segment.index_max >= from) && segment.file_bytes <= self.bytes_max
    }

    /// Takes a segment out of the log and keeps it for the backup, by renaming its file to a `.held` file.
    ///
    /// The caller must sync the directory before it removes another segment. Otherwise a crash could undo this rename but
    /// keep the later removal, which would leave a gap in the log.
    pub(super) fn keep(&mut self, disk: &dyn Disk, directory: &str, path: &str, segment: Sealed) -> io::Result<()> {
        disk.rename(path, &format!("{directory}/{}", name(&segment)))?;
        self.segments.push_back(segment);
        self.delete_unneeded(disk, directory)
    }

    /// Sets which old segments to keep for the backup, and deletes the others.
    ///
    /// - `from` is the first entry that the backup needs. The oldest segments are deleted if they end before it.
    /// - `bytes_max` limits the total size of the kept segments. Above this limit, the oldest are deleted too.
    pub(super) fn set_limits(&mut self, disk: &dyn Disk, directory: &str, from: u64, bytes_max: u64) -> io::Result<()> {
        self.from = Some(from);
        self.bytes_max = bytes_max;
        self.delete_unneeded(disk, directory)
    }

    fn delete_unneeded(&mut self, disk: &dyn Disk, directory: &str) -> io::Result<()> {
        let Some(from) = self.from else { return Ok(()) };
        while let Some(oldest) = self.segments.front()
            && (oldest.index_max < from || self.bytes() > self.bytes_max)
        {
            disk.remove(&format!("{directory}/{}", name(oldest)))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    /// Returns the total size of the segments that are kept for the backup, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.file_bytes).sum()
    }
}

/// Returns the file name under which a segment is kept for the backup. The name includes the highest entry index in the
/// segment, so that `Held::find` need not read the file.
fn name(segment: &Sealed) -> String {
    format!("{:016x}-{:016x}{SUFFIX}", segment.sequence, segment.index_max)
}

/// Parses the file name of a segment that is kept for the backup. Returns the segment's sequence number and its highest
/// entry index, or `None` for any other name.
pub(super) fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (sequence, index_max) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let number = |digits: &str| (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?;
    Some((number(sequence)?, number(index_max)?))
}
