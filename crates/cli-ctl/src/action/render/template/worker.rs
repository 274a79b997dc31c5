//! Compiles and runs a template in a process of its own, so that a mistake in it ends in an error.
//!
//! The kernel bounds that process's memory, stack and time as a whole. Checks inside the engine would miss some way to spend them.

use std::io::{Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, Stdio};

use prost::Message;
use quorate_go_compat::user_file;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use super::super::Keys;
use super::super::staging::failed;
use super::{check_text, render_text};

/// The name under which the program is such a process.
pub const NAME: &str = "quorate-template";

const CPU_S_MAX: u64 = 20;
/// The memory of a rendering, beside that for the copies of its keys.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
const KEY_COPIES: u64 = 4;
const OUTPUT_BYTES_MAX: usize = 128 << 20;

#[derive(Message)]
struct Job {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    source: String,
    /// Without it, only the syntax is checked.
    #[prost(string, optional, tag = "3")]
    prefix: Option<String>,
    /// Keys and their values, in turn.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    keys: Vec<bytes::Bytes>,
}

/// Fails if a template cannot be read, or has an error of syntax.
pub(in super::super) fn check(path: &Path) -> Result<(), String> {
    run(path, Job::default()).map(drop)
}

/// Reads a template and renders it. `prefix` is the part that the keys lack.
pub(in super::super) fn render(path: &Path, prefix: &str, keys: &Keys<'_>) -> Result<String, String> {
    let keys = keys.iter().flat_map(|&pair| <[&[u8]; 2]>::from(pair)).map(bytes::Bytes::copy_from_slice).collect();
    run(path, Job { prefix: Some(prefix.to_owned()), keys, ..Job::default() })
}

fn run(path: &Path, job: Job) -> Result<String, String> {
    let (name, source) = (path.display(), user_file::read(path).map_err(|error| failed("read", path, &error))?);
    // Editors and `cp` empty a file before they write it.
    if source.trim().is_empty() {
        return Err(format!("the template {name} is empty"));
    }

    // A parent may have left SIGCHLD ignored, which discards the worker's status. A handler ends that.
    let _ = signal(SignalKind::child());
    let input = Job { name: name.to_string(), source, ..job }.encode_to_vec();
    let ended = command(MEMORY_BYTES_MAX + KEY_COPIES * input.len() as u64).spawn().and_then(|mut worker| {
        // A worker that ends before it has read everything gives the reason in its status.
        let _ = worker.stdin.take().expect("it is a pipe").write_all(&input);
        worker.wait_with_output()
    });
    let ended = ended.map_err(|error| format!("cannot run /proc/self/exe for the template {name}: {error}"))?;

    let text = String::from_utf8_lossy_owned(ended.stdout);
    match ended.status.signal().and_then(Signal::from_named_raw) {
        None if ended.status.success() => Ok(text),
        None if !text.is_empty() => Err(text),
        Some(Signal::XCPU) => Err(format!("the template {name} takes too much time")),
        Some(Signal::ABORT | Signal::SEGV) => {
            Err(format!("the template {name} takes too much memory, or is nested too deeply"))
        }
        _ => Err(format!("/proc/self/exe has not rendered the template {name}, and has ended with {}", ended.status)),
    }
}

#[allow(unsafe_code)]
fn command(memory_bytes: u64) -> Command {
    // The link leads to this program even after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());

    // The allocator reserves memory before `main`, so the limits must be there earlier.
    let lower_limits = move || {
        for (resource, limit) in [(Resource::Data, memory_bytes), (Resource::Cpu, CPU_S_MAX), (Resource::Core, 0)] {
            let old = getrlimit(resource);
            setrlimit(resource, Rlimit { current: Some(old.current.map_or(limit, |old| old.min(limit))), ..old })?;
        }
        Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: The closure only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(lower_limits) };
    command
}

/// The worker's `main`. It prints the result, or else the error.
pub fn main() -> i32 {
    let mut input = Vec::new();
    let read = std::io::stdin().read_to_end(&mut input).ok();
    let Some(job) = read.and_then(|_| Job::decode(bytes::Bytes::from(input)).ok()) else { return 2 };

    let keys = Vec::from_iter(job.keys.as_chunks().0.iter().map(|[key, value]| (&key[..], &value[..])));
    let outcome = match &job.prefix {
        Some(prefix) => render_text(&job.name, &job.source, prefix, &keys),
        None => check_text(&job.name, &job.source).map(|()| String::new()),
    };
    let (text, code) = match outcome {
        Ok(text) if text.len() <= OUTPUT_BYTES_MAX => (text, 0),
        Ok(_) => (format!("the output of the template {} has more than {} MiB", job.name, OUTPUT_BYTES_MAX >> 20), 1),
        Err(error) => (error, 1),
    };
    let mut out = std::io::stdout();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_or(2, |()| code)
}
