//! Reloads a value when the files from which it was built change.
//!
//! Each use checks the files with `stat`, at most once per [`CHECK_INTERVAL`], so no watcher thread is needed.
//! Invariant: the last good value stays in use until a reload succeeds.

use super::files::TlsError;
use parking_lot::Mutex;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The minimum interval between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A file that changed this recently may change again without a new ctime, because the clocks of file systems tick only every
/// few milliseconds.
const CTIME_GRANULARITY: Duration = Duration::from_millis(100);

/// The metadata that identifies a version of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: Duration,
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;
        let changed = Duration::new(
            u64::try_from(metadata.ctime()).unwrap_or(0),
            u32::try_from(metadata.ctime_nsec()).unwrap_or(0),
        );
        Some(Stamp { device: metadata.dev(), inode: metadata.ino(), bytes: metadata.len(), changed })
    };
    files.iter().map(stamp).collect()
}

fn are_settled(stamps: &[Option<Stamp>]) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    stamps.iter().flatten().all(|stamp| stamp.changed + CTIME_GRANULARITY < now || stamp.changed > now)
}

type Loader<T> = Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>;

/// A value that follows its files.
pub(super) struct Reloading<T> {
    files: Vec<PathBuf>,
    load: Loader<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    stamps: Vec<Option<Stamp>>,
    is_settled: bool,
    checked: Instant,
    /// Why the newest files are not in use.
    failure: Option<TlsError>,
}

impl<T> Reloading<T> {
    /// Makes the value for the first time. `load` reads `files`, and nothing else that changes.
    pub(super) fn new(
        files: Vec<PathBuf>,
        load: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let stamps = stamps(&files);
        let value = Arc::new(load()?);
        let is_settled = are_settled(&stamps);
        let state = State { value, stamps, is_settled, checked: Instant::now(), failure: None };
        Ok(Self { files, load: Box::new(load), state: Mutex::new(state) })
    }

    /// Returns the value, after a reload if the files have changed.
    pub(super) fn current(&self, now: Instant) -> Arc<T> {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.checked) < CHECK_INTERVAL {
            return state.value.clone();
        }
        state.checked = now;
        let stamps = stamps(&self.files);
        // A failed load is retried even if no file changed, because the error may be transient, such as too many open files.
        if state.is_settled && state.stamps == stamps && state.failure.is_none() {
            return state.value.clone();
        }
        let have_changed = state.stamps != stamps;
        state.is_settled = are_settled(&stamps);
        state.stamps = stamps;
        match (self.load)() {
            Ok(value) => {
                if have_changed || state.failure.is_some() {
                    let files: Vec<String> = self.files.iter().map(|file| file.display().to_string()).collect();
                    tracing::info!(files = files.join(","), "reloaded TLS files");
                }
                state.failure = None;
                state.value = Arc::new(value);
            }
            Err(error) => {
                if state.failure.as_ref() != Some(&error) {
                    tracing::error!(
                        error = error.to_string(),
                        "cannot use a changed TLS file; the files that were read before stay in use"
                    );
                }
                state.failure = Some(error);
            }
        }
        state.value.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_counts_and_a_broken_one_does_not() {
        let path = std::env::temp_dir().join(format!("quorate-reload-{}", std::process::id()));
        let write = |text: &str| std::fs::write(&path, text).expect("write");
        write("1");
        let source = path.clone();
        let load = move || {
            let text = std::fs::read_to_string(&source).map_err(|error| TlsError::new(error.to_string()))?;
            text.parse::<u32>().map_err(|error| TlsError::new(error.to_string()))
        };
        let value = Reloading::new(vec![path.clone()], load).expect("the first");
        let mut now = Instant::now();
        let mut later = || {
            now += CHECK_INTERVAL;
            now
        };
        assert_eq!(*value.current(later()), 1);
        // The same length, and most likely the same tick of the file system's clock.
        write("2");
        assert_eq!(*value.current(later()), 2);
        write("x");
        let at = later();
        assert_eq!(*value.current(at), 2, "broken: the old one stays");
        write("3");
        assert_eq!(*value.current(at), 2, "looked at a moment ago");
        assert_eq!(*value.current(later()), 3);
        std::fs::remove_file(&path).expect("remove");
        assert_eq!(*value.current(later()), 3, "gone: the old one stays");
        write("4");
        assert_eq!(*value.current(later()), 4);
        let _ = std::fs::remove_file(&path);
    }

    #[test]
    fn a_read_that_failed_is_repeated_although_no_file_changes() {
        let reads = std::sync::atomic::AtomicU32::new(0);
        let load = move || match reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
            1 => Err(TlsError::new("too many open files")),
            number => Ok(number),
        };
        let value = Reloading::new(Vec::new(), load).expect("the first");
        value.state.lock().is_settled = false;
        let at = |checks| Instant::now() + checks * CHECK_INTERVAL;
        assert_eq!([2, 4, 6].map(|checks| *value.current(at(checks))), [0, 2, 2]);
    }
}
