//! Yields the checksum of each record's payload in revision order, which is all that HashKV needs of a value.
//!
//! Decompressing all values would be most of the cost of a hash, so a compressed file lists these checksums, and its footer
//! has everything else.

use super::blocks::Blocks;
use super::footer::{Footer, FooterCursor};
use super::header::HEADER_BYTES;
use super::load::read_footer;
use super::segment::{Segment, StoredChecksum};
use crate::error::DiskError;
use crate::kv::encode::key_of;
use crate::kv::revision::Revision;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::vec::IntoIter;

/// Where the checksums of compressed values come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checksums {
    /// Every byte is read, so damage is found. The list is used only if the file is unchanged since its values were verified.
    Verified,
    /// The list in the file is used if it is intact.
    Listed,
}

/// A record with the checksum of its payload in place of the payload.
pub(crate) struct Payload {
    pub(crate) revision: Revision,
    pub(crate) deletion: bool,
    pub(crate) key: Bytes,
    pub(crate) checksum: u32,
    pub(crate) length: usize,
    /// The id of the record's segment, and its offset there.
    pub(crate) segment: u32,
    pub(crate) offset: u32,
    /// The bytes that were read to learn this.
    pub(crate) read_bytes: usize,
}

/// An iterator over the records that existed when it was created, including dead ones.
pub(crate) struct Payloads {
    /// The segments that are not begun, each with the offset at which its records ended.
    segments: VecDeque<(Arc<Segment>, u32)>,
    /// The segment that is being read, with its id.
    current: Option<(u32, Source)>,
    checksums: Checksums,
}

enum Source {
    Records { blocks: Blocks, stored: Option<StoredChecksum> },
    List { footer: Footer, cursor: FooterCursor, checksums: IntoIter<u32> },
}

impl Payloads {
    pub(super) fn new(segments: &[Arc<Segment>], checksums: Checksums) -> Self {
        let segments = segments.iter().map(|segment| (segment.clone(), segment.records_end())).collect();
        Self { segments, current: None, checksums }
    }
}

impl Iterator for Payloads {
    type Item = Result<Payload, DiskError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(payload) = self.current.as_mut().and_then(|(id, source)| source.next(*id)) {
                return Some(payload);
            }
            let (segment, end) = self.segments.pop_front()?;
            self.current = Some((segment.id(), Source::of(segment, end, self.checksums)));
        }
    }
}

impl Source {
    fn of(segment: Arc<Segment>, end: u32, checksums: Checksums) -> Self {
        // Of a segment that has grown since the iteration began only a part is read, which proves nothing about the file.
        let stored = (checksums == Checksums::Verified).then(|| segment.read_stored_checksum()).flatten();
        let stored = stored.filter(|_| end == segment.records_end());
        let is_trusted = checksums == Checksums::Listed || stored.as_ref().is_some_and(StoredChecksum::proves_intact);

        let list = if is_trusted { Self::list_of(&segment) } else { None };
        list.unwrap_or_else(|| Self::Records { blocks: Blocks::new(segment, HEADER_BYTES, end.into()), stored })
    }

    /// Returns `None` unless the segment is compressed, and its list and footer are intact.
    fn list_of(segment: &Segment) -> Option<Self> {
        let checksums = segment.compressed()?.read_checksums()?;
        let footer = read_footer(segment).ok()?.filter(|footer| footer.count as usize == checksums.len())?;
        Some(Self::List { footer, cursor: FooterCursor::new(HEADER_BYTES), checksums: checksums.into_iter() })
    }

    fn next(&mut self, segment: u32) -> Option<Result<Payload, DiskError>> {
        match self {
            Self::Records { blocks, stored } => match blocks.next() {
                Some(Ok(record)) => Some(Ok(Payload {
                    revision: record.parts.revision,
                    deletion: record.parts.deletion,
                    key: Bytes::copy_from_slice(key_of(record.payload())),
                    checksum: crc32c::crc32c(record.payload()),
                    length: record.payload().len(),
                    segment,
                    offset: record.offset,
                    read_bytes: record.bytes.len(),
                })),
                Some(Err(error)) => {
                    *stored = None;
                    Some(Err(error))
                }
                None => {
                    stored.take().inspect(StoredChecksum::confirm);
                    None
                }
            },
            Self::List { footer, cursor, checksums } => {
                let (entry, checksum) = (cursor.next(&footer.entries)?, checksums.next()?);
                Some(Ok(Payload {
                    revision: entry.revision,
                    deletion: entry.deletion,
                    key: Bytes::copy_from_slice(entry.fields.key),
                    checksum,
                    length: entry.location(segment).key_value_bytes(),
                    segment,
                    offset: entry.offset,
                    read_bytes: entry.fields.key.len(),
                }))
            }
        }
    }
}
