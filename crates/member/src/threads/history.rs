//! The history thread reads old revisions for watchers that lag, so that their catch-up does not delay other clients.
//!
//! The thread runs at a lower priority, so client calls come first when processors are scarce. It exits when the store
//! is dropped.

use crate::tasks::queue::bounded;
use quorate_net::thread::spawn_low_priority;
use quorate_store::watch::WatchHub;
use std::io;
use std::sync::Arc;

/// Starts the thread.
pub(crate) fn start(hub: &WatchHub) -> io::Result<()> {
    let (calls, called) = bounded::<()>(1);
    let keeper = hub.keep(Arc::new(move || {
        // If the queue is full, a wake-up is already pending.
        let _ = calls.try_send(());
    }));
    let ends_with_the_store = spawn_low_priority("history", move || {
        while called.recv().is_ok() {
            while keeper.work() {}
        }
    })?;
    drop(ends_with_the_store);
    Ok(())
}
