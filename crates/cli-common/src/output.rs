//! Writes to the standard output and the standard error, and handles a closed pipe.
//!
//! If the reader closes the pipe (`… | head -1`), the program exits silently, as etcd's tools do.
//!
//! Arguments that are not UTF-8 are written as their original bytes.
//!
//! The macros replace the standard library's of the same names, which panic on a closed pipe. The server and
//! the proxies do not know this crate, so `main` catches that panic with [`exit_if_print_failed`].

use std::fmt::Arguments;
use std::io::{Error, ErrorKind, Write};
use std::panic::PanicHookInfo;

use quorate_go_compat::secrets::redact;
use quorate_go_compat::word;

/// The exit code that a shell reports for a program that SIGPIPE has killed.
pub(crate) const READER_GONE: i32 = 141;

#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { $crate::output::print(format_args!($($text)*)) };
}

#[macro_export]
macro_rules! println {
    ($($text:tt)*) => { $crate::output::print(format_args!("{}\n", format_args!($($text)*))) };
}

#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => { $crate::output::eprint(format_args!($($text)*)) };
}

#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::output::eprint(format_args!("{}\n", format_args!($($text)*))) };
}

/// Writes to the standard output, all at once.
///
/// # Errors
/// Nothing more can be written.
pub fn write(bytes: &[u8]) -> Result<(), Error> {
    let mut output = std::io::stdout().lock();
    output.write_all(bytes).and_then(|()| output.flush())
}

/// Writes to the standard output; ends the program if that cannot be done.
pub fn print(text: Arguments<'_>) {
    if let Err(error) = write(&word::bytes(&text.to_string())) {
        if error.kind() != ErrorKind::BrokenPipe {
            eprint(format_args!("Error: {}\n", write_error_text(&error)));
            std::process::exit(1);
        }
        std::process::exit(READER_GONE);
    }
}

/// Writes to the standard error, where there is one. Secrets are hidden.
pub fn eprint(text: Arguments<'_>) {
    let written = std::io::stderr().lock().write_all(&word::bytes(&redact(&text.to_string())));
    if written.is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
        std::process::exit(READER_GONE);
    }
}

/// Ends the program as our own macros do, if a panic is that of the standard library's `print!` or `eprint!`.
pub fn exit_if_print_failed(panic: &PanicHookInfo<'_>) {
    // The standard library passes on nothing but the text of the error.
    let Some(message) = panic.payload().downcast_ref::<String>() else { return };
    if !message.starts_with("failed printing to std") {
        return;
    }

    if message.ends_with(&Error::from(rustix::io::Errno::PIPE).to_string()) {
        std::process::exit(READER_GONE);
    }
    eprint(format_args!("Error: {message}\n"));
    std::process::exit(1);
}

/// Returns the message for a failed write to the standard output.
pub fn write_error_text(error: &Error) -> String {
    format!("write /dev/stdout: {error}")
}
