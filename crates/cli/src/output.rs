//! Writes to the standard output and the standard error, and handles a closed pipe.
//!
//! If the reader closes the pipe (`… | head -1`), the program ends silently, as etcd's tools do.
//!
//! Arguments that are not UTF-8 are written as their original bytes.
//!
//! The macros replace the standard library's of the same names, which panic on a closed pipe.

use std::fmt::Arguments;
use std::io::{Error, ErrorKind, Write};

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
            eprint(format_args!("Error: {}\n", fault(&error)));
            std::process::exit(1);
        }
        std::process::exit(READER_GONE);
    }
}

/// Writes to the standard error, where there is one.
pub fn eprint(text: Arguments<'_>) {
    let written = std::io::stderr().lock().write_all(&word::bytes(&text.to_string()));
    if written.is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
        std::process::exit(READER_GONE);
    }
}

/// Returns the message for a failed write to the standard output.
pub fn fault(error: &Error) -> String {
    format!("write /dev/stdout: {error}")
}
