//! Log rotation: renames a log file when it is full.
//!
//! This module names the rotated files as etcd does (`etcd-2026-11-21T17-20-13.123.log`), limits their number and age, and
//! compresses them. Invariant: no line is split between two files. If a rotation fails, the file goes on growing and no line is
//! lost.

use crate::logging::LogRotation;
use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_go_compat::Timestamp;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The suffix of a compressed file.
const COMPRESSED: &str = ".gz";
/// Mode of a new log file: programs that collect logs run as other users and must be able to read it. A file that exists
/// keeps its mode.
const FILE_MODE: u32 = 0o644;

/// Opens a log file to append to it.
pub(super) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(FILE_MODE).open(path)
}

/// Opens or creates a file for appending, and gives it the owner and the mode in `other`.
fn open_like(path: &Path, other: &Metadata) -> io::Result<File> {
    let mode = other.permissions().mode() & 0o777;
    let file = OpenOptions::new().create(true).append(true).mode(mode).open(path)?;
    // Logging continues even if the owner or the mode cannot be set.
    let _ = fchown(&file, Some(other.uid()), Some(other.gid()));
    let _ = file.set_permissions(Permissions::from_mode(mode));
    Ok(file)
}

/// A log file that is rotated when it is full.
pub struct RotatingFile {
    path: PathBuf,
    rotation: LogRotation,
    file: File,
    /// The size of the file.
    bytes: u64,
    /// Whether a thread is pruning the rotated files. A rotation that finds this set leaves the work to the next rotation.
    is_pruning: Arc<AtomicBool>,
}

impl RotatingFile {
    /// Opens the file for appending. If the path is a symbolic link, its target is the file that is rotated.
    pub fn open(path: PathBuf, rotation: LogRotation) -> io::Result<Self> {
        let file = open(&path)?;
        let path = if path.is_symlink() { fs::canonicalize(&path).unwrap_or(path) } else { path };
        let bytes = file.metadata()?.len();
        let opened = Self { path, rotation, file, bytes, is_pruning: Arc::default() };
        opened.spawn_prune();
        Ok(opened)
    }

    /// Appends a line. Rotates the file first if it would grow too large.
    pub(super) fn write(&mut self, line: &[u8], now: SystemTime) -> io::Result<()> {
        let length = line.len() as u64;
        if self.bytes > 0 && self.bytes + length > self.rotation.bytes_max && self.rotate(now).is_ok() {
            self.spawn_prune();
        }
        self.file.write_all(line)?;
        self.bytes += length;
        Ok(())
    }

    /// Appends lines, and leaves no part of them in the file if that fails. If another program has moved or removed the file, this
    /// begins a new one. With `syncs`, the lines are on disk when it returns, unless the file is a pipe or a device.
    pub fn write_whole(&mut self, lines: &[u8], now: SystemTime, syncs: bool) -> io::Result<()> {
        let own = self.file.metadata()?;
        if !fs::metadata(&self.path).is_ok_and(|found| (found.dev(), found.ino()) == (own.dev(), own.ino())) {
            self.file = open_like(&self.path, &own)?;
        }

        self.bytes = self.file.metadata()?.len();
        self.write(lines, now).inspect_err(|_| drop(self.file.set_len(self.bytes)))?;
        let synced = if syncs && own.is_file() { self.file.sync_data() } else { Ok(()) };
        synced.inspect_err(|_| drop(self.file.set_len(self.bytes - lines.len() as u64)))
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        let rotated = rotated_path(&self.path, now);
        let full = self.file.metadata()?;
        fs::rename(&self.path, &rotated)?;
        match open_like(&self.path, &full) {
            Ok(file) => {
                (self.file, self.bytes) = (file, 0);
                Ok(())
            }
            Err(error) => {
                // Continue with the open file, and try to restore its name.
                let _ = fs::rename(&rotated, &self.path);
                Err(error)
            }
        }
    }

    /// Removes and compresses rotated files on a separate thread, so that logging does not wait.
    fn spawn_prune(&self) {
        if self.is_pruning.swap(true, Ordering::AcqRel) {
            return;
        }
        let (path, rotation, is_pruning) = (self.path.clone(), self.rotation, self.is_pruning.clone());
        let run = move || {
            // A file that cannot be removed or compressed is tried again at the next rotation.
            let _ = prune(&path, &rotation, SystemTime::now());
            is_pruning.store(false, Ordering::Release);
        };
        if std::thread::Builder::new().name("log-files".to_owned()).spawn(run).is_err() {
            self.is_pruning.store(false, Ordering::Release);
        }
    }
}

/// Returns the parts of a rotated file's name before and after its timestamp.
fn parts(path: &Path) -> (String, String) {
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    match name.rfind('.') {
        Some(dot) => (format!("{}-", &name[..dot]), name[dot..].to_owned()),
        None => (format!("{name}-"), String::new()),
    }
}

fn directory(path: &Path) -> PathBuf {
    match path.parent() {
        Some(directory) if !directory.as_os_str().is_empty() => directory.to_owned(),
        _ => PathBuf::from("."),
    }
}

fn rotated_path(path: &Path, now: SystemTime) -> PathBuf {
    let (before, after) = parts(path);
    directory(path).join(format!("{before}{}{after}", Timestamp::of(now).for_file_name()))
}

/// Returns the names of the rotated files, oldest first. The names sort by time.
fn rotated_files(path: &Path) -> io::Result<Vec<String>> {
    let (before, after) = parts(path);
    let mut names = Vec::new();
    for entry in fs::read_dir(directory(path))? {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        let plain = name.strip_suffix(COMPRESSED).unwrap_or(&name);
        let time = plain.strip_prefix(&before).and_then(|rest| rest.strip_suffix(&after));
        if time.is_some_and(Timestamp::is_for_file_name) {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Removes the rotated files beyond the limits on age and number, and compresses the rest if that is configured.
fn prune(path: &Path, rotation: &LogRotation, now: SystemTime) -> io::Result<()> {
    let directory = directory(path);
    let mut names = rotated_files(path)?;
    if rotation.files_max > 0 {
        for name in names.drain(..names.len().saturating_sub(rotation.files_max)) {
            fs::remove_file(directory.join(name))?;
        }
    }
    if rotation.days_max > 0 {
        let days = u32::try_from(rotation.days_max).unwrap_or(u32::MAX);
        let oldest = DAY.checked_mul(days).and_then(|age| now.checked_sub(age)).unwrap_or(SystemTime::UNIX_EPOCH);
        let (before, _) = parts(path);
        let oldest = format!("{before}{}", Timestamp::of(oldest).for_file_name());
        let too_old = names.partition_point(|name| name.as_str() < oldest.as_str());
        for name in names.drain(..too_old) {
            fs::remove_file(directory.join(name))?;
        }
    }
    if rotation.compress {
        for name in names.iter().filter(|name| !name.ends_with(COMPRESSED)) {
            compress(&directory.join(name))?;
        }
    }
    Ok(())
}

fn compress(path: &Path) -> io::Result<()> {
    let mut plain = File::open(path)?;
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    let packed = PathBuf::from(name);
    let file = open_like(&packed, &plain.metadata()?)?;
    // An earlier attempt may have been cut off.
    file.set_len(0)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    let written = io::copy(&mut plain, &mut encoder).and_then(|_| encoder.finish());
    match written {
        Ok(_) => fs::remove_file(path),
        Err(error) => {
            let _ = fs::remove_file(&packed);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::read::GzDecoder;
    use std::io::Read;
    use std::time::UNIX_EPOCH;

    struct Directory(PathBuf);

    impl Directory {
        fn new(name: &str) -> Self {
            let directory = std::env::temp_dir().join(format!("quorate-rotation-{}-{name}", std::process::id()));
            let _ = fs::remove_dir_all(&directory);
            fs::create_dir(&directory).expect("directory");
            Self(directory)
        }
        fn names(&self) -> Vec<String> {
            let mut names: Vec<String> = fs::read_dir(&self.0)
                .expect("directory")
                .map(|entry| entry.expect("entry").file_name().into_string().expect("text"))
                .collect();
            names.sort();
            names
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    const ROTATION: LogRotation = LogRotation { bytes_max: 10, days_max: 0, files_max: 0, compress: false };

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_795_271_401 + seconds)
    }

    #[test]
    fn a_full_file_is_rotated_between_lines() {
        let directory = Directory::new("aside");
        let path = directory.0.join("etcd.log");
        let mut file = RotatingFile::open(path.clone(), ROTATION).expect("open");
        for (line, second) in [("one\n", 0), ("two\n", 1), ("three\n", 2), ("longer than all\n", 3)] {
            file.write(line.as_bytes(), at(second)).expect("write");
        }
        assert_eq!(
            directory.names(),
            ["etcd-2026-11-21T14-30-03.000.log", "etcd-2026-11-21T14-30-04.000.log", "etcd.log"]
        );
        assert_eq!(
            fs::read_to_string(directory.0.join("etcd-2026-11-21T14-30-03.000.log")).expect("text"),
            "one\ntwo\n"
        );
        assert_eq!(fs::read_to_string(&path).expect("text"), "longer than all\n");
        let mut again = RotatingFile::open(path.clone(), ROTATION).expect("open");
        assert_eq!(again.bytes, 16, "a file that exists counts");
        again.write(b"x\n", at(4)).expect("write");
        assert_eq!(fs::read_to_string(&path).expect("text"), "x\n");
    }

    /// Collectors of logs run as other users: they must be able to read the next file, too.
    #[test]
    fn rotation_keeps_the_permissions() {
        let directory = Directory::new("mode");
        let path = directory.0.join("etcd.log");
        let mode = |path: &Path| fs::metadata(path).expect("a file").permissions().mode() & 0o777;
        let plain = directory.0.join("plain");
        fs::write(&plain, "").expect("write");
        let mut file = RotatingFile::open(path.clone(), ROTATION).expect("open");
        assert_eq!(mode(&path), mode(&plain) & 0o644, "as the umask has it");

        fs::set_permissions(&path, Permissions::from_mode(0o660)).expect("its owner");
        file.write(b"a long line\n", at(0)).expect("write");
        file.write(b"another one\n", at(1)).expect("write");
        assert_eq!((mode(&path), rotated_files(&path).expect("names").len()), (0o660, 1));
        prune(&path, &LogRotation { compress: true, ..ROTATION }, at(2)).expect("tidy");
        let packed = directory.0.join(&rotated_files(&path).expect("names")[0]);
        assert!(packed.extension().is_some_and(|end| end == "gz"), "{packed:?}");
        assert_eq!(mode(&packed), 0o660);
    }

    #[test]
    fn excess_and_old_files_are_removed() {
        let directory = Directory::new("tidy");
        let path = directory.0.join("etcd.log");
        for seconds in [0, 3600, 90_000, 180_000] {
            fs::write(rotated_path(&path, at(seconds)), "a line\n").expect("write");
        }
        for other in ["etcd-other.log", "etcd.log", "etcd-2026-11-21T14-30-01.000.txt"] {
            fs::write(directory.0.join(other), "").expect("write");
        }
        prune(&path, &LogRotation { files_max: 3, ..ROTATION }, at(180_000)).expect("tidy");
        assert_eq!(rotated_files(&path).expect("names").len(), 3);
        prune(&path, &LogRotation { days_max: 2, compress: true, ..ROTATION }, at(180_000)).expect("tidy");
        let names = rotated_files(&path).expect("names");
        assert_eq!(names, ["etcd-2026-11-22T15-30-01.000.log.gz", "etcd-2026-11-23T16-30-01.000.log.gz"]);
        let mut text = String::new();
        GzDecoder::new(File::open(directory.0.join(&names[0])).expect("open")).read_to_string(&mut text).expect("gzip");
        assert_eq!(text, "a line\n");
        prune(&path, &LogRotation { files_max: 1, compress: true, ..ROTATION }, at(180_000)).expect("tidy");
        assert_eq!(rotated_files(&path).expect("names"), ["etcd-2026-11-23T16-30-01.000.log.gz"]);
        assert_eq!(directory.names().len(), 4, "files of other names stay");
    }
}
