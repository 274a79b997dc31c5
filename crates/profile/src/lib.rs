//! CPU and heap profiles of this process, in the format of `go tool pprof`.
//!
//! Samples are taken in a signal handler and in the allocator. So taking one never allocates and never calls the dynamic
//! loader, and the handler never waits. The crate `pprof` breaks the first two rules and can hang a process; this crate puts
//! `framehop` (unwinding) and `object` (symbols) together instead.

#![warn(missing_docs)]

// It has no items. Depending on it makes its check of the operating system come first.
use quorate_platform as _;

pub mod cpu;
pub mod heap;
#[cfg_attr(
    not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))),
    path = "machine_unsupported.rs"
)]
mod machine;
mod pprof;
mod report;
mod stacks;
mod symbols;

pub use report::Profile;
