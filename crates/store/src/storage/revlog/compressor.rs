//! Writes the compressed copy of a sealed segment. The work is slow and does not borrow the log, so any thread may do it.
//!
//! A few samples decide whether the segment is worth compressing, so values that do not shrink cost nearly nothing. The
//! samples also become the file's dictionary: values of one kind, such as pods, have more in common with each other
//! than within themselves.
//!
//! The copy is synced and read back before it may replace the plain file.

use super::blocks::Blocks;
use super::compressed::CompressedFile;
use super::directory::{Directory, Frame};
use super::footer::{Footer, FooterCursor};
use super::header::HEADER_BYTES;
use super::load::read_footer;
use super::record::{Location, value_range};
use super::segment::Segment;
use crate::error::DiskError;
use crate::storage::disk::{Disk, DiskFile, has_free_space};
use std::io;
use std::sync::Arc;
use zstd_safe::{CCtx, CParameter, CompressionLevel, DictAttachPref, compress_bound};

/// Shorter values stay as they are. Each frame costs about a microsecond and twenty bytes, whatever its size.
const VALUE_BYTES_MIN: usize = 384;
/// Longer values stay as they are too. The dictionary hardly helps them, so decompression would be most of the cost of a read.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// A segment or a value is compressed only if that saves at least one in this many of its bytes.
const SAVED_PART: usize = 8;
/// A negative level needs no Huffman tables, which take longer to build than a small frame takes to decode.
const LEVEL: CompressionLevel = -1;
const SAMPLES: u64 = 32;
/// The most bytes of one value that are sampled.
const SAMPLE_BYTES_MAX: usize = 16 << 10;
/// The dictionary stays in memory, so it may take only one in this many bytes of its segment: 32 KiB of 16 MiB.
const DICTIONARY_PART: u64 = 512;
/// A sample joins the dictionary unless the dictionary already shrinks it by this factor.
const KNOWN_FACTOR: usize = 8;
/// The bytes that are written or compared at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// The task to compress one segment.
pub struct Compression {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) segment: Arc<Segment>,
    /// The task gives up when less than this is free on the disk.
    pub(super) margin_bytes: u64,
}

/// The result of a [`Compression`].
pub struct Compressed {
    pub(super) segment: Arc<Segment>,
    /// The durable copy, or `None` if the segment does not shrink enough.
    pub(super) copy: Result<Option<CompressedFile>, DiskError>,
}

/// Returns the path of a segment's compressed copy until it replaces the segment's file.
pub(super) fn copy_path(segment: &Segment) -> String {
    format!("{}.new", segment.path())
}

impl Compression {
    /// Writes the copy beside the segment's file.
    pub fn run(self) -> Compressed {
        Compressed { copy: self.write_copy(), segment: self.segment }
    }

    fn write_copy(&self) -> Result<Option<CompressedFile>, DiskError> {
        let segment = &self.segment;
        let Ok(segment_bytes) = u32::try_from(segment.length()) else { return Ok(None) };
        let Some(footer) = read_footer(segment)? else { return Ok(None) };
        let Survey { samples, frames_max } = Survey::of(segment, &footer);
        let Some(dictionary) = self.make_dictionary(&samples)? else { return Ok(None) };

        let path = copy_path(segment);
        let io = |error: io::Error| DiskError::io(&path, error);
        let encoded_bytes = Directory::bytes_for(&dictionary, frames_max) as u32;
        let directory =
            Directory { encoded_bytes, segment_bytes, records: footer.count, dictionary, frames: Vec::new() };
        let mut writer = Writer::new(self.disk.create(&path).map_err(io)?, directory);

        // Store the header, the records and the footer.
        let mut checksums = Vec::new();
        let mut blocks = Blocks::new(segment.clone(), HEADER_BYTES, footer.records_end.into());
        writer.store(&segment.read(0, HEADER_BYTES as usize)?);
        // The stored checksum will replace a part of the header, so the comparison begins after it.
        writer.checksum = 0;
        while let Some(record) = blocks.next() {
            let record = record?;
            let (head, payload) = record.bytes.split_at(record.parts.payload.start);
            checksums.push(crc32c::crc32c(payload));
            writer.store(head);
            writer.store_payload(payload);
            if writer.buffer.len() >= CHUNK_BYTES {
                self.write_chunk(&mut writer).map_err(io)?;
            }
        }
        writer.store(&segment.read(footer.records_end.into(), (segment_bytes - footer.records_end) as usize)?);
        self.write_chunk(&mut writer).map_err(io)?;

        if checksums.len() != footer.count as usize || writer.directory.frames.len() > frames_max {
            return Err(segment.corrupt(footer.records_end.into(), "a footer that does not belong to the records"));
        }
        writer.directory.frames.shrink_to_fit();
        let copy = CompressedFile::new(writer.file, writer.directory);
        if !saves_enough(segment_bytes as usize, copy.file_bytes() as usize) {
            return Ok(None);
        }
        copy.write_checksums(&checksums).map_err(io)?;
        copy.write_stored_checksum().map_err(io)?;
        copy.write_ends(segment.id()).map_err(io)?;

        if !self.reads_back(&copy, writer.checksum).map_err(io)? {
            return Err(io(io::Error::other("the compressed copy does not read back as it was written")));
        }
        Ok(Some(copy))
    }

    /// Writes what the writer has buffered, if that leaves the margin free.
    fn write_chunk(&self, writer: &mut Writer) -> io::Result<()> {
        if !has_free_space(&*self.disk, self.margin_bytes + writer.buffer.len() as u64) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        writer.flush()
    }

    /// Builds a dictionary from samples. Returns `None` if the samples predict that the segment shrinks too little.
    fn make_dictionary(&self, samples: &[Sample]) -> Result<Option<Vec<u8>>, DiskError> {
        let dictionary_bytes = (self.segment.length() / DICTIONARY_PART) as usize;
        // The first byte keeps zstd from taking a client's value for the magic number of a trained dictionary.
        let mut dictionary = vec![0];
        let (mut context, mut frame) = (CCtx::create(), Vec::with_capacity(compress_bound(SAMPLE_BYTES_MAX)));
        let mut saved_bytes = 0;

        for &Sample { location, share_bytes } in samples {
            let payload = self.segment.read_record(location)?.key_value;
            let value = &payload[value_range(&payload)];
            if !has_compressed_size(value) {
                continue;
            }

            let sample = &value[..value.len().min(SAMPLE_BYTES_MAX)];
            let stored = context.compress_using_dict(&mut frame, sample, &dictionary, LEVEL).unwrap_or(sample.len());
            let value_share = share_bytes * value.len() as u64 / u64::from(location.length);
            saved_bytes += value_share * sample.len().saturating_sub(stored) as u64 / sample.len() as u64;
            if stored * KNOWN_FACTOR > sample.len() {
                let capacity = dictionary_bytes.saturating_sub(dictionary.len());
                dictionary.extend_from_slice(&sample[..sample.len().min(capacity)]);
            }
        }

        dictionary.shrink_to_fit();
        Ok((saved_bytes * SAVED_PART as u64 >= self.segment.length()).then_some(dictionary))
    }

    /// Returns whether the copy has both directories, and after its header reads as the bytes whose CRC-32C is `checksum`.
    fn reads_back(&self, copy: &CompressedFile, checksum: u32) -> io::Result<bool> {
        let (mut chunk, mut offset, mut found) = (vec![0; CHUNK_BYTES + VALUE_BYTES_MAX], HEADER_BYTES.into(), 0);
        while offset < copy.segment_bytes() {
            let end = copy.end_of_frame_around(offset + CHUNK_BYTES as u64);
            let length = copy.read_at(&mut chunk[..(end - offset) as usize], offset)?;
            found = crc32c::crc32c_append(found, &chunk[..length]);
            offset = end;
        }
        Ok(found == checksum && copy.wrong_ends(self.segment.id())?.is_empty())
    }
}

fn has_compressed_size(value: &[u8]) -> bool {
    (VALUE_BYTES_MIN..=VALUE_BYTES_MAX).contains(&value.len())
}

fn saves_enough(bytes: usize, stored_bytes: usize) -> bool {
    stored_bytes <= bytes - bytes.div_ceil(SAVED_PART)
}

/// What the footer tells about a segment's long values.
struct Survey {
    samples: Vec<Sample>,
    /// An upper bound on the number of frames.
    frames_max: usize,
}

/// A record that stands for a part of the segment.
struct Sample {
    location: Location,
    share_bytes: u64,
}

impl Survey {
    /// Takes the records at evenly spaced offsets as samples, so each kind of value is sampled by its share of the bytes.
    fn of(segment: &Segment, footer: &Footer) -> Self {
        let spacing = segment.record_bytes().div_ceil(SAMPLES).max(1);
        let points_before = |offset: u32| (u64::from(offset - HEADER_BYTES) + spacing / 2) / spacing;

        let mut survey = Self { samples: Vec::new(), frames_max: 0 };
        let mut cursor = FooterCursor::new(HEADER_BYTES);
        while let Some(entry) = cursor.next(&footer.entries) {
            let location = entry.location(segment.id());
            if location.key_value_bytes() < VALUE_BYTES_MIN {
                continue;
            }
            survey.frames_max += 1;
            let points = points_before(cursor.offset()) - points_before(location.offset);
            if points > 0 {
                survey.samples.push(Sample { location, share_bytes: points * spacing });
            }
        }
        survey
    }
}

/// Writes the stored bytes of a file, and lists their frames.
struct Writer {
    file: Arc<dyn DiskFile>,
    directory: Directory,
    context: CCtx<'static>,
    frame: Vec<u8>,
    /// Stored bytes that are not written yet. They follow the first `written` ones.
    buffer: Vec<u8>,
    written: u32,
    /// The number of the segment's bytes so far, and the CRC-32C of those after the header.
    taken: u32,
    checksum: u32,
}

impl Writer {
    fn new(file: Arc<dyn DiskFile>, directory: Directory) -> Self {
        // By default zstd copies the dictionary's tables for each value above 8 KiB, which takes a third of the time.
        let mut context = CCtx::create();
        for parameter in [CParameter::CompressionLevel(LEVEL), CParameter::ForceAttachDict(DictAttachPref::ForceAttach)]
        {
            context.set_parameter(parameter).expect("the parameter is within its bounds");
        }
        context.load_dictionary(&directory.dictionary).expect("any bytes are a dictionary");

        Self {
            file,
            directory,
            context,
            frame: Vec::with_capacity(compress_bound(VALUE_BYTES_MAX)),
            buffer: Vec::new(),
            written: 0,
            taken: 0,
            checksum: 0,
        }
    }

    fn take(&mut self, bytes: &[u8]) {
        self.taken += bytes.len() as u32;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }

    /// Stores the next bytes of the segment as they are.
    fn store(&mut self, bytes: &[u8]) {
        self.take(bytes);
        self.buffer.extend_from_slice(bytes);
    }

    /// Stores a payload. Its key and revisions are not compressed, so they remain readable if the value is damaged.
    fn store_payload(&mut self, payload: &[u8]) {
        let value = value_range(payload);
        self.store(&payload[..value.start]);
        self.store_compressed(&payload[value.clone()]);
        self.store(&payload[value.end..]);
    }

    /// Stores the next bytes of the segment as a frame if they shrink enough, and otherwise as they are.
    fn store_compressed(&mut self, bytes: &[u8]) {
        let shrinks = has_compressed_size(bytes)
            && self.context.compress2(&mut self.frame, bytes).is_ok()
            && saves_enough(bytes.len(), self.frame.len());
        if !shrinks {
            return self.store(bytes);
        }

        let start = self.taken;
        self.take(bytes);
        self.buffer.extend_from_slice(&self.frame);
        let stored_end = self.written + self.buffer.len() as u32;
        self.directory.frames.push(Frame { start, end: self.taken, stored_end });
    }

    fn flush(&mut self) -> io::Result<()> {
        let start = u64::from(HEADER_BYTES + self.directory.encoded_bytes);
        self.file.write_at(&self.buffer, start + u64::from(self.written))?;
        self.written += self.buffer.len() as u32;
        self.buffer.clear();
        Ok(())
    }
}
