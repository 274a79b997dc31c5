//! Makes a new store of what can be read in another one's files, offline, and names what is lost.
//!
//! 1. [`Salvage::copy`] copies the records. A corrupt one is rebuilt from the write-ahead log, or else gets a *placeholder* for
//!    its value. So every version keeps its revision.
//! 2. [`Replay`] applies the entries of the log that the store lacked, with the outcomes that they had.
//! 3. [`Replay::finish`] deletes the keys that still have a placeholder, and compacts the history that has one.

mod replay;
#[cfg(test)]
mod tests;

pub use replay::{Gap, Losses, Replay, UncertainTail};

use super::logged_values::{LoggedValues, placeholder};
use super::record_repair::versions_in;
use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::kv::revision::Revision;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::index_file::IndexReader;
use crate::storage::key_index::{KeyIndex, substitute_footer};
use crate::storage::persist::StoreDirectory;
use crate::storage::revlog::{Footer, Record, Salvaged, salvage, segment_path, value_range};
use bytes::Bytes;
use quorate_proto::quoratepb::{Checkpoint, SegmentRef};
use std::cell::LazyCell;
use std::io::ErrorKind;
use std::sync::Arc;

/// A store that may be damaged. Its files are open, so they stay readable if a running member removes them.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    directory: String,
    checkpoint: Checkpoint,
    /// The file of each segment, unless it is gone.
    files: Vec<Option<Arc<dyn DiskFile>>>,
}

impl Salvage {
    /// Opens the store below `root`. One copy of its checkpoint must be whole.
    pub fn open(disk: Arc<dyn Disk>, root: &str) -> Result<Self, DiskError> {
        let (store_dir, checkpoint) = StoreDirectory::open(disk.clone(), root)?;
        let directory = store_dir.directory();
        let checkpoint =
            checkpoint.ok_or_else(|| DiskError::corrupt(&directory, 0, "the file CHECKPOINT is missing"))?;

        let open = |reference: &SegmentRef| {
            let path = segment_path(&directory, reference.id);
            match disk.open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                opened => opened.map(Some).map_err(|error| DiskError::io(path, error)),
            }
        };
        let files = checkpoint.segments.iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self { disk, directory, checkpoint, files })
    }

    /// Returns whether the store below `root` has made no checkpoint since it was opened here.
    pub fn is_current(&self, root: &str) -> bool {
        StoreDirectory::open(self.disk.clone(), root).is_ok_and(|(_, now)| now.as_ref() == Some(&self.checkpoint))
    }

    /// Returns everything of the store except its records.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Passes every record to `take`, in revision order. `batches` are the commands of each readable entry of the write-ahead
    /// log, by its index.
    pub fn copy(
        &self,
        batches: &[(u64, Bytes)],
        take: &mut dyn FnMut(Record) -> Result<(), DiskError>,
    ) -> Result<Replay, DiskError> {
        let (logged, saved_index) = (LoggedValues::new(batches), LazyCell::new(|| self.read_index()));
        let (mut losses, mut placeholders) = (Losses::default(), Vec::new());
        let (mut last, newest, mut closed_gaps) = (Revision::default(), self.checkpoint.revision, 0);

        for (position, (reference, file)) in self.checkpoint.segments.iter().zip(&self.files).enumerate() {
            let path = segment_path(&self.directory, reference.id);
            let substitute = || {
                let (index, _) = saved_index.as_ref().filter(|(_, covered)| position < *covered)?;
                Some(footer_from(index, reference.id))
            };
            let items = salvage(file.as_ref(), reference, last, newest, &substitute)
                .map_err(|error| DiskError::io(&path, error))?;
            let mut rebuilt = logged.rebuild(&items);
            losses.rebuilt += rebuilt.len() as u64;

            for item in items {
                let record = match item {
                    Salvaged::Record(record) => record,
                    Salvaged::CorruptRecord(corrupt) => {
                        rebuilt.remove(&corrupt.entry.location.offset).unwrap_or_else(|| {
                            let record = placeholder(&corrupt);
                            if !value_range(&record.key_value).is_empty() {
                                placeholders.push((corrupt.key, record.revision));
                            }
                            record
                        })
                    }
                    Salvaged::Gap { offset, bytes } => {
                        losses.gaps.push(Gap {
                            path: path.clone(),
                            offset,
                            bytes,
                            first: last.main.max(1),
                            last: newest,
                        });
                        continue;
                    }
                };

                last = record.revision;
                losses.gaps[closed_gaps..].iter_mut().for_each(|gap| gap.last = last.main);
                closed_gaps = losses.gaps.len();
                take(record)?;
            }
        }
        Ok(Replay::new(losses, placeholders))
    }

    /// Returns the saved key index and the number of segments that it covers.
    fn read_index(&self) -> Option<(KeyIndex, usize)> {
        let reader = IndexReader::open(&*self.disk, &self.directory, &self.checkpoint.segments)?;
        let covered = reader.description.fingerprints().len();
        Some((reader.read(&mut |_, _| {})?, covered))
    }
}

fn footer_from(index: &KeyIndex, segment: u32) -> Footer {
    let (mut versions, mut next) = (Vec::new(), Some(KeyRange::all()));
    while let Some(range) = next {
        next = versions_in(index, &[segment].into(), range, &mut versions);
    }
    substitute_footer(versions)
}
