//! Implements `Disk` with the operating system's files below one root directory.
//!
//! Invariant: when `sync`, `sync_dir` or `create_directory` succeeds, the change is durable, unless `--unsafe-no-fsync` is
//! set.
//!
//! Clients wait for the log's fsync, which in turn waits for other work of the disk. To keep that wait short, large
//! writes start their write-back at once, and a background thread frees deleted files in small steps.

mod directories;
#[cfg(target_os = "linux")]
mod page_cache;
mod reserve;
mod unnamed;

pub use directories::{create_directory_durably, create_new_directory_durably};
pub(crate) use reserve::RESERVE;
pub use reserve::{RESTART_BYTES, Reserve};
pub use unnamed::UnnamedDisk;

use quorate_store::storage::disk::{Disk, DiskFile, DiskTimer, waits_while_busy};
use reserve::with_reserve;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, linkat, openat, renameat, unlinkat};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
#[cfg(target_os = "linux")]
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Mode of every file that holds data.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);

/// The pause between two attempts of a call that waits for a busy disk.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A write of at least this many bytes starts its write-back at once, without waiting for the next sync.
const WRITE_BACK_BYTES_MIN: usize = 64 << 10;
/// The maximum number of removed files that wait to be closed.
const CLOSING_MAX: usize = 1_024;
/// The bytes of a removed file that are freed in one step. On a file system mounted with `discard`, a sync waits for the whole
/// step: up to 130 ms for a segment of 64 MiB, and up to 16 ms for this size.
const FREED_BYTES: u64 = 4 << 20;
/// The most that Linux reads ahead for one call (`max_sectors_kb` of most disks is larger).
#[cfg(target_os = "linux")]
const AHEAD_BYTES: u64 = 512 << 10;

/// Whether syncs reach the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Every sync is carried out.
    Synced,
    /// Syncs are skipped (`--unsafe-no-fsync`).
    Unsynced,
}

/// The files below one root directory.
#[derive(Debug)]
pub struct RealDisk {
    root: Root,
    durability: Durability,
    times: Option<Arc<dyn DiskTimer>>,
    reserve: Option<Arc<Reserve>>,
    waits_for_space: bool,
}

/// How the paths of a disk lead to files.
#[derive(Debug)]
enum Root {
    /// They lie below the directory that has this path at the moment.
    Path(PathBuf),
    /// They lie in this directory, wherever it is moved. Each path begins with `name`, which stands for the directory.
    Open { directory: File, name: PathBuf },
}

impl RealDisk {
    /// A disk below `root`, which need not exist yet.
    pub fn new(root: impl Into<PathBuf>, durability: Durability) -> Self {
        Self { root: Root::Path(root.into()), durability, times: None, reserve: None, waits_for_space: false }
    }

    /// Creates a disk that never leaves an open directory. Its paths begin with `name`, which may be empty.
    pub(crate) fn within(directory: File, name: &Path, durability: Durability) -> Self {
        Self {
            root: Root::Open { directory, name: name.to_owned() },
            durability,
            times: None,
            reserve: None,
            waits_for_space: false,
        }
    }

    /// Makes the disk report the durations of its writes and syncs to `times`.
    pub fn timed(self, times: Arc<dyn DiskTimer>) -> Self {
        Self { times: Some(times), ..self }
    }

    /// Makes the disk spend `reserve` when it is full.
    pub(crate) fn spending(self, reserve: Option<Arc<Reserve>>) -> Self {
        Self { reserve, ..self }
    }

    /// Makes writes find the disk busy instead of full while the reserve is useless. The log has its blocks already, and makes the
    /// changes durable. So the member serves on, and only its next checkpoint waits for space. That needs a log on the same disk,
    /// which runs out too. A log elsewhere would let the unwritten bytes grow.
    pub(crate) fn waiting_for_space(self, shares_disk_with_log: bool) -> Self {
        Self { waits_for_space: shares_disk_with_log, ..self }
    }

    /// Moves the reserve to `path` if it is of use only as a segment of the log. Returns whether it did.
    pub(crate) fn take_reserve_as_segment(&self, path: &str) -> bool {
        self.reserve.as_ref().is_some_and(|reserve| reserve.become_segment(self.base(), &self.path(path)))
    }

    /// Runs a call that adds a name to a directory, which may need a new block.
    fn add_name<T>(&self, call: impl Fn() -> rustix::io::Result<T>) -> io::Result<T> {
        with_reserve(self.reserve.as_deref(), 0, || Ok(call()?))
    }

    /// Returns the directory from which the results of [`Self::path`] lead to their files.
    fn base(&self) -> BorrowedFd<'_> {
        match &self.root {
            Root::Path(_) => CWD,
            Root::Open { directory, .. } => directory.as_fd(),
        }
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        match &self.root {
            Root::Path(root) => root.join(path),
            Root::Open { name, .. } => {
                Path::new(".").join(Path::new(path).strip_prefix(name).expect("a disk's paths lie in its directory"))
            }
        }
    }

    fn names(&self, directory: &str, wanted: FileType) -> io::Result<Vec<String>> {
        let entries = directories::entries(self.base(), &self.path(directory))?.into_iter();
        // A name that is no text is not one of ours.
        let mut names: Vec<String> =
            entries.filter(|(_, kind)| *kind == wanted).filter_map(|(name, _)| name.into_string().ok()).collect();
        names.sort();
        Ok(names)
    }

    /// Opens a file for reading and writing, with further `flags`.
    pub(crate) fn open_file(&self, path: &str, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::RDWR | OFlags::CLOEXEC;
        self.add_name(|| openat(self.base(), self.path(path), flags, FILE_MODE)).map(File::from)
    }

    pub(crate) fn opened(&self, file: File) -> io::Result<Arc<dyn DiskFile>> {
        let id = file_id(&file)?;
        *handles().entry(id).or_default() += 1;
        Ok(Arc::new(RealFile {
            file: Some(file),
            id,
            durability: self.durability,
            times: self.times.clone(),
            reserve: self.reserve.clone(),
            waits_for_space: self.waits_for_space,
        }))
    }
}

/// Returns the bytes that this process may still write to a directory's disk, if the system says.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    rustix::fs::statvfs(directory).ok().and_then(available_bytes)
}

/// Returns `None` for a file system that reports no size, such as ramfs and many that use FUSE.
fn available_bytes(disk: rustix::fs::StatVfs) -> Option<u64> {
    (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Creates an empty marker file durably, and returns its open parent directory.
pub(crate) fn create_marker(path: &Path) -> io::Result<File> {
    File::create(path)?.sync_all()?;
    let directory = File::open(path.parent().unwrap_or(Path::new(".")))?;
    directory.sync_all().map(|()| directory)
}

impl Disk for RealDisk {
    fn create(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.opened(self.open_file(path, OFlags::CREATE | OFlags::TRUNC)?)
    }
    fn open(&self, path: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.opened(self.open_file(path, OFlags::empty())?)
    }
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.names(directory, FileType::RegularFile)
    }
    fn list_directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.names(directory, FileType::Directory)
    }
    fn create_directory(&self, directory: &str) -> io::Result<()> {
        directories::create(self.base(), &self.path(directory), self.durability)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.add_name(|| renameat(self.base(), self.path(from), self.base(), self.path(to)))
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        self.add_name(|| linkat(self.base(), self.path(from), self.base(), self.path(to), AtFlags::empty()))
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        Ok(unlinkat(self.base(), self.path(path), AtFlags::empty())?)
    }
    fn remove_directory(&self, directory: &str) -> io::Result<()> {
        let remove_file = |file: &Path| Ok(unlinkat(self.base(), file, AtFlags::empty())?);
        directories::remove_tree(self.base(), &self.path(directory), &remove_file)
    }
    fn sync_dir(&self, directory: &str) -> io::Result<()> {
        directories::sync(self.base(), &self.path(directory), self.durability)
    }
    fn free_bytes(&self) -> Option<u64> {
        let free = match &self.root {
            Root::Path(root) => free_bytes(root),
            Root::Open { directory, .. } => rustix::fs::fstatvfs(directory).ok().and_then(available_bytes),
        };
        Some(free?.saturating_add(self.reserve.as_deref().map_or(0, Reserve::spendable_bytes)))
    }
}

/// A file's device and number.
pub(crate) type FileId = (u64, u64);

pub(crate) fn file_id(file: &File) -> io::Result<FileId> {
    file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Returns whether a disk of this process has the file open.
pub(crate) fn is_open(id: FileId) -> bool {
    handles().contains_key(&id)
}

/// The number of open handles of each file.
fn handles() -> MutexGuard<'static, BTreeMap<FileId, usize>> {
    static HANDLES: Mutex<BTreeMap<FileId, usize>> = Mutex::new(BTreeMap::new());
    HANDLES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts a handle as closed. Returns whether it was the file's last one.
fn forget_handle(id: FileId) -> bool {
    let mut handles = handles();
    // The last handle truncates a removed file, so a missing count could take data from a reader.
    assert!(handles.contains_key(&id), "every open file is counted");
    let left = handles.get(&id).map_or(0, |count| count - 1);
    if left == 0 {
        handles.remove(&id);
    } else {
        handles.insert(id, left);
    }
    left == 0
}

struct RealFile {
    /// `None` only while this value is being dropped.
    file: Option<File>,
    id: FileId,
    durability: Durability,
    times: Option<Arc<dyn DiskTimer>>,
    reserve: Option<Arc<Reserve>>,
    waits_for_space: bool,
}

impl Drop for RealFile {
    fn drop(&mut self) {
        // Other handles may still read the file, so only the last one frees its space.
        if forget_handle(self.id)
            && let Some(file) = self.file.take()
            && file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
        {
            close_removed(file);
        }
    }
}

/// Closes a removed file that has no reader left. Freeing its space takes tens of milliseconds and delays syncs. So a
/// background thread truncates it in steps, and pauses after each step for as long as the step took.
fn close_removed(file: File) {
    static CLOSING: OnceLock<Option<SyncSender<File>>> = OnceLock::new();
    let closing = CLOSING.get_or_init(|| {
        let (sender, files) = sync_channel::<File>(CLOSING_MAX);
        let close_all = move || {
            // A tool that copies the directory holds a shared lock on each file that it reads, and frees the space itself.
            for file in files.into_iter().filter(|file| !matches!(file.try_lock(), Err(TryLockError::WouldBlock))) {
                let mut length = file.metadata().map_or(0, |metadata| metadata.len());
                while length > 0 {
                    let started = Instant::now();
                    length = length.saturating_sub(FREED_BYTES);
                    if file.set_len(length).is_err() {
                        break;
                    }
                    thread::sleep(started.elapsed());
                }
            }
        };
        thread::Builder::new().name("close".to_owned()).spawn(close_all).ok().map(|_| sender)
    });
    if let Some(closing) = closing {
        // A file that the thread cannot take is closed here.
        let _ = closing.try_send(file);
    }
}

/// Starts the write-back of a part of a file. It does not wait, and guarantees no durability.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library can only wait for all of a file")]
fn start_write_back(file: &File, offset: u64, length: usize) {
    let (Ok(offset), Ok(length)) = (i64::try_from(offset), i64::try_from(length)) else { return };
    // SAFETY: the call takes numbers and touches no memory of ours; the file is open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, length, libc::SYNC_FILE_RANGE_WRITE) };
}

#[cfg(not(target_os = "linux"))]
fn start_write_back(_file: &File, _offset: u64, _length: usize) {}

impl RealFile {
    fn file(&self) -> &File {
        self.file.as_ref().expect("the file is open as long as this value lives")
    }

    fn time<T>(&self, record: impl Fn(&dyn DiskTimer, Duration), work: impl FnOnce() -> T) -> T {
        let Some(times) = &self.times else { return work() };
        let started = Instant::now();
        let done = work();
        record(&**times, started.elapsed());
        done
    }
}

/// Fills `buffer` unless the file ends, as [`DiskFile::read_at`] promises.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(&mut buffer[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        read_at(self.file(), buffer, offset)
    }
    #[cfg(target_os = "linux")]
    fn will_read(&self, offset: u64, length: u64) {
        use rustix::fs::{Advice, fadvise};
        let end = offset.saturating_add(length);
        let mut position = offset;
        while position < end {
            let bytes = NonZeroU64::new(AHEAD_BYTES.min(end - position));
            // Without read-ahead, the reads only take longer.
            if fadvise(self.file(), position, bytes, Advice::WillNeed).is_err() {
                return;
            }
            position += AHEAD_BYTES;
        }
    }
    #[cfg(target_os = "linux")]
    fn forget_cached(&self) {
        page_cache::forget(self.file());
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let write = || self.file().write_all_at(data, offset);
        let reserve = self.reserve.as_deref();
        while let Err(error) =
            self.time(|times, took| times.wrote(took), || with_reserve(reserve, data.len() as u64, write))
        {
            if !(self.waits_for_space && reserve.is_some_and(|reserve| reserve.is_useless_against(&error))) {
                return Err(error);
            }
            if !waits_while_busy() {
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, error));
            }
            thread::sleep(RETRY_PAUSE);
        }

        if data.len() >= WRITE_BACK_BYTES_MIN && self.durability == Durability::Synced {
            start_write_back(self.file(), offset, data.len());
        }
        Ok(())
    }
    fn sync(&self) -> io::Result<()> {
        match self.durability {
            Durability::Synced => self.time(|times, took| times.synced(took), || self.file().sync_data()),
            Durability::Unsynced => Ok(()),
        }
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        let grows = self.reserve.is_some() && length > self.len()?;
        self.file().set_len(length)?;

        // A segment of the log with holes would fail as soon as the disk is full. It gets its blocks now, unless
        // that would leave the store without space.
        let can_spare = |available: u64| {
            let spendable = self.reserve.as_deref().map_or(0, Reserve::spendable_bytes);
            available / 4 >= length || available.min(spendable) >= length
        };
        if grows && rustix::fs::fstatvfs(self.file()).is_ok_and(|disk| available_bytes(disk).is_none_or(can_spare)) {
            let _ = rustix::fs::fallocate(self.file(), rustix::fs::FallocateFlags::empty(), 0, length);
        }
        Ok(())
    }
    fn len(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::sync::atomic::{AtomicU64, Ordering};

    struct Directory(PathBuf);

    impl Directory {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("quorate-disk-{}-{name}", std::process::id()));
            let _ = fs::remove_dir_all(&path);
            Self(path)
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    #[test]
    fn files_are_read_and_written_by_position() {
        let directory = Directory::new("position");
        let disk = RealDisk::new(&directory.0, Durability::Synced);
        disk.create_directory("a/b").expect("directory");
        let file = disk.create("a/b/f").expect("file");
        assert!(file.is_empty().expect("length"));
        file.write_at(b"world", 6).expect("write");
        file.write_at(b"hello ", 0).expect("write");
        file.sync().expect("sync");
        let mut buffer = [0; 32];
        assert_eq!(file.read_at(&mut buffer, 0).expect("read"), 11);
        assert_eq!(&buffer[..11], b"hello world");
        assert_eq!(file.read_at(&mut buffer, 11).expect("read"), 0);
        file.set_len(5).expect("cut");
        assert_eq!(disk.open("a/b/f").expect("open").len().expect("length"), 5);
        assert_eq!(disk.create("a/b/f").expect("create again").len().expect("length"), 0);
    }

    #[test]
    fn a_removed_file_is_readable_until_its_last_handle_goes_and_is_closed_then() {
        let directory = Directory::new("removed");
        let disk = RealDisk::new(&directory.0, Durability::Synced);
        disk.create_directory("a").expect("directory");
        let file = disk.create("a/removed").expect("file");
        file.write_at(&vec![7; WRITE_BACK_BYTES_MIN], 0).expect("write");
        disk.remove("a/removed").expect("remove");
        let mut buffer = [0; 4];
        assert_eq!(file.read_at(&mut buffer, 100).expect("read"), 4);
        assert_eq!(buffer, [7; 4]);
        drop(file);
        let is_open = || {
            let links = fs::read_dir("/proc/self/fd").expect("own files").flatten();
            let mut targets = links.filter_map(|link| fs::read_link(link.path()).ok());
            targets.any(|target| target.starts_with(&directory.0) && target.to_string_lossy().contains("removed"))
        };
        let deadline = Instant::now() + Duration::from_secs(30);
        while is_open() {
            assert!(Instant::now() < deadline, "the file is never closed");
            thread::yield_now();
        }
    }

    /// Waits until a removed file has lost its space: one that was given up before would have, too.
    fn await_closed(disk: &RealDisk, directory: &Directory) {
        disk.create_directory("marker").expect("directory");
        let marker = disk.create("marker/f").expect("file");
        marker.write_at(&[1; 9000], 0).expect("write");
        let watched = fs::File::open(directory.0.join("marker/f")).expect("open");
        disk.remove("marker/f").expect("remove");
        drop(marker);
        let deadline = Instant::now() + Duration::from_secs(30);
        while watched.metadata().expect("metadata").len() > 0 {
            assert!(Instant::now() < deadline, "a removed file keeps its space");
            thread::yield_now();
        }
    }

    #[test]
    fn a_removed_file_with_a_second_reader_keeps_its_contents() {
        let directory = Directory::new("second");
        let disk = RealDisk::new(&directory.0, Durability::Synced);
        disk.create_directory("a").expect("directory");
        let first = disk.create("a/f").expect("file");
        first.write_at(&[7; 9000], 0).expect("write");
        let second = disk.open("a/f").expect("open");
        disk.remove("a/f").expect("remove");
        drop(first);
        await_closed(&disk, &directory);
        assert_eq!(second.len().expect("length"), 9000);
    }

    #[test]
    fn a_removed_file_that_a_tool_reads_keeps_its_contents() {
        let directory = Directory::new("tool");
        let disk = RealDisk::new(&directory.0, Durability::Synced);
        disk.create_directory("a").expect("directory");
        let own = disk.create("a/f").expect("file");
        own.write_at(&[7; 9000], 0).expect("write");
        let read = crate::reading_disk::ReadingDisk::new(&directory.0).open("a/f").expect("open");
        disk.remove("a/f").expect("remove");
        drop(own);
        await_closed(&disk, &directory);
        assert_eq!(read.len().expect("length"), 9000);
    }

    #[test]
    fn a_file_with_a_second_name_outlives_the_first() {
        let directory = Directory::new("link");
        let disk = RealDisk::new(&directory.0, Durability::Synced);
        disk.create_directory("a").expect("directory");
        disk.create_directory("b").expect("directory");
        let file = disk.create("a/f").expect("file");
        file.write_at(&[7; 9000], 0).expect("write");
        disk.link("a/f", "b/g").expect("link");
        assert_eq!(disk.link("a/f", "b/g").err().map(|error| error.kind()), Some(io::ErrorKind::AlreadyExists));
        disk.remove_directory("a").expect("remove");
        // The last handle of the removed name: its space must not be freed.
        drop(file);
        await_closed(&disk, &directory);
        let mut buffer = [0; 9001];
        assert_eq!(disk.open("b/g").expect("open").read_at(&mut buffer, 0).expect("read"), 9000);
        assert!(buffer[..9000].iter().all(|byte| *byte == 7));
    }

    #[test]
    fn directories_list_sorted_and_absent_ones_are_empty() {
        let directory = Directory::new("list");
        let disk = RealDisk::new(&directory.0, Durability::Unsynced);
        assert!(disk.list("x").expect("list").is_empty());
        assert!(disk.list_directories("x").expect("list").is_empty());
        for path in ["x/2", "x/1", "x/10"] {
            disk.create_directory(path).expect("directory");
            disk.create(&format!("{path}.seg")).expect("file");
        }
        assert_eq!(disk.list("x").expect("list"), ["1.seg", "10.seg", "2.seg"]);
        assert_eq!(disk.list_directories("x").expect("list"), ["1", "10", "2"]);
        disk.rename("x/1.seg", "x/2.seg").expect("rename");
        disk.remove("x/10.seg").expect("remove");
        disk.sync_dir("x").expect("sync");
        assert_eq!(disk.list("x").expect("list"), ["2.seg"]);
        disk.remove_directory("x").expect("remove");
        disk.remove_directory("x").expect("removing what is absent is no error");
        assert_eq!(disk.open("x/2.seg").err().map(|error| error.kind()), Some(io::ErrorKind::NotFound));
    }

    /// NFS refuses to remove the name that a removed file keeps while it is open: EBUSY, and ENOTEMPTY for its directory.
    #[test]
    fn a_directory_is_removed_as_far_as_it_can_be() {
        let directory = Directory::new("tree");
        let disk = RealDisk::new(&directory.0, Durability::Unsynced);
        let refuse = |refused: &'static [(&str, i32)]| {
            for path in ["x/1", "x/2", "x/3", "x/y/4", "x/y/5"] {
                disk.create_directory("x/y").expect("directory");
                disk.create(path).expect("file");
            }
            let remove = |path: &Path| match refused.iter().find(|(name, _)| path.ends_with(name)) {
                Some(&(_, error)) => Err(io::Error::from_raw_os_error(error)),
                None => fs::remove_file(path),
            };
            let error = directories::remove_tree(CWD, &directory.0.join("x"), &remove).expect_err("something is left");
            let left = [disk.list("x").expect("list"), disk.list("x/y").expect("list")].concat();
            assert_eq!(left, refused.iter().map(|&(name, _)| name).collect::<Vec<_>>(), "the rest is gone");
            error
        };
        assert_eq!(refuse(&[("1", libc::EBUSY)]).kind(), io::ErrorKind::ResourceBusy);
        assert_eq!(refuse(&[("2", libc::EBUSY), ("4", libc::EBUSY)]).kind(), io::ErrorKind::ResourceBusy);
        assert_eq!(refuse(&[("1", libc::EBUSY), ("5", libc::EIO)]).raw_os_error(), Some(libc::EIO));
        assert_eq!(refuse(&[("1", libc::EROFS), ("3", libc::EBUSY)]).raw_os_error(), Some(libc::EROFS));
        disk.remove_directory("x").expect("nothing is in the way");
        assert!(disk.list_directories("").expect("list").is_empty());
    }

    #[derive(Debug, Default)]
    struct Counts {
        writes: AtomicU64,
        syncs: AtomicU64,
    }

    impl DiskTimer for Counts {
        fn wrote(&self, _took: Duration) {
            self.writes.fetch_add(1, Ordering::Relaxed);
        }
        fn synced(&self, _took: Duration) {
            self.syncs.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn writes_and_syncs_are_timed_when_asked_for() {
        let directory = Directory::new("times");
        let times = Arc::new(Counts::default());
        let disk = RealDisk::new(&directory.0, Durability::Synced).timed(times.clone());
        disk.create_directory("a").expect("directory");
        let file = disk.create("a/f").expect("file");
        file.write_at(b"x", 0).expect("write");
        file.write_at(b"y", 1).expect("write");
        file.sync().expect("sync");
        assert_eq!((times.writes.load(Ordering::Relaxed), times.syncs.load(Ordering::Relaxed)), (2, 1));
    }

    #[test]
    fn data_is_for_its_owner_only() {
        let directory = Directory::new("mode");
        let disk = RealDisk::new(&directory.0, Durability::Synced);
        disk.create_directory("member").expect("directory");
        disk.create("member/f").expect("file");
        let mode = |path: &str| fs::metadata(directory.0.join(path)).expect("there").permissions().mode() & 0o777;
        assert_eq!(mode("member"), 0o700);
        assert_eq!(mode("member/f"), 0o600);
    }
}
