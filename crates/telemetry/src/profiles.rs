//! The pages below `/debug/pprof/`, for members and the gRPC proxy.
//!
//! Invariant: no page shows a key, a value, a password or the command line.

use crate::process;
use http::header::HeaderValue;
use http::{Response, StatusCode};
use quorate_net::grpc::body::ReplyBody;
use quorate_net::query::parameters;
use quorate_net::reply::{HTML, TEXT, content, refusal};
use quorate_net::thread::spawn_low_priority;
use quorate_profile::heap::{self, Shown};
use quorate_profile::{Profile, cpu};
use std::fmt::{Display, Write};
use std::fs;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// The path below which the pages are.
pub const ROOT: &str = "/debug/pprof/";

const BINARY: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// The pages that the index lists.
const PROFILES: [&str; 6] = ["allocs", "cmdline", "goroutine", "heap", "profile", "threadcreate"];
const CPU_TIME_DEFAULT: Duration = Duration::from_secs(30);
const SECONDS_MAX: u64 = 3_600;

/// Limits the number of concurrent profiles. Each holds its stacks and the program's symbol table.
static PROFILE_SLOTS: Semaphore = Semaphore::const_new(4);

type PageError = (StatusCode, String);

/// Starts to sample the heap. Memory that was allocated earlier is in no profile.
pub fn enable() {
    tracing::info!(path = "/debug/pprof", "pprof is enabled");
    if let Err(error) = heap::start() {
        tracing::warn!(error = error.to_string(), "cannot sample the heap");
    }
}

/// Answers a path that begins with [`ROOT`].
pub async fn serve(path: &str, query: &str) -> Response<ReplyBody> {
    let page = match path.strip_prefix(ROOT).unwrap_or(path) {
        "" => Ok(content(HTML, index())),
        "profile" => profile_response(cpu_profile(query), false).await,
        "heap" => profile_response(heap_profile(Shown::InUse, query), wants_text(query)).await,
        "allocs" => profile_response(heap_profile(Shown::Allocated, query), wants_text(query)).await,
        "goroutine" | "threadcreate" => Ok(content(TEXT, threads())),
        "cmdline" => Ok(content(TEXT, std::env::args().next().unwrap_or_default())),
        "symbol" => Ok(content(TEXT, "num_symbols: 0\n")),
        name @ ("block" | "mutex" | "trace") => Err((
            StatusCode::NOT_IMPLEMENTED,
            format!("The {name} profile describes Go's runtime. Use {ROOT}profile for CPU and {ROOT}heap for memory."),
        )),
        _ => Err((StatusCode::NOT_FOUND, "Unknown profile".to_owned())),
    };
    page.unwrap_or_else(|(status, text)| {
        let mut response = refusal(status, text + "\n");
        // With this header, `go tool pprof` shows the text to its user.
        response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
        response
    })
}

fn failed(reason: impl Display) -> PageError {
    (StatusCode::INTERNAL_SERVER_ERROR, reason.to_string())
}

fn wants_text(query: &str) -> bool {
    parameters(query, "debug").any(|level| level.parse::<i64>().is_ok_and(|level| level != 0))
}

/// The parameter `seconds`, if it is a positive number.
fn seconds(query: &str) -> Result<Option<Duration>, PageError> {
    match parameters(query, "seconds").next().and_then(|text| text.parse().ok()) {
        None | Some(0) => Ok(None),
        Some(seconds @ ..=SECONDS_MAX) => Ok(Some(Duration::from_secs(seconds))),
        Some(_) => Err((StatusCode::BAD_REQUEST, format!("\"seconds\" must be at most {SECONDS_MAX}"))),
    }
}

/// A client that hangs up drops this future, which ends the recording.
async fn cpu_profile(query: &str) -> Result<Profile, PageError> {
    let duration = seconds(query)?.unwrap_or(CPU_TIME_DEFAULT);
    let recording =
        cpu::Recording::start().map_err(|error| failed(format!("Could not enable CPU profiling: {error}")))?;
    sleep(duration).await;
    Ok(recording.profile())
}

/// The heap as it is, or its change during `seconds`.
async fn heap_profile(shown: Shown, query: &str) -> Result<Profile, PageError> {
    let now = || heap::profile(shown).ok_or_else(|| failed("The heap is not sampled. The start of the log says why."));
    if parameters(query, "seconds").all(str::is_empty) {
        return now();
    }
    let invalid = "invalid value for \"seconds\" - must be a positive integer";
    let duration = seconds(query)?.ok_or((StatusCode::BAD_REQUEST, invalid.to_owned()))?;
    let before = now()?;
    sleep(duration).await;
    Ok(now()?.since(&before, duration))
}

/// Takes a profile, and writes it on another thread because that reads the program's file.
async fn profile_response(
    taking: impl Future<Output = Result<Profile, PageError>>,
    as_text: bool,
) -> Result<Response<ReplyBody>, PageError> {
    let busy = |_| (StatusCode::TOO_MANY_REQUESTS, "Too many profiles are being taken. Try again later.".to_owned());
    let permit = PROFILE_SLOTS.try_acquire().map_err(busy)?;
    let profile = taking.await?;
    let writing = spawn_low_priority("profile", move || {
        let _permit = permit;
        if as_text { content(TEXT, profile.to_text()) } else { content(BINARY, profile.to_pprof()) }
    });
    writing.map_err(failed)?.await.map_err(failed)
}

fn index() -> String {
    let mut page = "<html><head><title>/debug/pprof/</title></head><body>\n/debug/pprof/\n<ul>\n".to_owned();
    for name in PROFILES {
        let _ = writeln!(page, "<li><a href='{name}?debug=1'>{name}</a></li>");
    }
    page.push_str("</ul>\n</body></html>\n");
    page
}

/// Lists every thread with its name, its state and its CPU time.
fn threads() -> String {
    let mut lines = Vec::new();
    for entry in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        // A thread that ended meanwhile has no line.
        let Ok(stat) = fs::read_to_string(entry.path().join("stat")) else { continue };
        let Some((head, fields)) = stat.rsplit_once(')') else { continue };
        let name = head.split_once('(').map_or("", |(_, name)| name);
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let ticks = |at: usize| fields.get(at).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        let seconds = (ticks(11) + ticks(12)) as f64 / process::TICKS_PER_SECOND;
        lines.push(format!("{name}: state {}, {seconds} s of CPU\n", fields.first().unwrap_or(&"?")));
    }
    lines.sort();
    format!("threads: total {}\n{}", lines.len(), lines.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_have_names() {
        let run = || threads();
        let text = std::thread::Builder::new().name("looked-for".to_owned()).spawn(run).expect("thread").join();
        let text = text.expect("text");
        assert!(text.starts_with("threads: total "), "{text}");
        assert!(text.contains("looked-for: state R, "), "{text}");
    }

    #[tokio::test]
    async fn profiles_are_bounded_in_kind_length_and_number() {
        assert_eq!(serve("/debug/pprof/trace", "").await.status(), StatusCode::NOT_IMPLEMENTED);
        assert_eq!(serve("/debug/pprof/profile", "seconds=3601").await.status(), StatusCode::BAD_REQUEST);
        let _all = PROFILE_SLOTS.try_acquire_many(4).expect("no other test takes a profile");
        assert_eq!(serve("/debug/pprof/heap", "").await.status(), StatusCode::TOO_MANY_REQUESTS);
    }
}
