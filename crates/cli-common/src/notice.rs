//! Lines that report the progress of a command that runs for a long time.
//!
//! Such a command keeps a service listed or its files current, which must go on if the reader of its output has gone or
//! stalls. So a thread writes the lines, ignores errors, and lines are dropped when too many wait.

use std::io::Write;
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

use quorate_go_compat::secrets::redact;
use quorate_go_compat::word;

/// The most lines that wait for their reader.
const LINES_MAX: usize = 1_024;
/// How long a process that ends waits for the lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum Task {
    Output(String),
    Error(String),
    Flush(Sender<()>),
}

static WRITER: OnceLock<SyncSender<Task>> = OnceLock::new();

/// Writes a line to the standard output.
pub fn report(line: String) {
    send(Task::Output(line + "\n"));
}

/// Writes a line to the standard error.
pub fn warn(line: String) {
    send(Task::Error(line + "\n"));
}

/// Waits a short time for the lines so far to be written.
pub fn flush() {
    if WRITER.get().is_some() {
        let (flushed, done) = channel();
        send(Task::Flush(flushed));
        let _ = done.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn send(task: Task) {
    let writer = WRITER.get_or_init(|| {
        let (writer, tasks) = sync_channel(LINES_MAX);
        std::thread::spawn(move || {
            for task in tasks {
                match task {
                    Task::Output(line) => drop(crate::output::write(&word::bytes(&line))),
                    Task::Error(line) => drop(std::io::stderr().write_all(&word::bytes(&redact(&line)))),
                    Task::Flush(flushed) => drop(flushed),
                }
            }
        });
        writer
    });
    let _ = writer.try_send(task);
}
