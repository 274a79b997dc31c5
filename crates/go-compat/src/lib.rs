//! Go's text formats: flags, durations, numbers, lists, URLs, quoted strings and error messages.
//!
//! Users and scripts know these forms from etcd, so every program of ours takes and prints them through this crate. It does not know which
//! flags there are.

// It has no items. Depending on it makes its check of the operating system come first.
use quorate_platform as _;

mod alert;
mod duration;
pub mod flags;
mod flags_help;
pub mod go_flags;
pub mod io_text;
pub mod json;
mod list;
mod number;
pub mod percent;
mod quote;
mod rfc3339;
pub mod secrets;
mod timestamp;
pub mod urls;
pub mod user_file;
pub mod word;

pub use alert::alert_text;
pub use duration::{duration_text, parse_duration, parse_nanoseconds};
pub use flags_help::flags_help;
pub use list::parse_list;
pub use number::{count, counted, lease_text, parse_bool, parse_int, parse_uint, size_text};
pub use quote::{backquote, escape, hex, hex_escapes, is_printable, quote, shell_word, unquote_prefix};
pub use rfc3339::{parse_time, since_1970_ns, time_text};
pub use timestamp::Timestamp;
