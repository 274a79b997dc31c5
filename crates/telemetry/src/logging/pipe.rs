//! Writes the log to an output that has a reader: a terminal, a pipe, or the socket of a collector.
//!
//! Invariants: a stalled reader blocks the process only once, for [`TIMEOUT`]. Lines stay whole, and the first one after a gap
//! says how many are missing.

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;

/// How long a write waits for a reader that has not stalled yet.
const TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };
/// A writable pipe accepts this many bytes. A larger write could block.
const CHUNK_BYTES: usize = 4_096;

#[derive(Debug)]
pub(super) struct PipeOutput {
    file: File,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The unwritten rest of a partly written line.
    rest: Vec<u8>,
    is_stalled: bool,
    lines_dropped: u64,
}

impl PipeOutput {
    /// Writes through another descriptor of the same output.
    pub(super) fn new(output: &impl AsFd) -> io::Result<Self> {
        let output_fd = output.as_fd();
        // A writable terminal may accept only one byte. Reopen it to get a private file description, which can be made
        // non-blocking without an effect on other writers.
        let opened = output_fd.is_terminal().then(|| {
            let path = format!("/proc/self/fd/{}", output_fd.as_raw_fd());
            OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path).ok()
        });
        let file = match opened.flatten() {
            Some(terminal) => terminal,
            None => output_fd.try_clone_to_owned()?.into(),
        };
        Ok(Self { file, state: Mutex::default() })
    }

    /// Writes a line, or drops it if the reader has stalled. `gap` returns the line that reports the number of dropped lines.
    pub(super) fn write(&self, line: &[u8], gap: impl FnOnce(u64) -> String) {
        let mut state = self.state.lock();
        let begun = std::mem::take(&mut state.rest);
        let mut sent = self.send(&mut state, &begun);
        if sent == Written::Nothing {
            state.rest = begun;
        }
        if sent == Written::Whole && state.lines_dropped > 0 {
            let gap = gap(state.lines_dropped);
            sent = self.send(&mut state, gap.as_bytes());
            if sent != Written::Nothing {
                state.lines_dropped = 0;
            }
        }
        let sent = if sent == Written::Whole { self.send(&mut state, line) } else { Written::Nothing };
        if sent == Written::Nothing {
            state.lines_dropped += 1;
        }
        state.is_stalled = sent != Written::Whole;
    }

    /// Writes as much as the reader accepts, and keeps the rest of a partly written text.
    fn send(&self, state: &mut State, text: &[u8]) -> Written {
        let mut left = text;
        while !left.is_empty() {
            let timeout = if state.is_stalled { &NO_WAIT } else { &TIMEOUT };
            // The signal of a CPU profile must not be mistaken for a stalled reader.
            let polled = retry_on_intr(|| poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(timeout)));
            let is_ready = matches!(polled, Ok(1..));
            let chunk = &left[..left.len().min(CHUNK_BYTES)];
            match if is_ready { (&self.file).write(chunk) } else { Err(ErrorKind::WouldBlock.into()) } {
                Ok(written) => left = &left[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    state.is_stalled = true;
                    if left.len() == text.len() {
                        return Written::Nothing;
                    }
                    state.rest = left.to_vec();
                    return Written::Partial;
                }
                // The output is broken, and the error cannot be logged.
                Err(_) => return Written::Whole,
            }
        }
        Written::Whole
    }
}

/// How much of a text the reader took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Written {
    Whole,
    Partial,
    Nothing,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, pipe};
    use std::time::{Duration, Instant};

    #[test]
    fn a_stalled_reader_gets_the_count_of_dropped_lines() {
        const LINES: usize = 3_000;
        let (reader, writer) = pipe().expect("a pipe");
        let output = PipeOutput::new(&writer).expect("another descriptor");
        drop(writer);
        let gap = |count| format!("{count} missing\n");
        let line = |number: usize| format!("{number} {}\n", "x".repeat(100));
        let began = Instant::now();
        (0..LINES).for_each(|number| output.write(line(number).as_bytes(), gap));
        // For each line it would be minutes.
        assert!(began.elapsed() < Duration::from_secs(30), "it waited for the reader again and again");
        let mut read = BufReader::new(reader).lines().map(|line| line.expect("text"));
        // The reader goes on, which makes room for what follows.
        let first = read.next();
        output.write(b"one\n", gap);
        output.write(b"last\n", gap);
        let told: Vec<String> = first.into_iter().chain(read.take_while(|line| line != "last")).collect();
        let missing: usize = told.iter().filter_map(|line| line.strip_suffix(" missing")?.parse::<usize>().ok()).sum();
        let whole = told.iter().filter(|line| line.len() > 100).count();
        assert!(
            told.iter().filter(|line| line.len() > 100).enumerate().all(|(at, found)| line(at).trim_end() == found)
        );
        let other = usize::from(told.contains(&"one".to_owned()));
        assert_eq!(whole + missing + other, LINES + 1, "{missing} missing");
    }
}
