//! Ends the wait for a file system that hangs. Such a call cannot be cancelled, so its thread is left behind.

use crate::errors;
use quorate_backup::storage::StorageError;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// Runs `work` on a thread of its own. Gives up once `progress` has not changed for `limit`.
pub(crate) fn run<T: Send + 'static>(
    path: &str,
    limit: Duration,
    progress: impl Fn() -> u64,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StorageError> {
    let (sender, result) = channel();
    let thread = std::thread::Builder::new().name("backup-read".to_owned());
    thread
        .spawn(move || drop(sender.send(work())))
        .map_err(|error| errors::from_io("cannot start a thread", &error))?;

    loop {
        let before = progress();
        match result.recv_timeout(limit) {
            Ok(done) => return Ok(done),
            Err(RecvTimeoutError::Timeout) if progress() != before => {}
            Err(_) => return Err(StorageError::Hung { path: path.to_owned(), seconds: limit.as_secs() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    const LIMIT: Duration = Duration::from_millis(1);

    #[test]
    fn a_call_that_never_returns_is_an_error_that_names_the_path() {
        let (_never, blocked) = channel::<()>();
        let outcome = run("/mnt", LIMIT, || 0, move || blocked.recv());
        assert_eq!(outcome, Err(StorageError::Hung { path: "/mnt".to_owned(), seconds: 0 }));
    }

    #[test]
    fn a_call_that_makes_progress_may_take_longer() {
        let (release, blocked) = channel();
        let polls = Cell::new(0);
        let progress = || {
            if polls.replace(polls.get() + 1) == 10 {
                release.send(7).unwrap();
            }
            polls.get()
        };
        assert_eq!(run("/mnt", LIMIT, progress, move || blocked.recv().unwrap()), Ok(7));
    }
}
