//! Copies the records of a backend file into a new store.
//!
//! Invariant: every record that has a key is copied, in order, or the import fails.

use crate::bbolt::Reader;
use crate::content::{ContentError, refused};
use crate::schema;
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::store::builder::StoreBuilder;

/// Records between two reports of progress.
const PROGRESS_RECORDS: u64 = 10_000;

/// A summary of the copied records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopiedRecords {
    /// Number of records.
    pub records: u64,
    /// The newest revision that the file names.
    pub revision: i64,
    /// The revision of the newest empty record that `--bump-revision` left; 0: none.
    pub bump_marker: i64,
}

/// Visits all records of a file in order. The callback gets the bucket's key, the revision, whether it is a deletion,
/// and the value.
pub(crate) fn each_record(
    reader: &Reader,
    mut each: impl FnMut(&[u8], Revision, bool, &[u8]) -> Result<(), ContentError>,
) -> Result<(), ContentError> {
    let Some(bucket) = reader.bucket(schema::KEY)? else { return refused(schema::KEY, "no such bucket") };
    let mut pairs = reader.pairs(&bucket)?;
    while let Some((key, value)) = pairs.next()? {
        let Some((revision, deletion)) = schema::parse_revision(key) else {
            return refused(schema::KEY, "a key that is no revision");
        };
        each(key, revision, deletion, value)?;
    }
    Ok(())
}

/// Appends all records of the file to a store that is being built. `progress` is told the count, now and then.
pub fn load_records(
    reader: &Reader,
    builder: &mut StoreBuilder,
    progress: &mut dyn FnMut(u64),
) -> Result<CopiedRecords, ContentError> {
    take_records(reader, progress, |revision, deletion, key_value| builder.append(revision, deletion, key_value))
}

/// Passes all records of the file to `append`, as [`StoreBuilder::append`] takes them.
pub fn take_records(
    reader: &Reader,
    progress: &mut dyn FnMut(u64),
    mut append: impl FnMut(Revision, bool, &[u8]) -> Result<(), DiskError>,
) -> Result<CopiedRecords, ContentError> {
    let mut taken = CopiedRecords::default();
    each_record(reader, |_, revision, deletion, value| {
        taken.revision = taken.revision.max(revision.main);
        // A restore that raised the revision left an empty value there: it marks the revision and holds no key.
        if value.is_empty() && !deletion {
            taken.bump_marker = revision.main;
            return Ok(());
        }
        append(revision, deletion, value)?;
        taken.records += 1;
        if taken.records.is_multiple_of(PROGRESS_RECORDS) {
            progress(taken.records);
        }
        Ok(())
    })?;
    Ok(taken)
}
