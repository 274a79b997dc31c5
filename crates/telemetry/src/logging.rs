//! The log: one JSON object a line (or a readable line), to stderr, stdout, the journal and files.
//!
//! This module owns the format and the outputs, and other code logs with `tracing`'s macros. Invariant: every line is
//! complete, and takes one write. Keys, values and secrets are never logged.
//!
//! An event's target selects the levels that `tracing` lacks: `fatal` for an error that ends the process, and `panic` for a
//! broken invariant.

pub mod capture;
mod journal;
mod pipe;
mod rotation;
mod sampling;
mod writer;

use journal::Journal;
use pipe::PipeOutput;
use quorate_go_compat::Timestamp;
use quorate_go_compat::io_text;
use quorate_go_compat::secrets::redact;
pub use rotation::RotatingFile;
use sampling::Sampler;
use std::borrow::Cow;
use std::fmt::{Debug, Write as _};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::SystemTime;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};
use writer::Writer;

/// `--log-format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object a line.
    Json,
    /// Tab-separated text.
    Console,
}

/// The settings of log rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// A file is rotated before it grows beyond this size.
    pub bytes_max: u64,
    /// Rotated files are removed after this many days. 0 keeps them forever.
    pub days_max: u64,
    /// Maximum number of rotated files. 0 keeps all.
    pub files_max: usize,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
}

/// Target of events that end the process.
pub const FATAL: &str = "fatal";
/// Target of the line that a panic writes.
pub const PANIC: &str = "panic";

/// Longer texts are cut.
const FIELD_BYTES_MAX: usize = 8 << 10;

/// Levels of lines, the least serious first.
const LEVELS: [&str; 7] = ["debug", "info", "warn", "error", "dpanic", "panic", "fatal"];

/// Lines written so far, by level.
static LINES: [AtomicU64; LEVELS.len()] = [const { AtomicU64::new(0) }; LEVELS.len()];

/// Levels and how many lines of each were written.
pub fn line_counts() -> impl Iterator<Item = (&'static str, u64)> {
    LEVELS.into_iter().zip(&LINES).map(|(level, lines)| (level, lines.load(Relaxed)))
}

/// Formats the timestamp of a log line.
pub fn timestamp_text(time: SystemTime) -> String {
    Timestamp::of(time).for_line()
}

/// Starts the log for the whole process, and makes a panic log one line and abort. Fails if an output cannot be opened.
/// `rotation` applies to the outputs that are files.
pub fn start(level: &str, format: LogFormat, outputs: &[String], rotation: Option<LogRotation>) -> Result<(), String> {
    let outputs = Output::open_all(outputs, rotation)?;
    let layer = LineLayer { level: level_filter(level), format, outputs, sampler: Sampler::default() };
    // A second start in one process (tests) keeps the first log.
    let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer));
    quorate_net::thread::abort_on_panic(|info| {
        let message = info
            .payload()
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| info.payload().downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "panic".to_owned());
        let place = info.location().map(|at| format!("{}:{}", at.file(), at.line())).unwrap_or_default();
        tracing::error!(
            target: PANIC,
            place = place.as_str(),
            thread = std::thread::current().name().unwrap_or("unnamed"),
            "{message}"
        );
    });
    Ok(())
}

/// Starts the log with the default settings: JSON on stderr.
pub fn start_default(level: &str) -> Result<(), String> {
    start(level, LogFormat::Json, &["default".to_owned()], None)
}

fn level_filter(level: &str) -> LevelFilter {
    match level {
        "debug" => LevelFilter::DEBUG,
        "warn" | "warning" => LevelFilter::WARN,
        "error" | "dpanic" | "panic" | "fatal" => LevelFilter::ERROR,
        _ => LevelFilter::INFO,
    }
}

enum Output {
    Pipe(PipeOutput),
    Journal(Journal),
    /// All files share one thread, which writes a line to one right after the other.
    Files(Writer),
}

/// Appends a line to a file.
type Append = Box<dyn FnMut(&[u8]) -> io::Result<()> + Send>;

/// An output as it was opened.
enum Sink {
    Direct(Output),
    File(Append),
}

impl Sink {
    fn open(name: &str, rotation: Option<LogRotation>) -> Result<Self, String> {
        let unopened = |error: io::Error| format!("open sink \"{name}\": open {name}: {}", io_text::reason(&error));
        match (name, rotation) {
            ("default" | "stderr" | "/dev/stderr", _) => Self::of_stream(&io::stderr()).map_err(unopened),
            ("stdout" | "/dev/stdout", _) => Self::of_stream(&io::stdout()).map_err(unopened),
            ("systemd/journal", _) => Journal::open().map(|journal| Self::Direct(Output::Journal(journal))),
            (url, rotation) if url.starts_with("file://") => {
                let path = url["file://".len()..].trim_start_matches("localhost");
                if !path.starts_with('/') {
                    return Err(format!(
                        "open sink \"{name}\": file URLs must name a path of this machine: file:///PATH"
                    ));
                }
                Self::open(path, rotation)
            }
            (path, None) => rotation::open(Path::new(path)).map(Self::of_file).map_err(unopened),
            (path, Some(rotation)) => {
                let mut file = RotatingFile::open(PathBuf::from(path), rotation).map_err(unopened)?;
                Ok(Self::File(Box::new(move |line| file.write(line, SystemTime::now()))))
            }
        }
    }

    /// Opens stderr or stdout, which a shell may have sent to a file.
    fn of_stream(stream: &impl AsFd) -> io::Result<Self> {
        let file = File::from(stream.as_fd().try_clone_to_owned()?);
        if file.metadata()?.is_file() {
            return Ok(Self::of_file(file));
        }
        Ok(Self::Direct(Output::Pipe(PipeOutput::new(stream)?)))
    }

    fn of_file(mut file: File) -> Self {
        Self::File(Box::new(move |line| file.write_all(line)))
    }
}

impl Output {
    fn open_all(names: &[String], rotation: Option<LogRotation>) -> Result<Vec<Self>, String> {
        let (mut outputs, mut files) = (Vec::new(), Vec::new());
        for name in names {
            match Sink::open(name, rotation)? {
                Sink::Direct(output) => outputs.push(output),
                Sink::File(append) => files.push(append),
            }
        }

        if !files.is_empty() {
            let writer = Writer::start(move |line| files.iter_mut().for_each(|append| drop(append(line))));
            outputs.push(Self::Files(writer.map_err(|error| format!("cannot start the log's thread: {error}"))?));
        }
        Ok(outputs)
    }

    fn write(&self, line: &[u8], level: &str, now: SystemTime, format: LogFormat) {
        // A failed write is ignored. It is no reason to stop serving, and it cannot be logged.
        match self {
            Self::Pipe(output) => output.write(line, |count| gap(count, format, now)),
            Self::Files(writer) => writer.write(line, is_fatal(level), |count| gap(count, format, now)),
            Self::Journal(journal) => drop(journal.write(line, level)),
        }
    }
}

/// Returns whether the process ends after a line of this level.
fn is_fatal(level: &str) -> bool {
    matches!(level, "fatal" | "panic")
}

struct LineLayer {
    level: LevelFilter,
    format: LogFormat,
    outputs: Vec<Output>,
    sampler: Sampler,
}

impl LineLayer {
    fn wants(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        *metadata.level() <= self.level && (target.starts_with("quorate") || target == FATAL || target == PANIC)
    }
}

impl<S: Subscriber> Layer<S> for LineLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.wants(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _context: Context<'_, S>) -> bool {
        self.wants(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(self.level)
    }

    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let now = SystemTime::now();
        let level = level_name(event.metadata());
        if !is_fatal(level) && !self.sampler.passes(event.metadata(), now) {
            return;
        }
        let line = render(event, level, self.format, &Timestamp::of(now).for_line());
        if let Some(at) = LEVELS.iter().position(|&known| known == level) {
            LINES[at].fetch_add(1, Relaxed);
        }
        for output in &self.outputs {
            output.write(line.as_bytes(), level, now, self.format);
        }
    }
}

/// Returns the line that reports `count` dropped lines.
fn gap(count: u64, format: LogFormat, now: SystemTime) -> String {
    let message = "lines were left out, as nobody read the log".to_owned();
    let fields = Fields { message, json: format!(",\"lines\":{count}") };
    fields.line("warn", "logging.rs", format, &Timestamp::of(now).for_line())
}

fn level_name(metadata: &Metadata<'_>) -> &'static str {
    match (metadata.target(), *metadata.level()) {
        (FATAL, _) => "fatal",
        (PANIC, _) => "panic",
        (_, Level::ERROR) => "error",
        (_, Level::WARN) => "warn",
        (_, Level::INFO) => "info",
        _ => "debug",
    }
}

fn render(event: &Event<'_>, level: &str, format: LogFormat, time: &str) -> String {
    let metadata = event.metadata();
    let file = metadata.file().unwrap_or("unknown");
    let caller = format!("{}:{}", file.rsplit('/').next().unwrap_or(file), metadata.line().unwrap_or(0));
    let mut fields = Fields::default();
    event.record(&mut fields);
    fields.line(level, &caller, format, time)
}

/// An event's message, and its other fields in the form `,"name":value`.
#[derive(Default)]
struct Fields {
    message: String,
    json: String,
}

impl Fields {
    /// The whole line, with its newline.
    fn line(&self, level: &str, caller: &str, format: LogFormat, time: &str) -> String {
        let mut line = String::with_capacity(160 + self.json.len());
        // Writing into a String cannot fail.
        let _ = match format {
            LogFormat::Json => write!(
                line,
                "{{\"level\":\"{level}\",\"ts\":\"{time}\",\"caller\":{},\"msg\":{}{}}}",
                json_text(caller),
                json_text(&self.message),
                self.json
            ),
            LogFormat::Console if self.json.is_empty() => write!(line, "{time}\t{level}\t{caller}\t{}", self.message),
            LogFormat::Console => {
                write!(line, "{time}\t{level}\t{caller}\t{}\t{{{}}}", self.message, &self.json[1..])
            }
        };
        line.push('\n');
        line
    }

    fn add(&mut self, field: &Field, value: &str) {
        let _ = write!(self.json, ",{}:{value}", json_text(field.name()));
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        let value = &redact(value);
        if field.name() == "message" {
            self.message.push_str(&truncate(value));
        } else {
            self.add(field, &json_text(&truncate(value)));
        }
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, &value.to_string());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, &value.to_string());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, if value { "true" } else { "false" });
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, &if value.is_finite() { value.to_string() } else { json_text(&value.to_string()) });
    }
}

/// Truncates a text to [`FIELD_BYTES_MAX`]. Clients choose some of these texts.
fn truncate(text: &str) -> Cow<'_, str> {
    if text.len() <= FIELD_BYTES_MAX {
        return Cow::Borrowed(text);
    }
    let end = (0..=FIELD_BYTES_MAX).rfind(|&end| text.is_char_boundary(end)).unwrap_or(0);
    Cow::Owned(format!("{}... ({} bytes)", &text[..end], text.len()))
}

fn json_text(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::capture::lines;
    use super::*;

    #[test]
    fn a_line_is_one_json_object_whatever_is_in_it() {
        let text = "quote \" slash \\ newline \n and \u{1}";
        let lines = lines(LogFormat::Json, || {
            tracing::warn!("data-dir" = text, count = 3_u64, on = true, "said {text}");
            tracing::error!(target: FATAL, "the end");
        });
        assert!(lines.iter().all(|line| line.ends_with('\n') && line.matches('\n').count() == 1));
        let first: serde_json::Value = serde_json::from_str(&lines[0]).expect("JSON");
        assert_eq!(first["level"], "warn");
        assert_eq!(first["data-dir"], text);
        assert_eq!(first["count"], 3);
        assert_eq!(first["on"], true);
        assert_eq!(first["msg"], format!("said {text}"));
        assert!(first["caller"].as_str().expect("text").starts_with("logging.rs:"));
        let second: serde_json::Value = serde_json::from_str(&lines[1]).expect("JSON");
        assert_eq!(second["level"], "fatal");
    }

    #[test]
    fn a_long_text_is_cut() {
        let name = "é".repeat(1 << 20);
        let lines = lines(LogFormat::Json, || tracing::warn!(user = name, shown = %name, "said {name}"));
        assert!(lines[0].len() < 4 * FIELD_BYTES_MAX);
        assert_eq!(lines[0].matches("é... (").count(), 3);
    }

    #[test]
    fn the_console_form_is_one_tabbed_line() {
        let lines = lines(LogFormat::Console, || tracing::info!(port = 1_u64, "ready"));
        assert!(lines[0].starts_with("T\tinfo\tlogging.rs:"), "{}", lines[0]);
        assert!(lines[0].ends_with("\tready\t{\"port\":1}\n"), "{}", lines[0]);
    }
}
