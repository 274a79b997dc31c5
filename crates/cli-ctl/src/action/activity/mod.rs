//! The commands that find a client and stop it: `clients`, `top --by`, `slow`, `du`, `limit` and `lease timetolive --explain`.
//!
//! Clients choose the names that these commands show, so every name passes through `escape`.

mod broadcast;
pub(crate) mod clients;
mod columns;
mod connection;
pub(super) mod lease;
pub(crate) mod limit;
pub(super) mod ranking;
pub(crate) mod slow;
pub(crate) mod usage;

use quorate_go_compat::Timestamp;
use serde_json::Value;

use crate::action::server_error;
use crate::client::Client;
use crate::invocation::Invocation;
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::print::{Format, write_out};

/// The output formats that these commands support.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OutputFormat {
    Text,
    Json,
}

/// Reads the global flags, and connects.
async fn connect(invocation: &mut Invocation) -> Result<(Client, OutputFormat), Failure> {
    let settings = invocation.settings()?;
    let format = match settings.format {
        Format::Simple | Format::Table => OutputFormat::Text,
        Format::Json => OutputFormat::Json,
        _ => {
            return Err(Failure::new(
                failure::FEATURE,
                "this command supports only the output formats simple and json",
            ));
        }
    };
    Ok((Client::new(&settings).await?, format))
}

impl OutputFormat {
    fn print(self, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) -> Result<(), Failure> {
        write_out(if self == Self::Json { format!("{}\n", json()) } else { text() }.as_bytes())
    }
}

/// Explains the error of a server that does not know a method.
fn explain_unknown_method(error: CallError) -> Failure {
    if server_error::is_unknown_method(&error) {
        return Failure::failed("this command needs a server of Quorate 0.3 or later");
    }
    error.into()
}

fn time_text(unix_s: i64) -> String {
    Timestamp::of_unix_s(unix_s).to_seconds()
}

/// Returns a number of seconds in its two largest units, such as `3h12m`.
fn age_text(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ ..3_600 => format!("{}m{}s", seconds / 60, seconds % 60),
        seconds @ ..86_400 => format!("{}h{}m", seconds / 3_600, seconds / 60 % 60),
        seconds => format!("{}d{}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// Returns the number of rows that `--rows` allows. JSON has all rows unless the flag is given.
fn rows_max(invocation: &Invocation, format: OutputFormat) -> usize {
    match invocation.values.uint("rows") {
        rows if rows == 0 || (format == OutputFormat::Json && !invocation.values.is_given("rows")) => usize::MAX,
        rows => usize::try_from(rows).unwrap_or(usize::MAX),
    }
}
