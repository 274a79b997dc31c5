//! The audit log: one line of JSON for each call that the rules select.
//!
//! Calls append their lines to a bounded buffer, and a thread writes the buffer to the file. A change is acknowledged only when that
//! thread has synced its line, unless the operator permits gaps. Each line takes a sequence number even if it is dropped, and a later
//! line counts the dropped ones, so a reader sees every gap.

mod event;
mod rules;
mod token_bucket;

pub use event::{Event, KeyUse, Kind, Outcome};
pub use rules::Rules;

use crate::logging::{LogRotation, RotatingFile};
use crate::metrics::Metrics;
use anyhow::Context;
use parking_lot::{Condvar, Mutex};
use quorate_go_compat::Timestamp;
use scopeguard::ScopeGuard;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};
use token_bucket::TokenBucket;
use tokio::sync::watch;

/// The most bytes of lines that wait. The writer holds at most as many again.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// A change waits with its line while this many bytes wait. The rest of the buffer is for the lines that cannot wait.
const BEHIND_BYTES: usize = BUFFER_BYTES_MAX / 4;
/// Lines gather for this long, so that one write serves many calls, unless a call waits for its line.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// The log counts as failing when a call has waited this long for the disk.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// This much of the file's end is searched for the last sequence number. It is more than two lines can have.
const TAIL_BYTES: u64 = 256 << 10;
/// The names of keys and users are not for every local user to read.
const FILE_MODE: u32 = 0o600;

/// The flags of the audit log.
#[derive(Clone, Debug)]
pub struct AuditSettings {
    pub path: PathBuf,
    pub rules: Rules,
    pub rotation: LogRotation,
    /// Whether changes wait for their lines, and writes are refused while the log fails.
    pub refuses_writes: bool,
}

pub struct AuditLog {
    settings: AuditSettings,
    /// The field with the member's name.
    member: Vec<u8>,
    metrics: Arc<Metrics>,
    buffer: Mutex<Buffer>,
    /// Signals the first line in an empty buffer, the first one that is awaited, and the end of a write.
    changed: Condvar,
    /// The sequence number of the newest line that the file has taken. It also signals a failure.
    written: watch::Sender<u64>,
    /// Whether the last write failed or hangs. If gaps are permitted, an overflow counts too.
    is_failing: AtomicBool,
    /// Bound the lines of calls that failed, so that those cannot push all other lines out of the files. Callers without a user have
    /// a bound of their own, so they cannot hide the refusals of users.
    authenticated_failures: Mutex<TokenBucket>,
    anonymous_failures: Mutex<TokenBucket>,
}

struct Buffer {
    lines: Vec<u8>,
    /// The sequence number of the newest line.
    sequence: u64,
    /// The number of lines that were dropped since the last one that was kept.
    dropped: u64,
    /// Whether a call waits for one of the lines.
    is_awaited: bool,
    /// When the write that is under way began.
    writing_since: Option<Instant>,
}

/// How the file ended when this process found it.
struct Tail {
    sequence: u64,
    /// Whether it has lines, and the last one is not the event `stop`.
    is_incomplete: bool,
    /// Whether it ends within a line, as it can after a loss of power.
    is_torn: bool,
}

impl AuditLog {
    /// Opens the file and starts its thread.
    pub fn start(settings: &AuditSettings, member_name: &str, metrics: Arc<Metrics>) -> anyhow::Result<Arc<Self>> {
        let path = &settings.path;
        let opened = Tail::read(path).and_then(|tail| Ok((tail, RotatingFile::open(path.clone(), settings.rotation)?)));
        let (tail, file) = opened.with_context(|| format!("cannot open --quorate-audit-log={}", path.display()))?;

        let lines = if tail.is_torn { b"\n".to_vec() } else { Vec::new() };
        let buffer = Buffer { lines, sequence: tail.sequence, dropped: 0, is_awaited: false, writing_since: None };
        let mut member = Vec::new();
        event::put_text(&mut member, "member", member_name.as_bytes());
        let log = Arc::new(Self {
            settings: settings.clone(),
            member,
            metrics,
            buffer: Mutex::new(buffer),
            changed: Condvar::new(),
            written: watch::Sender::new(tail.sequence),
            is_failing: AtomicBool::new(false),
            authenticated_failures: Mutex::new(TokenBucket::new(Instant::now())),
            anonymous_failures: Mutex::new(TokenBucket::new(Instant::now())),
        });
        let gap = if tail.is_incomplete { ",\"after_gap\":true" } else { "" };
        log.append(format!(",\"event\":\"start\"{gap}").as_bytes(), false);

        let writer = log.clone();
        quorate_net::thread::spawn("audit", move || writer.write_forever(file))
            .context("cannot start the audit log")?;
        Ok(log)
    }

    /// Returns whether a read that succeeded could be recorded. If not, the caller need not describe it.
    pub fn may_record_reads(&self) -> bool {
        self.settings.rules.may_record_reads()
    }

    pub fn refuses_writes(&self) -> bool {
        self.settings.refuses_writes && self.is_failing.load(Relaxed)
    }

    /// Returns whether changes wait for their lines.
    pub fn is_durable(&self) -> bool {
        self.settings.refuses_writes
    }

    /// Returns the warning for `ctl health` if lines are being lost. A member that refuses writes reports an error instead.
    pub fn warning(&self) -> Option<String> {
        let text = "cannot write the audit log, and --quorate-audit-on-full=drop lets calls go on without their lines";
        (!self.is_durable() && self.is_failing.load(Relaxed)).then(|| text.to_owned())
    }

    /// Records a change if the rules select it. The future returns whether its line is on disk, or was not needed.
    pub fn record_durably<'a>(&'a self, event: &Event<'_>) -> impl Future<Output = bool> + use<'a> {
        let fields = self.settings.rules.record(event).then(|| event.fields());
        // The caller may leave while the line waits for room.
        let waiting =
            scopeguard::guard(fields, |fields| fields.iter().for_each(|fields| _ = self.append(fields, false)));
        async move {
            if waiting.is_some() {
                self.wait_until(|buffer| buffer.lines.len() <= BEHIND_BYTES).await;
            }
            let Some(fields) = ScopeGuard::into_inner(waiting) else { return true };
            let is_stored = match self.append(&fields, true) {
                Some(sequence) => self.wait_until(|_| *self.written.borrow() >= sequence).await,
                None => false,
            };
            if !is_stored {
                // The line may never reach the file, and some changes are acknowledged all the same.
                tracing::warn!(
                    call = format!("{{{}}}", String::from_utf8_lossy(&fields[1..])),
                    "made a change that the audit log lacks"
                );
            }
            is_stored
        }
    }

    /// Waits until a condition holds, which the end of a write can bring about. Returns false if the log fails before.
    async fn wait_until(&self, holds: impl Fn(&Buffer) -> bool) -> bool {
        let (mut written, mut is_late) = (self.written.subscribe(), false);
        loop {
            {
                // The lock keeps the writer from ending a failure before it is noted.
                let buffer = self.buffer.lock();
                if holds(&buffer) {
                    return true;
                }
                if is_late && !written.has_changed().unwrap_or(false) {
                    self.set_failing(Some(&"its disk does not answer"));
                }
                if self.is_failing.load(Relaxed) {
                    return false;
                }
            }
            is_late = tokio::time::timeout(STORE_TIMEOUT, written.changed()).await.is_err();
        }
    }

    /// Records a call if the rules select it.
    pub fn record(&self, event: &Event<'_>) {
        if !self.settings.rules.record(event) {
            return;
        }

        if !event.is_unprivileged_failure() {
            self.append(&event.fields(), false);
            return;
        }

        // Refusals can come without end. They must leave the buffer and the files to the calls that change something.
        let token_bucket = if event.user.is_some() { &self.authenticated_failures } else { &self.anonymous_failures };
        if self.refuses_writes() || token_bucket.lock().is_empty(Instant::now()) {
            return self.drop_line(&mut self.buffer.lock());
        }
        let fields = event.fields();
        token_bucket.lock().spend(fields.len());
        self.append(&fields, false);
    }

    /// Adds the last line, and waits until the file has all lines or the deadline has passed.
    pub fn stop(&self, deadline: Instant) {
        self.append(b",\"event\":\"stop\"", false);
        let is_busy = |buffer: &mut Buffer| buffer.writing_since.is_some() || !buffer.lines.is_empty();
        let mut buffer = self.buffer.lock();
        if self.changed.wait_while_until(&mut buffer, is_busy, deadline).timed_out() {
            let (path, lines) = (self.settings.path.display().to_string(), buffer.sequence - *self.written.borrow());
            tracing::error!(path, lines, "the last lines of the audit log could not be written, and are lost");
        }
    }

    /// Returns the line's sequence number, unless it was dropped.
    fn append(&self, fields: &[u8], is_awaited: bool) -> Option<u64> {
        let time = Timestamp::of(SystemTime::now()).for_line();
        let mut buffer = self.buffer.lock();
        if buffer.lines.len() + fields.len() > BUFFER_BYTES_MAX {
            self.drop_line(&mut buffer);
            // A reader must not be able to stop the writes, so a burst alone is no failure.
            if !self.is_durable() || buffer.writing_since.is_some_and(|since| since.elapsed() > STORE_TIMEOUT) {
                self.set_failing(Some(&"the file does not take the lines as fast as they come"));
            }
            return None;
        }

        if buffer.lines.is_empty() || is_awaited && !buffer.is_awaited {
            self.changed.notify_all();
        }
        buffer.is_awaited |= is_awaited;
        self.count_dropped(&mut buffer);
        self.put_line(&mut buffer, &time, fields);
        Some(buffer.sequence)
    }

    fn put_line(&self, buffer: &mut Buffer, time: &str, fields: &[u8]) {
        buffer.sequence += 1;
        let mut digits = itoa::Buffer::new();
        let sequence = digits.format(buffer.sequence).as_bytes();
        for part in [b"{\"seq\":", sequence, b",\"time\":\"", time.as_bytes(), b"\"", &self.member, fields, b"}\n"] {
            buffer.lines.extend_from_slice(part);
        }
    }

    fn drop_line(&self, buffer: &mut Buffer) {
        buffer.sequence += 1;
        buffer.dropped += 1;
        self.metrics.counts.audit_lines_dropped.increment();
    }

    /// Adds the line that counts the dropped lines, if there are any.
    fn count_dropped(&self, buffer: &mut Buffer) {
        if buffer.dropped > 0 {
            let fields = format!(",\"event\":\"dropped\",\"lines\":{}", std::mem::take(&mut buffer.dropped));
            self.put_line(buffer, &Timestamp::of(SystemTime::now()).for_line(), fields.as_bytes());
        }
    }

    fn set_failing(&self, reason: Option<&dyn std::fmt::Display>) {
        if self.is_failing.swap(reason.is_some(), Relaxed) == reason.is_some() {
            return;
        }

        self.written.send_modify(|_| {});
        self.metrics.counts.audit_failing.set(i64::from(reason.is_some()));
        let path = self.settings.path.display().to_string();
        match reason {
            Some(reason) => tracing::warn!(path, error = reason.to_string(), "cannot write the audit log"),
            None => tracing::info!(path, "the audit log is written again"),
        }
    }

    fn write_forever(&self, mut file: RotatingFile) {
        loop {
            let (lines, newest, is_awaited) = {
                let mut buffer = self.buffer.lock();
                self.changed.wait_while(&mut buffer, |buffer| buffer.lines.is_empty());
                self.changed.wait_while_for(&mut buffer, |buffer| !buffer.is_awaited, BATCH_DELAY);
                buffer.writing_since = Some(Instant::now());
                // The buffer is about to have room.
                self.written.send_modify(|_| {});
                let next = Vec::with_capacity(buffer.lines.len());
                let is_awaited = std::mem::take(&mut buffer.is_awaited);
                (std::mem::replace(&mut buffer.lines, next), buffer.sequence - buffer.dropped, is_awaited)
            };

            while let Err(error) = file.write_whole(&lines, SystemTime::now(), is_awaited) {
                self.set_failing(Some(&error));
                std::thread::sleep(RETRY_PAUSE);
            }

            let mut buffer = self.buffer.lock();
            buffer.writing_since = None;
            self.written.send_replace(newest);
            if self.is_failing.load(Relaxed) {
                self.count_dropped(&mut buffer);
            }
            if buffer.lines.len() <= BEHIND_BYTES {
                self.set_failing(None);
            }
            self.changed.notify_all();
        }
    }
}

impl Tail {
    /// Reads the end of the file, which it creates if it is missing.
    fn read(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).append(true).create(true).mode(FILE_MODE).open(path)?;
        let length = file.metadata()?.len();
        let mut tail = vec![0; length.min(TAIL_BYTES) as usize];
        file.read_exact_at(&mut tail, length - length.min(TAIL_BYTES))?;

        let number = |line: &[u8]| serde_json::from_slice::<serde_json::Value>(line).ok()?["seq"].as_u64();
        Ok(Self {
            sequence: tail.rsplit(|&byte| byte == b'\n').find_map(number).unwrap_or(0),
            is_incomplete: !tail.is_empty() && !tail.ends_with(b",\"event\":\"stop\"}\n"),
            is_torn: tail.last().is_some_and(|&last| last != b'\n'),
        })
    }
}
