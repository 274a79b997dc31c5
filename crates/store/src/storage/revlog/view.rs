//! An immutable list of segments for readers, which can be scanned in revision order or searched by segment id.
//!
//! The writer creates a new view whenever the list changes. Segments that a rewrite has replaced are not part of the
//! order, but remain readable by location until they are deleted.

use super::payloads::{Checksums, Payloads};
use super::record::{Location, Record};
use super::records::Records;
use super::segment::{Segment, segment_path};
use crate::error::DiskError;
use bytes::BufMut;
use prost::encoding::encode_varint;
use quorate_proto::quoratepb::SegmentRef;
use std::sync::Arc;

/// The segments of the log at one moment. Readers share it and never wait for the writer.
///
/// A location must be read through a view that is at least as new as the location. After a rewrite, new views can still
/// read the old locations until `RevLog::checkpointed` deletes the old files. An older view can read them for as long
/// as it is held.
pub struct SegmentSet {
    directory: String,
    ordered: Vec<Arc<Segment>>,
    by_id: Vec<Arc<Segment>>,
}

impl SegmentSet {
    /// Creates a view. `ordered` must be in revision order. The `retired` segments are readable only by location.
    pub(crate) fn new(
        directory: &str,
        ordered: Vec<Arc<Segment>>,
        retired: impl IntoIterator<Item = Arc<Segment>>,
    ) -> Arc<Self> {
        let mut by_id: Vec<_> = ordered.iter().cloned().chain(retired).collect();
        by_id.sort_by_key(|segment| segment.id());
        Arc::new(Self { directory: directory.to_string(), ordered, by_id })
    }

    /// Returns a view without segments.
    #[cfg(test)]
    pub(crate) fn none() -> Arc<Self> {
        Self::new("", Vec::new(), [])
    }

    /// Reads and verifies one record.
    pub fn read(&self, location: Location) -> Result<Record, DiskError> {
        self.segment_at(location)?.read_record(location)
    }

    /// Reads and verifies one record, and appends its key-value to `out` as the protobuf field `tag`. The record is read
    /// straight into `out`, which needs [`super::RECORD_HEAD_BYTES_MAX`] bytes of spare capacity for that, or grows.
    pub(crate) fn read_as_field(&self, location: Location, tag: u8, out: &mut Vec<u8>) -> Result<(), DiskError> {
        let start = out.len();
        let payload = self.segment_at(location)?.read_record_appending(location, out)?.payload;

        // The field's tag and length are shorter than the head of any record.
        let mut head = &mut out[start..start + payload.start];
        head.put_u8(tag);
        encode_varint(payload.len() as u64, &mut head);
        let (unused, payload_start) = (head.len(), start + payload.start);
        out.drain(payload_start - unused..payload_start);
        Ok(())
    }

    fn segment_at(&self, location: Location) -> Result<&Arc<Segment>, DiskError> {
        self.segment(location.segment).ok_or_else(|| {
            DiskError::corrupt(
                segment_path(&self.directory, location.segment),
                location.offset.into(),
                "a record is looked for in a segment that is not in this view",
            )
        })
    }

    /// Returns the records from main revision `from` on, in order. Records that are appended after this call are not
    /// included.
    pub fn scan(self: &Arc<Self>, from: i64) -> Records {
        Records::from_revision(&self.ordered, from)
    }

    /// Returns the records of `references` that are not dead. They must have been listed when this view was taken.
    pub(crate) fn live_records(&self, references: &[SegmentRef]) -> Result<Records, DiskError> {
        Records::new(references, |id| self.segment(id))
    }

    /// Returns the checksums of the payloads of all records, in order.
    pub(crate) fn payloads(&self, checksums: Checksums) -> Payloads {
        Payloads::new(&self.ordered, checksums)
    }

    /// Returns the directory of the segment files.
    pub(crate) fn directory(&self) -> &str {
        &self.directory
    }

    /// Returns the segments in revision order.
    pub(crate) fn ordered(&self) -> &[Arc<Segment>] {
        &self.ordered
    }

    /// Returns the segments in which a read found damage that has not been dealt with yet.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.by_id.iter().filter(|segment| segment.condition().is_suspect())
    }

    /// Returns whether this view holds a deleted file open, which prevents its disk space from being freed.
    pub(crate) fn keeps_deleted_files(&self) -> bool {
        self.by_id.iter().any(|segment| segment.is_deleted())
    }

    pub(crate) fn segment(&self, id: u32) -> Option<&Arc<Segment>> {
        self.by_id.binary_search_by_key(&id, |segment| segment.id()).ok().map(|position| &self.by_id[position])
    }
}
