//! The names of objects. A name describes the content, so a restore can be planned from a listing.
//!
//! ```text
//! 2026-12-24T10-15-00.000-5eed5eed5eed5eed/             one series: when it began, and its id
//!     manifest                                           whose series it is, and how far it goes
//!     base/INDEX-REVISION-TIME                           a full copy of the store after an entry
//!     log/FIRST-LAST-REVISION-TIME                       entries; revision 0: not known
//! replaced/TIMELINE                                      the notice that a recovery has replaced a timeline
//! replaced/TIMELINE.*                                    the claim before it, the answer, and receipts
//! ```
//!
//! Numbers have twenty digits, so that names sort as numbers do. Times are seconds since 1970, rounded down, and taken
//! after the newest change inside.

use quorate_go_compat::Timestamp;
use quorate_proto::quoratepb::BackupSeries;

/// The directory of the notices for replaced timelines.
pub const NOTICES: &str = "replaced";
const BASE: &str = "base";
const LOG: &str = "log";
const DIGITS: usize = 20;

/// The name of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseName {
    /// Index of the last log entry that this base contains.
    pub index: u64,
    /// The newest revision in it.
    pub revision: i64,
    /// When it was made, s since 1970.
    pub unix_s: i64,
}

/// The name of an object with log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogName {
    /// Its first entry.
    pub first: u64,
    /// Its last entry.
    pub last: u64,
    /// The store's revision after the last entry; 0 if it is unknown.
    pub revision: i64,
    /// When it was uploaded, s since 1970.
    pub unix_s: i64,
}

/// The kind of an object, as its name tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectName {
    /// A base.
    Base(BaseName),
    /// A part of the log.
    Log(LogName),
}

/// The directory of a series.
pub fn directory(series: &BackupSeries) -> String {
    format!("{}-{:016x}", Timestamp::of_unix_s(series.unix_s).for_file_name(), series.series_id)
}

/// Returns the lineage of a series. A series of release 0.2.0 has none recorded, and begins its own.
pub fn lineage(series: &BackupSeries) -> u64 {
    if series.lineage == 0 { series.series_id } else { series.lineage }
}

/// The name of a series' manifest.
pub fn manifest(directory: &str) -> String {
    format!("{directory}/manifest")
}

/// The name of the probe object, which asks a series' uploader for a sign of life.
pub(crate) fn probe(directory: &str) -> String {
    format!("{directory}/trial/knock")
}

/// The name of the notice that a recovery has replaced a timeline.
pub fn notice(timeline: u64) -> String {
    format!("{NOTICES}/{timeline:016x}")
}

/// Parses the series' id from a directory's name. Returns `None` if the directory is not that of a series.
pub fn series_id_of(directory: &str) -> Option<u64> {
    let (begun, series_id) = directory.rsplit_once('-')?;
    let is_run = series_id.len() == 16 && Timestamp::is_for_file_name(begun);
    is_run.then(|| u64::from_str_radix(series_id, 16).ok())?
}

impl ObjectName {
    /// The object's whole name in the directory of a series.
    pub fn path(self, directory: &str) -> String {
        match self {
            Self::Base(BaseName { index, revision, unix_s }) => {
                format!("{directory}/{BASE}/{index:020}-{revision:020}-{unix_s:020}")
            }
            Self::Log(LogName { first, last, revision, unix_s }) => {
                format!("{directory}/{LOG}/{first:020}-{last:020}-{revision:020}-{unix_s:020}")
            }
        }
    }

    /// Parses a path into the series' directory and the object's name. Returns `None` unless it names a base or a log object.
    pub fn parse(path: &str) -> Option<(&str, Self)> {
        let mut parts = path.splitn(3, '/');
        let (directory, kind, name) = (parts.next()?, parts.next()?, parts.next()?);
        series_id_of(directory)?;
        let numbers: Vec<u64> = name.split('-').map(number).collect::<Option<_>>()?;
        let signed = |number: u64| i64::try_from(number).ok();
        let name = match (kind, &numbers[..]) {
            (BASE, &[index, revision, unix_s]) => {
                Self::Base(BaseName { index, revision: signed(revision)?, unix_s: signed(unix_s)? })
            }
            (LOG, &[first, last, revision, unix_s]) if first <= last => {
                Self::Log(LogName { first, last, revision: signed(revision)?, unix_s: signed(unix_s)? })
            }
            _ => return None,
        };
        Some((directory, name))
    }
}

fn number(digits: &str) -> Option<u64> {
    let is_number = digits.len() == DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_were_written_and_others_are_left_alone() {
        let series = BackupSeries { series_id: 0xab, unix_s: 1_795_271_401, ..BackupSeries::default() };
        let directory = directory(&series);
        assert_eq!(
            (directory.as_str(), series_id_of(&directory)),
            ("2026-11-21T14-30-01.000-00000000000000ab", Some(0xab))
        );
        let base = ObjectName::Base(BaseName { index: 7, revision: 3, unix_s: 9 });
        let log = ObjectName::Log(LogName { first: 8, last: u64::MAX, revision: 0, unix_s: 10 });
        for name in [base, log] {
            let path = name.path(&directory);
            assert_eq!(ObjectName::parse(&path), Some((directory.as_str(), name)), "{path}");
        }
        let path = log.path(&directory);
        for other in ["", "a/b/c", "notes.txt", &path[1..], &path[..path.len() - 1], &path.replace("log", "LOG")] {
            assert_eq!(ObjectName::parse(other), None, "{other}");
        }
    }
}
