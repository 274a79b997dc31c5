//! Copies a file without its unused pages.

use super::{BucketPairs, FileError, Measure, Pairs, Reader, Writer};
use bytes::Bytes;
use std::io::Write;

/// The size of one write.
const CHUNK_BYTES: usize = 1 << 20;

impl BucketPairs for Pairs<'_> {
    type Error = FileError;

    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, FileError> {
        Ok(Pairs::next(self)?.map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
    }
}

/// Writes all buckets to `target`, and returns the length. The source must not change meanwhile.
pub fn compact(source: &Reader, target: &mut dyn Write) -> Result<u64, FileError> {
    source.check()?;
    let (mut measure, mut buckets) = (Measure::default(), Vec::new());
    for bucket in source.buckets()? {
        let mut pairs = source.pairs(&bucket)?;
        while let Some((key, value)) = pairs.next()? {
            measure.pair(key, value.len());
        }
        measure.end_bucket(&bucket.name);
        buckets.push((bucket.name.clone(), source.pairs(&bucket)?));
    }
    let layout = measure.finish();
    let mut writer = Writer::new(layout, buckets);
    while let Some(chunk) = writer.next(CHUNK_BYTES)? {
        target.write_all(&chunk)?;
    }
    Ok(layout.bytes())
}
