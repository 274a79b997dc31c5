//! Writes the log's files on a thread of their own, because no flag keeps a write to a hanging disk from blocking.
//!
//! A caller waits for its line, so a process that ends has nothing to flush. A disk that hangs holds the callers up once,
//! for [`TIMEOUT`]. Further lines then queue up to a bound, and the first one after a gap says how many are missing.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long a caller waits for a file that has taken all earlier lines.
const TIMEOUT: Duration = Duration::from_millis(100);
/// How long a caller waits for the line that says why the process ends.
const FATAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes of lines that wait for the file.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// A handle to the writer thread, which runs until the process exits.
pub(super) struct Writer(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<Vec<u8>>,
    /// The bytes of all lines that were ever queued, and of those that are written.
    queued_bytes: u64,
    written_bytes: u64,
    /// Whether a caller has timed out, and the thread has not caught up since.
    is_stalled: bool,
    lines_dropped: u64,
}

impl Writer {
    /// Starts the thread, which calls `write` with each line.
    pub(super) fn start(mut write: impl FnMut(&[u8]) + Send + 'static) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let writer = Self(shared.clone());
        quorate_net::thread::spawn("log", move || {
            let mut state = shared.state.lock();
            loop {
                shared.queued.wait_while(&mut state, |state| state.lines.is_empty());
                let (lines, end) = (std::mem::take(&mut state.lines), state.queued_bytes);

                MutexGuard::unlocked(&mut state, || lines.iter().for_each(|line| write(line)));
                state.written_bytes = end;
                state.is_stalled &= !state.lines.is_empty();
                shared.written.notify_all();
            }
        })?;
        Ok(writer)
    }

    /// Writes a line, or leaves it out. `is_fatal` says that the process ends after it. `gap` makes the line that says how
    /// many are missing.
    pub(super) fn write(&self, line: &[u8], is_fatal: bool, gap: impl FnOnce(u64) -> String) {
        let mut state = self.0.state.lock();
        if state.queued_bytes - state.written_bytes >= QUEUED_BYTES_MAX as u64 && !is_fatal {
            state.lines_dropped += 1;
            return;
        }

        let missing = std::mem::take(&mut state.lines_dropped);
        for line in (missing > 0).then(|| gap(missing).into_bytes()).into_iter().chain([line.to_vec()]) {
            state.queued_bytes += line.len() as u64;
            state.lines.push(line);
        }
        self.0.queued.notify_one();

        if is_fatal || !state.is_stalled {
            let (end, timeout) = (state.queued_bytes, if is_fatal { FATAL_TIMEOUT } else { TIMEOUT });
            self.0.written.wait_while_for(&mut state, |state| state.written_bytes < end, timeout);
            state.is_stalled |= state.written_bytes < end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_file_that_hangs_holds_up_no_caller_and_learns_what_it_missed() {
        // The file takes a line only when the test receives it.
        let (file, taken) = mpsc::sync_channel(0);
        let writer = Writer::start(move |line| drop(file.send(line.to_vec()))).unwrap();
        let line = vec![b'x'; QUEUED_BYTES_MAX / 4];
        for _ in 0..7 {
            writer.write(&line, false, |count| panic!("{count} lines are missing already"));
        }
        assert!(taken.iter().take(4).all(|written| written == line));

        let mut state = writer.0.state.lock();
        writer.0.written.wait_while(&mut state, |state| state.is_stalled);
        drop(state);
        writer.write(b"next", false, |count| format!("{count} missing"));
        assert_eq!(taken.iter().take(2).collect::<Vec<_>>(), [&b"3 missing"[..], b"next"]);
    }
}
