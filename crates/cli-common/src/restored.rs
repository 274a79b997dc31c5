//! A temporary store that is restored from a continuous backup, in order to verify, read or export it.
//!
//! Its files have no names, so no decrypted data outlives the process, however that ends. `utl` restores a member's permanent directory.

use crate::new_member::path;
use crate::point::{Point, now_s, since_1970};
use crate::progress::Progress;
use anyhow::Context;
use quorate_backup::key::Key;
use quorate_backup::restore::{BackupReader, ReachedPoint, ReadError};
use quorate_backup::restore_plan::Selector;
use quorate_backup::target::{Target, TargetError};
use quorate_backup_storage::{Purpose, open};
use quorate_datadir::disk::UnnamedDisk;
use quorate_datadir::from_backup::{RestoreError, RestoreOutcome, RestorePoint};
use quorate_datadir::layout::{REVISION_LOG, STORE};
use quorate_etcd_files::export::Export;
use quorate_go_compat::flags::{Flag, Hint, Kind, Values};
use quorate_go_compat::user_file;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_store::error::Error;
use quorate_store::storage::disk::Disk;
use quorate_store::store::{Store, StoreConfig};
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

pub const BACKUP: Flag = Flag::new(
    "backup",
    Kind::Text,
    "URL of a continuous backup from which to read values that the cluster has compacted",
);
/// The flag that selects a backup series. It has another name here, because `get` already has etcdctl's `--order`.
pub const BACKUP_SERIES: Flag = Flag::new(
    "backup-order",
    Kind::Text,
    "Name of a backup series or its beginning, as `quorate backup list` shows it, if several clusters share the destination",
);
pub const KEY_FILE: Flag =
    Flag::new("key-file", Kind::Text, "The members' --quorate-backup-key-file, if the backup is encrypted")
        .with_hint(Hint::File);

impl From<Point> for Target {
    fn from(point: Point) -> Self {
        match point {
            Point::Revision(revision) => Self::Revision(revision),
            Point::Time { unix_s } => Self::Time(unix_s),
        }
    }
}

/// Returns the restore point that `--to` names.
pub fn target(text: &str) -> Result<Target, TargetError> {
    Target::parse(text, since_1970())
}

/// The key of `--key-file`, if it is given.
pub fn key(values: &Values) -> anyhow::Result<Option<Key>> {
    let file = values.text("key-file");
    if file.is_empty() {
        return Ok(None);
    }
    let contents = user_file::read_bytes(path(file)).with_context(|| format!("open {file}"))?;
    Key::of(&contents).map(Some).map_err(|reason| anyhow::anyhow!("{file}: {reason}"))
}

/// Opens a backup, and finds the objects from which a restore point is restored. `series` is the value of the flag `--order`: the
/// beginning of the name of a backup series, or empty for any series.
pub fn find(url: &str, series: &str, target: Target, key: Option<Key>) -> Result<RestorePoint, RestoreError> {
    find_with(url, Selector { series_prefix: series.to_owned(), ..Selector::new(target, now_s()) }, key)
}

/// Works like [`find`], with the flags of `ctl`'s commands.
pub async fn find_by_flags(target: Target, values: &Values) -> anyhow::Result<RestorePoint> {
    let (url, key) = (values.text("backup").to_owned(), key(values)?);
    let series_prefix = values.text("backup-order").to_owned();
    let selector = Selector { series_prefix, series_flag: "--backup-order", ..Selector::new(target, now_s()) };
    Ok(tokio::task::spawn_blocking(move || find_with(&url, selector, key)).await??)
}

fn find_with(url: &str, selector: Selector, key: Option<Key>) -> Result<RestorePoint, RestoreError> {
    RestorePoint::find(Box::new(open(url, Purpose::Read)?), selector, key)
}

/// Prints the warnings of a restore.
pub fn print_notes(outcome: &RestoreOutcome) {
    outcome.notes().iter().for_each(|note| eprintln!("{note}"));
}

/// The size of one write to an exported file.
const CHUNK_BYTES: usize = 1 << 20;

/// A restored store in unnamed temporary files.
pub struct Restored {
    store: Store,
}

impl Restored {
    /// Restores a point in time for one of `ctl`'s commands.
    pub async fn at(target: Target, values: &Values) -> anyhow::Result<(Self, RestoreOutcome)> {
        let mut found = find_by_flags(target, values).await?;
        Ok(tokio::task::spawn_blocking(move || Self::of(&mut found)).await??)
    }

    /// Restores what was found.
    pub fn of(found: &mut RestorePoint) -> Result<(Self, RestoreOutcome), RestoreError> {
        found.restore(&mut |note| eprintln!("{note}"), |source| {
            let mut progress = Progress::of_bytes();
            Ok(Self::restore_into_temp(source, &mut |bytes| progress.update_with_total(bytes, source.base().bytes))?)
        })
    }

    /// Restores the plan of one reader, and tries no other objects.
    pub fn restore_into_temp(
        source: &BackupReader<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Self, ReachedPoint), ReadError> {
        let disk: Arc<dyn Disk> = Arc::new(UnnamedDisk::default());
        let (store, reached) = source.restore(disk, STORE, StoreConfig { revlog: REVISION_LOG }, progress)?;
        Ok((Self { store }, reached))
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Answers as a server would.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let reply = self.store.reader().range(request)?;
        let header = Some(ResponseHeader { revision: reply.revision, ..Default::default() });
        Ok(RangeResponse { header, kvs: reply.items.decode()?, more: reply.more, count: reply.count })
    }

    /// Writes etcd's snapshot file.
    pub fn export(&self, path: &Path) -> anyhow::Result<()> {
        let written = self.write(path);
        if written.is_err() {
            let _ = std::fs::remove_file(path);
        }
        written
    }

    fn write(&self, path: &Path) -> anyhow::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let mut export = Export::new(&self.store.point_in_time())?;
        while let Some(chunk) = export.next(CHUNK_BYTES)? {
            file.write_all(&chunk)?;
        }
        file.write_all(&export.sum())?;
        Ok(file.sync_all()?)
    }
}
