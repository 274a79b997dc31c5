//! Tasks that work for a recipe in the background, and end with it.
//!
//! Dropping a task's handle aborts the task.

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::error::{Error, Result};

/// A task that is aborted when this is dropped. As a struct's first field, it is aborted before the other fields are
/// dropped.
pub(crate) struct Task(AbortHandle);

impl Task {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self::spawn_on(&Handle::current(), work)
    }

    pub(crate) fn spawn_on(runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(runtime.spawn(work).abort_handle())
    }

    pub(crate) fn abort(&self) {
        self.0.abort();
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Waits for a value that this receiver has not seen, and returns the newest one.
pub(crate) async fn newest<T: Clone>(sent: &mut watch::Receiver<Option<T>>) -> Result<T> {
    loop {
        sent.changed().await.map_err(|_| Error::Stopped)?;
        if let Some(newest) = sent.borrow_and_update().clone() {
            return Ok(newest);
        }
    }
}
