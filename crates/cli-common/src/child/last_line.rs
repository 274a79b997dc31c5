//! Forwards the output of a health check, and keeps its last line, which usually says why it has failed.

use std::time::Duration;

use quorate_go_compat::word;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::Child;
use tokio::sync::watch;

use crate::notice;

/// A longer line counts as several.
const LINE_BYTES_MAX: u64 = 4 << 10;
/// How long the end of the output is awaited after the command's. A process that it has left behind may keep the pipes
/// open.
const END_TIMEOUT: Duration = Duration::from_millis(200);

/// The last line of a command's outputs that is not empty.
#[derive(Default)]
pub struct LastLine(watch::Sender<String>);

impl LastLine {
    /// Returns the line, once the command has ended.
    pub async fn read(self) -> String {
        let mut line = self.0.subscribe();
        drop(self);
        let _ = tokio::time::timeout(END_TIMEOUT, line.wait_for(|_| false)).await;
        line.borrow().clone()
    }

    pub(super) fn follow(&self, child: &mut Child) {
        if let Some((output, errors)) = child.stdout.take().zip(child.stderr.take()) {
            tokio::spawn(forward(output, notice::report, self.0.clone()));
            tokio::spawn(forward(errors, notice::warn, self.0.clone()));
        }
    }
}

async fn forward(pipe: impl AsyncRead + Unpin, print: fn(String), last: watch::Sender<String>) {
    let (mut pipe, mut line) = (BufReader::new(pipe), Vec::new());
    while let Ok(1..) = (&mut pipe).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
        print(word::from_bytes(line.strip_suffix(b"\n").unwrap_or(&line)));
        if !line.trim_ascii().is_empty() {
            last.send_replace(String::from_utf8_lossy(line.trim_ascii()).into_owned());
        }
        line.clear();
    }
}
