//! Replaces the snapshot at `member/snap/db` while the member runs. [`crate::placeholder`] says why it is there.
//!
//! Invariants: the path always has a whole file, the guard names a snapshot before it takes the path, and a file that someone else
//! has put there is never replaced.

use super::HeldDirectories;
use crate::disk::{RealDisk, free_bytes};
use crate::placeholder::{self, FINAL, GUARD};
use crate::switch::unless_absent;
use anyhow::ensure;
use quorate_etcd_files::export::Export;
use quorate_store::storage::disk::Disk;
use quorate_store::storage::export::PointInTime;
use rustix::fs::OFlags;
use std::fs::File;
use std::io::{self, Write};
use std::time::SystemTime;

const SNAPSHOT: &str = "snap/db";
/// It lies outside of `snap`, which backup jobs copy as a whole.
const TEMPORARY: &str = "snapshot.new";
/// Each chunk is synced, so that a sync of the log never waits for much of the snapshot.
const CHUNK_BYTES: usize = 2 << 20;
/// The free space that a new snapshot leaves for the log and the reserve.
const MARGIN_BYTES: u64 = 128 << 20;
/// With less free space than this, the member needs the space of its snapshot.
const SHORTAGE_BYTES: u64 = 32 << 20;

impl HeldDirectories {
    /// Replaces the snapshot, and dates it `modified`. It leaves at least `store_bytes` free, since the store may have to be written
    /// again. `is_sound` is asked last, whether the data can still be trusted.
    pub fn write_snapshot(
        &self,
        data: &PointInTime,
        modified: SystemTime,
        store_bytes: u64,
        is_sound: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let steps = || {
            self.ensure_replaceable()?;
            let mut file = self.create_temporary()?;
            let mut export = Export::new(data)?;
            loop {
                let (free, needed) = (self.free_bytes(), export.remaining_bytes() + store_bytes.max(MARGIN_BYTES));
                ensure!(free >= needed, "the disk has {free} bytes free, and needs {needed}");
                let Some(chunk) = export.next(CHUNK_BYTES)? else { break };
                file.write_all(&chunk).and_then(|()| file.sync_data())?;
            }
            let sum = export.sum();
            file.write_all(&sum).and_then(|()| file.set_modified(modified)).and_then(|()| file.sync_all())?;

            ensure!(is_sound(), "this member's data cannot be trusted");
            self.publish(&placeholder::name_of(&sum))
        };
        steps().inspect_err(|_| drop(self.remove_temporary()))
    }

    /// Puts the text in the place of the snapshot if the disk is nearly full. Returns whether it did.
    pub fn release_snapshot_if_full(&self) -> io::Result<bool> {
        if self.free_bytes() >= SHORTAGE_BYTES { Ok(false) } else { self.release_snapshot() }
    }

    /// Puts the text in the place of the member's own snapshot. Returns whether there was one.
    pub fn release_snapshot(&self) -> io::Result<bool> {
        let path = self.member.full_path(SNAPSHOT);
        if !placeholder::is_snapshot(&path) {
            return Ok(false);
        }
        let write_text = || self.in_place(|_| placeholder::write_text(&path, &path.with_extension("new")));
        if write_text().is_ok() {
            return Ok(true);
        }

        // A full disk has no room for the text before the snapshot is gone. A start writes the text if it is missing.
        self.in_place(|disk| disk.remove(SNAPSHOT))?;
        write_text().map(|()| true)
    }

    /// Notes that the snapshot has all writes of this member, which serves no further one.
    pub fn mark_snapshot_final(&self) -> io::Result<()> {
        self.in_place(|disk| disk.create(&format!("snap/{GUARD}/{FINAL}")).map(drop))
    }

    /// Takes that note back durably, at a start.
    pub fn unmark_snapshot_final(&self) -> io::Result<()> {
        let guard = format!("snap/{GUARD}");
        self.in_place(|disk| {
            unless_absent(disk.remove(&format!("{guard}/{FINAL}")).and_then(|()| disk.sync_dir(&guard)))
        })
    }

    /// Removes what an interrupted [`Self::write_snapshot`] has left.
    pub fn remove_temporary(&self) -> io::Result<()> {
        self.in_place(|disk| unless_absent(disk.remove(TEMPORARY)))
    }

    fn create_temporary(&self) -> io::Result<File> {
        self.in_place(|disk| disk.open_file(TEMPORARY, super::CREATE.union(OFlags::NOFOLLOW)))
    }

    fn publish(&self, name: &str) -> anyhow::Result<()> {
        let guard = format!("snap/{GUARD}");
        self.in_place(|disk| {
            disk.create_directory(&guard)?;
            disk.open_file(&format!("{guard}/{name}"), OFlags::CREATE)?;
            disk.sync_dir(&guard)
        })?;

        self.ensure_replaceable()?;
        Ok(self.in_place(|disk| {
            disk.rename(TEMPORARY, SNAPSHOT)?;
            disk.sync_dir("snap")?;
            let mut earlier = disk.list(&guard)?.into_iter().filter(|other| other != name);
            earlier.try_for_each(|other| disk.remove(&format!("{guard}/{other}")))
        })?)
    }

    fn ensure_replaceable(&self) -> anyhow::Result<()> {
        let path = self.member.full_path(SNAPSHOT);
        ensure!(
            !path.exists() || placeholder::is_text(&path) || placeholder::is_snapshot(&path),
            "someone else has written {}. Delete it, or move it away and use it with `etcdutl snapshot restore`",
            path.display()
        );
        Ok(())
    }

    /// Returns the free space without the reserve. A disk that does not report it counts as having enough.
    fn free_bytes(&self) -> u64 {
        free_bytes(&self.member.directory.path).unwrap_or(u64::MAX)
    }

    /// Runs a call unless the member is displaced. The store's own calls do not wait for it.
    fn in_place<T>(&self, call: impl Fn(&RealDisk) -> io::Result<T>) -> io::Result<T> {
        Ok(self.member.attempt(&[], None, |files| {
            drop(files);
            call(&self.member.disk)
        })?)
    }
}
