//! Signals for the first process of a container. The kernel drops those that it has no handler for, so `docker stop` would wait.

#![allow(unsafe_code, reason = "no safe interface can leave a signal to a handler that is installed later")]

use libc::{SIG_DFL, SIGHUP, SIGINT, SIGQUIT, SIGTERM, c_int, sighandler_t};

/// In process 1, installs handlers that exit on the signals that terminate any other process. A handler that the program
/// installs later takes precedence.
pub(crate) fn exit_on_signals() {
    if std::process::id() != 1 {
        return;
    }
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM].into_iter().filter(|&signal| handler_of(signal) == SIG_DFL) {
        // SAFETY: `exit_handler` calls only functions that are safe in a signal handler.
        unsafe { libc::signal(signal, exit_handler as *const () as sighandler_t) };
    }
}

extern "C" fn exit_handler(signal: c_int) {
    // tokio's handler calls the one that it replaced.
    if handler_of(signal) == exit_handler as *const () as sighandler_t {
        // SAFETY: `_exit` runs no code of this process.
        unsafe { libc::_exit(128 + signal) }
    }
}

fn handler_of(signal: c_int) -> sighandler_t {
    // SAFETY: zeros are a valid `sigaction`, and a call without a new action only writes the present one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action);
        action.sa_sigaction
    }
}
