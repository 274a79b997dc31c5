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

/// How long a reader that has always read is waited for.
const TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };
/// A pipe that is ready has room for so much: a write of more could wait.
const PIECE_BYTES: usize = 4_096;

#[derive(Debug)]
pub(super) struct ReadOutput {
    file: File,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The end of a line whose beginning is out.
    rest: Vec<u8>,
    stands_still: bool,
    lines_missing: u64,
}

impl ReadOutput {
    /// Writes through another descriptor of the same output.
    pub(super) fn new(output: &impl AsFd) -> io::Result<Self> {
        let output_fd = output.as_fd();
        // A terminal that is ready may have room for one byte. Opened anew it is one that nobody else writes to, and can be
        // told not to wait.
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

    /// Writes a line, or leaves it out. `gap`: the line that says how many are missing.
    pub(super) fn write(&self, line: &[u8], gap: impl FnOnce(u64) -> String) {
        let mut state = self.state.lock();
        let begun = std::mem::take(&mut state.rest);
        let mut sent = self.send(&mut state, &begun);
        if sent == Sent::Nothing {
            state.rest = begun;
        }
        if sent == Sent::Whole && state.lines_missing > 0 {
            let gap = gap(state.lines_missing);
            sent = self.send(&mut state, gap.as_bytes());
            if sent != Sent::Nothing {
                state.lines_missing = 0;
            }
        }
        let sent = if sent == Sent::Whole { self.send(&mut state, line) } else { Sent::Nothing };
        if sent == Sent::Nothing {
            state.lines_missing += 1;
        }
        state.stands_still = sent != Sent::Whole;
    }

    /// Writes as much as the reader takes, and keeps the rest of what was begun.
    fn send(&self, state: &mut State, text: &[u8]) -> Sent {
        let mut left = text;
        while !left.is_empty() {
            let timeout = if state.stands_still { &NO_WAIT } else { &TIMEOUT };
            // The signal of a CPU profile must not pass for a reader that stands still.
            let polled = retry_on_intr(|| poll(&mut [PollFd::new(&self.file, PollFlags::OUT)], Some(timeout)));
            let is_ready = matches!(polled, Ok(1..));
            let piece = &left[..left.len().min(PIECE_BYTES)];
            match if is_ready { (&self.file).write(piece) } else { Err(ErrorKind::WouldBlock.into()) } {
                Ok(written) => left = &left[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    state.stands_still = true;
                    if left.len() == text.len() {
                        return Sent::Nothing;
                    }
                    state.rest = left.to_vec();
                    return Sent::Begun;
                }
                // Nobody will read it, and there is nowhere to say so.
                Err(_) => return Sent::Whole,
            }
        }
        Sent::Whole
    }
}

/// How much of a text the reader took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    Whole,
    Begun,
    Nothing,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, pipe};
    use std::time::{Duration, Instant};

    #[test]
    fn a_reader_that_stands_still_misses_lines_and_learns_how_many() {
        const LINES: usize = 3_000;
        let (reader, writer) = pipe().expect("a pipe");
        let output = ReadOutput::new(&writer).expect("another descriptor");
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
