//! Collects log lines for tests, also for those of other crates.

use super::{LogFormat, level_name, render};
use parking_lot::Mutex;
use std::sync::Arc;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

struct Capture(LogFormat, Arc<Mutex<Vec<String>>>);

impl<S: Subscriber> Layer<S> for Capture {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        self.1.lock().push(render(event, level_name(event.metadata()), self.0, "T"));
    }
}

/// Returns the lines that `emit` logs on this thread.
pub fn lines(format: LogFormat, emit: impl FnOnce()) -> Vec<String> {
    let lines = Arc::new(Mutex::new(Vec::new()));
    let subscriber = tracing_subscriber::registry().with(Capture(format, lines.clone()));
    tracing::subscriber::with_default(subscriber, emit);
    std::mem::take(&mut *lines.lock())
}
