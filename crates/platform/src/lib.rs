//! Stops the build on an operating system other than Linux.
//!
//! Every crate that makes system calls depends on this one, directly or not. So the build ends with this message, before any of
//! them can fail with errors that do not name the cause.

#![no_std]

#[cfg(not(target_os = "linux"))]
compile_error!("Quorate runs only on Linux; on this system, use the container image `quorate` (see docs/install.md).");
