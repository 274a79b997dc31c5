//! A store restored from a continuous backup that nobody keeps: to compare with, to take values from, or to be written in another
//! format.
//!
//! Not here: a member's folder (`utl`). The invariant: its folder goes when it does.

use crate::new_member::path;
use crate::point::Point;
use crate::progress::Progress;
use anyhow::Context;
use quorate_backend::export::Export;
use quorate_backup::base::ReadError;
use quorate_backup::catalog::{Plan, Target, plan};
use quorate_backup::depot::{Depot, Listed};
use quorate_backup::key::Key;
use quorate_backup::piece::PieceError;
use quorate_backup::restore::{Reached, Source};
use quorate_depot::{Objects, Purpose, open};
use quorate_folder::disk::{Durability, RealDisk};
use quorate_folder::layout::{REVISION_LOG, STORE};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_store::disk::Disk;
use quorate_store::error::Error;
use quorate_store::store::{Store, StoreConfig};
use quorate_text::flags::{Flag, Hint, Kind, Values};
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) const BACKUP: Flag = Flag::new(
    "backup",
    Kind::Text,
    "URL of a continuous backup that has the values, where the cluster has none any more",
);
pub(crate) const KEY_FILE: Flag =
    Flag::new("key-file", Kind::Text, "The members' --quorate-backup-key-file, if the backup is encrypted")
        .offering(Hint::File);

impl From<Point> for Target {
    fn from(point: Point) -> Self {
        match point {
            Point::Revision(revision) => Self::Revision(revision),
            Point::Time { unix_s } => Self::Time(unix_s),
        }
    }
}

/// The moment that `--to` names.
pub(crate) fn target(text: &str) -> Result<Target, String> {
    if text == "end" { Ok(Target::End) } else { Point::read(text).map(Target::from) }
}

/// The key of `--key-file`, if it is given.
pub(crate) fn key(values: &Values) -> anyhow::Result<Option<Key>> {
    let file = values.text("key-file");
    if file.is_empty() {
        return Ok(None);
    }
    let contents = std::fs::read(path(file)).with_context(|| format!("open {file}"))?;
    Key::of(&contents).map(Some).map_err(|reason| anyhow::anyhow!("{file}: {reason}"))
}

/// A moment that was found in a backup.
pub(crate) struct Found {
    depot: Objects,
    listed: Vec<Listed>,
    key: Option<Key>,
    plan: Plan,
    /// Whether what other members had is no reason to stop.
    pub(crate) accepts_differences: bool,
}

impl Found {
    /// Opens a backup, and finds what a moment is restored from. `order`: the beginning of an order's name; empty: any.
    pub(crate) fn find(url: &str, order: &str, target: Target, key: Option<Key>) -> anyhow::Result<Self> {
        let depot = open(url, Purpose::Read)?;
        let listed = depot.list("")?;
        let plan = plan(&listed, order, target).map_err(anyhow::Error::msg)?;
        Ok(Self { depot, listed, key, plan, accepts_differences: false })
    }

    /// Restores in one way or another: `attempt` is told the length of the copy that it begins with. Where that copy is damaged, or
    /// leads to another store than the members had, the one before it takes its place.
    pub(crate) fn restore<T>(
        mut self,
        mut attempt: impl FnMut(&Source<'_>, u64) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        loop {
            let source = Source::new(&self.depot, self.key.clone(), self.plan.clone());
            let source = source.accepting_differences(self.accepts_differences);
            let error = match attempt(&source, self.plan.base.bytes) {
                Ok(restored) => return Ok(restored),
                Err(error) => error,
            };
            let is_damaged =
                matches!(error.downcast_ref(), Some(ReadError::Differs(_) | ReadError::Piece(PieceError::Damaged(_))));
            let older = if is_damaged { self.plan.from_older_copy(&self.listed) } else { None };
            let Some(older) = older else { return Err(error) };
            eprintln!("{error:#}; trying an older copy of the store");
            self.plan = older;
        }
    }
}

/// Written at once of a file, bytes.
const PIECE_BYTES: usize = 1 << 20;

/// The store, and its folder, which goes with it.
pub(crate) struct Restored {
    store: Store,
    _folder: Folder,
}

struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Restored {
    /// Restores a moment for one of `ctl`'s commands.
    pub(crate) async fn at(target: Target, values: &Values) -> anyhow::Result<(Self, Reached)> {
        let (url, key) = (values.text("backup").to_owned(), key(values)?);
        tokio::task::spawn_blocking(move || Self::of(Found::find(&url, "", target, key)?)).await?
    }

    /// Restores what was found.
    pub(crate) fn of(found: Found) -> anyhow::Result<(Self, Reached)> {
        found.restore(|source, base_bytes| {
            let mut progress = Progress::of_bytes();
            Self::fill(source, &mut |bytes| progress.tell_of(bytes, base_bytes))
        })
    }

    fn fill(source: &Source<'_>, progress: &mut dyn FnMut(u64)) -> anyhow::Result<(Self, Reached)> {
        let name = format!("quorate-backup-{}-{:08x}", std::process::id(), rand::random::<u32>());
        let folder = Folder(std::env::temp_dir().join(name));
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(&folder.0, Durability::Unsynced));
        let (store, reached) = source.restore(disk, STORE, StoreConfig { revlog: REVISION_LOG }, progress)?;
        Ok((Self { store, _folder: folder }, reached))
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Answers as a server would.
    pub(crate) fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let reply = self.store.reader().range(request)?;
        let header = Some(ResponseHeader { revision: reply.revision, ..Default::default() });
        Ok(RangeResponse { header, kvs: reply.items.decode()?, more: reply.more, count: reply.count })
    }

    /// Writes etcd's snapshot file.
    pub(crate) fn export(&self, path: &Path) -> anyhow::Result<()> {
        let written = self.write(path);
        if written.is_err() {
            let _ = std::fs::remove_file(path);
        }
        written
    }

    fn write(&self, path: &Path) -> anyhow::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let mut export = Export::new(&self.store.moment())?;
        while let Some(piece) = export.next(PIECE_BYTES)? {
            file.write_all(&piece)?;
        }
        file.write_all(&export.sum())?;
        Ok(file.sync_all()?)
    }
}
