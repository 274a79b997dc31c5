//! The compress thread writes the compressed copies of sealed segments, one at a time.
//!
//! It runs at a lower priority, so client calls come first when processors are scarce. The apply thread chooses the
//! segment, and puts the copy into use.

use crate::tasks::queue::{Sender, bounded};
use crate::tasks::{ApplyTask, StoreWork};
use quorate_net::thread::spawn_low_priority;
use quorate_store::storage::revlog::Compression;
use std::io;

/// Starts the thread, which exits when the returned sender is dropped. It sends each result to `apply`.
pub(crate) fn start(apply: Sender<ApplyTask>) -> io::Result<Sender<Compression>> {
    let (sender, tasks) = bounded::<Compression>(1);
    let ends_with_the_sender = spawn_low_priority("compress", move || {
        while let Ok(task) = tasks.recv() {
            if apply.send(ApplyTask::Immediate(StoreWork::Compressed(Box::new(task.run())))).is_err() {
                return;
            }
        }
    })?;
    drop(ends_with_the_sender);
    Ok(sender)
}
